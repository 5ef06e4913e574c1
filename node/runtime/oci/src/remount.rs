//! Mounts a volume read-only, at several paths, or in part, by rewriting the bundle before runc creates the container.
//!
//! Docker mounts a part of a volume only from version 26 on. So every engine mounts each volume once, whole and writable, and binds
//! the site's list of [`Remount`]s at [`LIST`]. The container sees neither that mount nor the list.
//!
//! Invariant: the only part that is ever bound is [`CONTENT`], which no container can replace with a link.

use std::fs::{self, File};
use std::io;
use std::path::{Component, Path, PathBuf};

use godwit_options::volume::CONTENT;
use rustix::fs::{FileType, Mode, OFlags, mkdirat, mknodat, openat};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The destination of the list's mount.
pub const LIST: &str = "/dev/volumes.json";

/// The part of a volume that is mounted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumePart {
    /// Its root.
    Whole,
    /// The directory [`CONTENT`].
    Directory,
    /// The file [`CONTENT`].
    File,
}

/// One mount that replaces the engine's mount of a volume.
#[derive(Debug, Serialize, Deserialize)]
pub struct Remount {
    /// The destination of the engine's mount.
    pub from: String,
    /// The part of the volume.
    pub part: VolumePart,
    /// The path in the container.
    pub to: String,
    /// Whether the mount is read-only.
    pub read_only: bool,
}

/// Rewrites a bundle that has a list. The files of an arriving container may still be to come.
pub(crate) fn apply(bundle: &Path, is_arriving: bool) -> io::Result<()> {
    // Untyped JSON keeps the fields that `oci-spec` does not know.
    let path = bundle.join("config.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&path)?)?;
    let Some(mounts) = config["mounts"].as_array_mut() else { return Ok(()) };
    let Some(list) = mounts.iter().position(|mount| mount["destination"] == LIST) else { return Ok(()) };
    let list: Vec<Remount> = serde_json::from_slice(&fs::read(path_in(&mounts.remove(list), "source"))?)?;
    let added = list.iter().map(|one| one.mount(mounts, is_arriving)).collect::<io::Result<Vec<_>>>()?;
    // The image may declare a volume at the same path.
    mounts.retain(|mount| {
        list.iter().flat_map(|one| [&one.from, &one.to]).all(|at| path_in(mount, "destination") != Path::new(at))
    });
    for mount in &added {
        let is_inside = |other: &Value| path_in(other, "destination").starts_with(path_in(mount, "destination"));
        mounts.insert(mounts.iter().position(is_inside).unwrap_or(mounts.len()), mount.clone());
    }
    for (_, outer) in list.iter().zip(&added).filter(|(one, _)| one.read_only) {
        // runc reports a mount point that is still missing.
        mounts.iter().for_each(|inner| drop(make_mount_point(outer, inner)));
    }
    fs::write(path, config.to_string())
}

fn path_in<'a>(mount: &'a Value, key: &str) -> &'a Path {
    Path::new(mount[key].as_str().unwrap_or_default())
}

impl Remount {
    fn mount(&self, engines: &[Value], is_arriving: bool) -> io::Result<Value> {
        let mount = engines.iter().find(|mount| mount["destination"] == self.from);
        let mut mount = mount.cloned().ok_or_else(|| io::Error::other(format!("{} has no volume", self.to)))?;
        mount["source"] = json!(self.source(path_in(&mount, "source"), is_arriving)?);
        mount["destination"] = json!(self.to);
        if let Some(options) = mount["options"].as_array_mut().filter(|_| self.read_only) {
            options.push(json!("ro"));
        }
        Ok(mount)
    }

    fn source(&self, volume: &Path, is_arriving: bool) -> io::Result<PathBuf> {
        let (content, is_file) = (volume.join(CONTENT), self.part == VolumePart::File);
        match self.part {
            VolumePart::Whole => return Ok(volume.to_owned()),
            VolumePart::Directory if is_arriving => drop(fs::create_dir(&content)),
            VolumePart::File if is_arriving => drop(File::create_new(&content)),
            VolumePart::Directory | VolumePart::File => {}
        }
        if content.symlink_metadata().is_ok_and(|found| if is_file { found.is_file() } else { found.is_dir() }) {
            return Ok(content);
        }
        let kind = if is_file { "file" } else { "directory" };
        Err(io::Error::other(format!(
            "the volume for {} holds no {kind} at this site; `godwit apply` and `godwit deploy -v` fill it",
            self.to
        )))
    }
}

/// Creates the mount point of a mount inside a read-only volume, which runc cannot.
fn make_mount_point(outer: &Value, inner: &Value) -> io::Result<()> {
    let Ok(below) = path_in(inner, "destination").strip_prefix(path_in(outer, "destination")) else { return Ok(()) };
    let (mut directory, mut names) = (File::open(path_in(outer, "source"))?, below.components().peekable());
    while let Some(Component::Normal(name)) = names.next() {
        if names.peek().is_none() && path_in(inner, "source").metadata().is_ok_and(|found| !found.is_dir()) {
            return Ok(mknodat(&directory, name, FileType::RegularFile, Mode::from_raw_mode(0o644), 0)?);
        }
        let _ = mkdirat(&directory, name, Mode::from_raw_mode(0o755));
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        directory = openat(&directory, name, flags, Mode::empty())?.into();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_that_is_missing_or_a_link_is_not_bound() {
        let volume = tempfile::tempdir().unwrap();
        let remount = Remount { from: "/a".into(), part: VolumePart::Directory, to: "/b".into(), read_only: false };
        assert!(remount.source(volume.path(), false).is_err());
        let content = remount.source(volume.path(), true).unwrap();
        fs::remove_dir(&content).unwrap();
        std::os::unix::fs::symlink(volume.path(), content).unwrap();
        assert!(remount.source(volume.path(), true).is_err());
    }
}
