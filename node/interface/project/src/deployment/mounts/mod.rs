//! Decides what each mount of `deploy --volume` or of a Compose service becomes: a volume, a copied file, or a bind of the host.

mod packing;
mod sharing;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use godwit_options::{ConfigFile, FILES_MAX, HostBind, PROPAGATIONS, RunOptions, VolumeMount};
pub use sharing::{PathUser, PathVolume, is_private_copy, is_read_only_copy, is_written_by, share};

use super::run_options::{local_path, read_file};

/// These are copied even without `:ro`.
const TIME_ZONE: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

/// As many links as Linux follows.
const LINKS_MAX: u32 = 40;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum MountSource {
    /// A volume that ends with the container.
    #[default]
    Anonymous,
    Named(String),
    /// An absolute path of this machine.
    Path(PathBuf),
}

/// One mount as the user has written it.
#[derive(Debug, Default)]
pub struct Mount {
    pub source: MountSource,
    pub target: String,
    pub read_only: bool,
    /// Whether a new volume starts without the image's files.
    pub no_copy: bool,
    pub propagation: Option<String>,
    /// Whether a missing host path is an error.
    pub must_exist: bool,
}

/// A container's use of the project's paths.
#[derive(Clone, Debug, Default)]
pub struct ProjectPaths {
    /// The project's directory, without links.
    base: PathBuf,
    binds: Vec<ProjectBind>,
    /// The paths that it gets as copied files or as true binds, and so shares with no volume.
    unshared: Vec<PathBuf>,
    /// Those of them that it can write.
    written_on_host: Vec<PathBuf>,
    /// The files outside the project that it gets as copies, each with its path in the container. Zone files do not count.
    outside_files: Vec<(String, String)>,
    /// Whether the user has chosen copies for the paths that containers write, and for the files outside the project.
    pub may_copy: bool,
    /// Docker's names for the project's volumes that only bind a path.
    pub binding_volumes: Vec<String>,
    /// The volumes for its binds, after [`share`].
    pub volumes: Vec<PathVolume>,
    /// The site that the user has named for it.
    pub named_site: Option<String>,
}

impl ProjectPaths {
    /// The files outside the project for which the user must still choose between a copy and a pin. `present` are the copies that
    /// the container has already, which count as chosen.
    pub fn unchosen_files(&self, present: &[ConfigFile]) -> Vec<String> {
        let is_open = |target: &String| !self.may_copy && present.iter().all(|file| file.path != *target);
        self.outside_files.iter().filter(|(_, target)| is_open(target)).map(|(source, _)| source.clone()).collect()
    }
}

#[derive(Clone, Debug)]
struct ProjectBind {
    /// Relative to the project's directory.
    source: PathBuf,
    target: String,
    read_only: bool,
}

/// Collects a container's mounts.
pub struct MountList {
    /// Whether every bind is a true one.
    is_pinned: bool,
    /// The bytes that copied files may still have.
    room: u64,
    pub anonymous: Vec<String>,
    pub paths: ProjectPaths,
    pub notes: Vec<String>,
}

impl Mount {
    /// Parses `[SOURCE:]PATH[:OPTIONS]`. A source that begins like a path is one, and any other is a volume's name.
    pub fn parse(text: &str, base: &Path) -> Result<Self, String> {
        let (source, target, options) = match text.split(':').collect::<Vec<_>>()[..] {
            [target] => return Ok(Self { target: target.to_owned(), ..Self::default() }),
            [source, target] => (source, target, "rw"),
            [source, target, options] => (source, target, options),
            _ => return Err("expected [SOURCE:]PATH[:OPTIONS]".to_owned()),
        };
        let source = match source.starts_with(['/', '.', '~']) {
            true => MountSource::Path(local_path(source, base)),
            false => MountSource::Named(source.to_owned()),
        };
        let mut mount = Self { source, target: target.to_owned(), ..Self::default() };
        for option in options.split(',') {
            match option {
                "ro" => mount.read_only = true,
                "nocopy" => mount.no_copy = true,
                "rw" | "z" | "Z" | "cached" | "delegated" | "consistent" => {}
                _ if PROPAGATIONS.contains(&option) => mount.propagation = Some(option.to_owned()),
                _ => return Err(format!("the mount option `{option}` is not supported")),
            }
        }
        Ok(mount)
    }
}

impl MountList {
    /// `other_files` are the container's secrets and configs.
    pub fn new(base: &Path, is_pinned: bool, other_files: &[ConfigFile]) -> Self {
        let taken: usize = other_files.iter().map(|file| file.content.trim_end_matches('=').len() * 3 / 4).sum();
        let paths = ProjectPaths { base: resolved(base, &mut 0), ..ProjectPaths::default() };
        Self {
            is_pinned,
            room: FILES_MAX.saturating_sub(taken) as u64,
            anonymous: Vec::new(),
            paths,
            notes: Vec::new(),
        }
    }

    pub fn add(&mut self, mut mount: Mount, options: &mut RunOptions) -> Result<(), String> {
        mount.target = cleaned(Path::new(&mount.target)).to_string_lossy().into_owned();
        match std::mem::take(&mut mount.source) {
            MountSource::Anonymous => self.anonymous.push(mount.target),
            MountSource::Named(name) => {
                options.mount_volume(VolumeMount::new(&name, &mount.target, mount.read_only), mount.no_copy);
            }
            MountSource::Path(source) => return self.bind(&source, mount, options),
        }
        Ok(())
    }

    fn bind(&mut self, source: &Path, mount: Mount, options: &mut RunOptions) -> Result<(), String> {
        let (real, found) = (resolved(source, &mut 0), source.metadata().ok());
        // The root directory is no project, or the whole host would be in it.
        let inside = real.strip_prefix(&self.paths.base).ok().filter(|_| self.paths.base.parent().is_some());
        let is_zone = TIME_ZONE.iter().any(|zone| source == Path::new(zone));
        let size = found.as_ref().filter(|its| its.is_file()).map(|its| its.len());
        let is_true_bind = self.is_pinned
            || found.is_some_and(|its| !its.is_file() && !its.is_dir())
            || ["/proc", "/sys", "/dev"].iter().any(|kernels| Path::new(&mount.target).starts_with(kernels));
        match (size, inside) {
            (None, _) if is_zone => {
                self.notes.push(format!("{} is left out: this machine has no such file", source.display()))
            }
            (Some(size), _) if !is_true_bind && (is_zone || mount.read_only && size <= self.room) => {
                self.room = self.room.saturating_sub(size);
                if !is_zone && !TIME_ZONE.contains(&mount.target.as_str()) {
                    let shown = source.display().to_string();
                    self.notes.push(format!(
                        "{shown} is copied, and travels with the container; only `apply` or a new deployment renews the copy"
                    ));
                    self.paths.outside_files.extend(inside.is_none().then(|| (shown, mount.target.clone())));
                }
                options.files.push(read_file(source, mount.target)?);
            }
            (_, Some(source)) if !is_true_bind => {
                self.paths.binds.push(ProjectBind {
                    source: source.into(),
                    target: mount.target,
                    read_only: mount.read_only,
                });
                return Ok(());
            }
            _ => {
                self.paths.written_on_host.extend(inside.filter(|_| !mount.read_only).map(Path::to_owned));
                let source = cleaned(source).into_os_string().into_string().map_err(|_| "the path is not UTF-8")?;
                let bind = HostBind::new(source, mount.target, mount.read_only);
                options.host.binds.push(HostBind { propagation: mount.propagation, create: !mount.must_exist, ..bind });
            }
        }
        self.paths.unshared.extend(inside.map(Path::to_owned));
        Ok(())
    }
}

/// A path without `.`, `..` and surplus slashes.
fn cleaned(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    path.iter().for_each(|part| if part == ".." { _ = clean.pop() } else { clean.push(part) });
    clean
}

/// An absolute path without links. Its end need not exist. `links` counts the dangling ones that were followed.
fn resolved(path: &Path, links: &mut u32) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| {
        let Some((above, name)) = path.parent().zip(path.iter().next_back()) else { return path.to_owned() };
        let above = resolved(above, links);
        match above.join(name).read_link() {
            Ok(target) if *links < LINKS_MAX => {
                *links += 1;
                resolved(&above.join(target), links)
            }
            _ => cleaned(&above.join(name)),
        }
    })
}
