//! Gives each bound path of a project its volume.
//!
//! A path that some container can write is one volume, `PROJECT+PATH`, for all that bind it or a directory above it. Of any other
//! path each container has a private copy, `PROJECT.SERVICE+PATH`, so that it moves alone.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use godwit_api::view::Deploy;
use godwit_options::{PATH_MARK, VolumeMount};
pub use godwit_protocol::volume::is_read_only_copy;

use super::{ProjectBind, ProjectPaths};

/// The most bytes of a project's name in a volume's, and of a volume's name before its hash.
const PROJECT_MAX: usize = 32;
const STEM_MAX: usize = 54;

/// A volume, and the path from which it is filled.
#[derive(Clone, Debug)]
pub struct PathVolume {
    pub name: String,
    pub source: PathBuf,
    /// The source for messages, such as `./data`.
    pub shown: String,
    /// The paths in it that are volumes of their own.
    pub nested: Vec<PathBuf>,
    /// A user that must still choose between this copy and a pin, because the path is written.
    pub undecided: Option<String>,
}

/// A service, or the container of `godwit deploy`.
pub struct PathUser<'a> {
    pub name: &'a str,
    pub paths: &'a mut ProjectPaths,
    pub deploy: &'a mut Deploy,
    /// One that does not run counts for the volumes' names, and gets no notes.
    pub runs: bool,
}

/// Adds the volumes to the deployments, and returns the notes for the user.
pub fn share(project: &str, users: &mut [PathUser<'_>]) -> BTreeSet<String> {
    let binds = || users.iter().flat_map(|user| &user.paths.binds);
    let is_written = |path: &PathBuf| binds().any(|bind| !bind.read_only && path.starts_with(&bind.source));
    let written: BTreeSet<PathBuf> = binds().map(|bind| bind.source.clone()).filter(is_written).collect();
    let mut undecided = Vec::new();
    for user in users.iter().filter(|user| !user.paths.may_copy) {
        undecided.extend(
            user.paths.binds.iter().filter(|bind| !bind.read_only).map(|bind| (bind.source.clone(), user.name)),
        );
    }
    let on_host = Vec::from_iter(users.iter().flat_map(|user| &user.paths.written_on_host).cloned());
    let mut all_notes = BTreeSet::new();
    for user in users {
        let mut notes = BTreeSet::new();
        user.paths.named_site.clone_from(&user.deploy.site);
        for bind in user.with_nested(&written) {
            let is_written = written.contains(&bind.source);
            let name = volume_name(project, (!is_written).then_some(user.name), &bind.source);
            let source: PathBuf = user.paths.base.iter().chain(&bind.source).collect();
            let (shown, file) = (format!("./{}", bind.source.display()), source.is_file());
            if source.try_exists().is_ok_and(|exists| !exists) {
                notes.insert(format!("{shown} does not exist; if the volume {name} is new, it is an empty directory"));
            }
            if is_written {
                notes.insert(format!(
                    "{shown} is copied into a volume, and the host's copy will not see the container's writes; \
                     `godwit cp --volume {name}:/ COPY` fetches them"
                ));
            }
            let mount = VolumeMount { file, ..VolumeMount::new(&name, &bind.target, bind.read_only) };
            user.deploy.options.mount_volume(mount, true);
            if user.paths.volumes.iter().all(|volume| volume.name != name) {
                let nested = below(&written, &bind.source).map(Path::to_owned).collect();
                // A copy would not see what a pinned container writes to the host's path.
                let misses_writes = !user.paths.may_copy
                    && on_host.iter().any(|path| path.starts_with(&bind.source) || bind.source.starts_with(path));
                let writer = undecided.iter().find(|(path, _)| bind.source.starts_with(path)).map(|(_, name)| *name);
                let undecided = writer.or(misses_writes.then_some(user.name)).map(str::to_owned);
                user.paths.volumes.push(PathVolume { name, source, shown, nested, undecided });
            }
        }
        for path in &user.paths.unshared {
            notes.extend(written.iter().find(|one| path.starts_with(one) || one.starts_with(path)).map(|one| {
                let (name, path, one) = (user.name, path.display(), one.display());
                format!("{name} gets ./{path} from the host, and will not see containers' writes to ./{one}")
            }));
        }
        if user.runs {
            all_notes.append(&mut notes);
        }
    }
    all_notes
}

/// The paths below a directory, relative to it.
fn below<'a>(paths: &'a BTreeSet<PathBuf>, directory: &Path) -> impl Iterator<Item = &'a Path> {
    paths.iter().filter(move |path| *path != directory).filter_map(move |path| path.strip_prefix(directory).ok())
}

impl PathUser<'_> {
    /// Its binds, and one for each written path in them that no other mount covers.
    fn with_nested(&self, written: &BTreeSet<PathBuf>) -> Vec<ProjectBind> {
        let (options, mut all) = (&self.deploy.options, self.paths.binds.clone());
        let targets = options.mounted_volumes().map(|(path, _)| path).chain(options.tmpfs.keys());
        let targets = targets.chain(options.files.iter().map(|file| &file.path));
        let targets = targets.chain(options.host.binds.iter().map(|bind| &bind.target));
        let targets = targets.chain(self.paths.binds.iter().map(|bind| &bind.target)).map(String::as_str);
        let targets: Vec<&str> = targets.chain(self.deploy.volumes.iter().map(|path| path.as_str())).collect();
        for outer in &self.paths.binds {
            for inner in below(written, &outer.source) {
                let target = Path::new(&outer.target).join(inner);
                if !targets.iter().any(|other| other.len() > outer.target.len() && target.starts_with(other)) {
                    let target = target.to_string_lossy().into_owned();
                    all.push(ProjectBind { source: outer.source.join(inner), target, read_only: outer.read_only });
                }
            }
        }
        all
    }
}

fn is_plain(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_.-/".contains(c)
}

fn short_hash(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_hex()[..8].to_owned()
}

/// The part of a volume's name that stands for a Compose project's name, or for the directory of `godwit deploy`.
fn prefix(project: &str) -> String {
    let last = project.rsplit('/').next().unwrap_or_default().chars().skip_while(|c| !c.is_ascii_alphanumeric());
    let plain: String = last.filter(|c| is_plain(*c) && *c != '.').take(PROJECT_MAX).collect();
    if plain == project {
        plain
    } else {
        format!("{plain}-{}", short_hash(project.as_bytes())).trim_start_matches('-').into()
    }
}

/// A name that loses characters ends in a hash. Changing this function would part containers from their data.
fn volume_name(project: &str, user: Option<&str>, path: &Path) -> String {
    let owner = user.map_or_else(|| prefix(project), |user| format!("{}.{user}", prefix(project)));
    let whole = format!("{owner}/{}", path.display());
    let stem: String = whole.chars().filter(|c| is_plain(*c)).take(STEM_MAX).collect();
    let hash = || short_hash(&[whole.as_bytes(), path.as_os_str().as_bytes()].concat());
    if stem == whole { stem } else { format!("{stem}/{}", hash()) }.replace('/', &PATH_MARK.to_string())
}

/// Whether a volume is one that a project's containers can write.
pub fn is_written_by(project: &str, volume: &str) -> bool {
    volume.starts_with(&format!("{}{PATH_MARK}", prefix(project)))
}

/// Whether a volume is a service's read-only copy of a project's path.
pub fn is_private_copy(project: &str, volume: &str) -> bool {
    volume.starts_with(&format!("{}.", prefix(project))) && volume.contains(PATH_MARK)
}
