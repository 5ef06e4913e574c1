//! Keeps the volumes of a group's members in `groups/MESH/GROUP/`. A member's `volumes/N` is a relative link to its volume.
//!
//! Volumes without a name lie there too, because a restore binds the deepest directory that has all of a container's volumes.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::mount;
use crate::disk::list_dir;
use crate::{Deploy, ErrorKind};

/// Held while a link is made, and from finding that a volume has none until it is removed.
static LINKING: Mutex<()> = Mutex::new(());

/// Makes `link` in a container's directory lead to the group's volume, and returns whether that is empty.
pub(super) fn link(directory: &Path, link: &Path, deploy: &Deploy, at: &str) -> Result<bool, ErrorKind> {
    let Some(group) = deploy.group_key() else { return Ok(true) };
    // Two revisions of a container exist side by side during an update.
    let own = || format!("_{}.{:08x}", deploy.container, rand::random::<u32>());
    let mesh = directory.parent().and_then(Path::file_name).unwrap_or_default();
    let target =
        Path::new("../../../../groups").join(mesh).join(group).join(deploy.shared_name_at(at).unwrap_or_else(own));
    let volume = directory.join("volumes").join(&target);
    let _turn = LINKING.lock();
    let make = || {
        DirBuilder::new().recursive(true).mode(0o700).create(volume.parent().unwrap_or(directory))?;
        fs::create_dir_all(&volume)?;
        symlink(&target, link)?;
        Ok(fs::read_dir(&volume)?.next().is_none())
    };
    make().map_err(ErrorKind::io("create", &volume))
}

/// The group's volume behind `volumes/N`, if that is a link.
pub(super) fn target(link: &Path) -> Option<PathBuf> {
    Some(link.ancestors().nth(5)?.join(fs::read_link(link).ok()?.strip_prefix("../../../..").ok()?))
}

/// Removes a container's links, and the volumes to which no other container has one.
pub(super) fn unlink(directory: &Path) -> Result<(), ErrorKind> {
    let links = |directory: &Path| list_dir(&directory.join("volumes")).unwrap_or_default();
    for link in links(directory) {
        let Some(volume) = target(&link) else { continue };
        let _turn = LINKING.lock();
        let containers = list_dir(directory.parent().unwrap_or(directory))?;
        if containers
            .iter()
            .flat_map(|other| links(other))
            .all(|other| other == link || target(&other).as_ref() != Some(&volume))
        {
            mount::remove(&volume)?;
            // It stays while the group has other volumes.
            let _ = volume.parent().map(fs::remove_dir);
        }
        fs::remove_file(&link).map_err(ErrorKind::io("remove", &link))?;
    }
    Ok(())
}
