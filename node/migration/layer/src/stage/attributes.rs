//! Applies an entry's owner, mode, extended attributes and modification time.

use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;

use rustix::fs::{AtFlags, Gid, Mode, Timespec, Timestamps, UTIME_OMIT, Uid};

use crate::files::{self, Node};
use crate::tree::{Attributes, Kind};
use crate::{Form, OPAQUE, is_overlays};

/// Owner first: changing it clears set-user-id bits and capabilities. What an overlay has marked here stays its own; through a
/// mount its marks can be neither seen nor set.
pub(super) fn set_attributes(
    dir: &OwnedFd,
    name: &OsStr,
    kind: &Kind,
    attributes: &Attributes,
    form: Form,
    is_mounted: bool,
) -> io::Result<()> {
    let (uid, gid) = (Uid::from_raw(attributes.uid), Gid::from_raw(attributes.gid));
    rustix::fs::chownat(dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
    if !matches!(kind, Kind::Symlink(_)) {
        rustix::fs::chmodat(dir, name, Mode::from_raw_mode(attributes.mode.into()), AtFlags::empty())?;
    }
    let path = files::by_proc(dir, name);
    let is_opaque = matches!(kind, Kind::Directory { opaque: true });
    for old in Node::Name(&path).xattr_names()? {
        let stays = attributes.xattrs.iter().any(|xattr| xattr.name == old)
            || (is_opaque && old == OPAQUE.as_bytes())
            || (form == Form::Overlay && is_overlays(&old) && old != OPAQUE.as_bytes())
            // Policy gives it to every file, and takes it from none.
            || old == b"security.selinux";
        if !stays {
            rustix::fs::lremovexattr(&path, OsStr::from_bytes(&old))?;
        }
    }
    for xattr in &attributes.xattrs {
        let name = OsStr::from_bytes(&xattr.name);
        match rustix::fs::lsetxattr(&path, name, &xattr.value, rustix::fs::XattrFlags::empty()) {
            Err(rustix::io::Errno::NOTSUP | rustix::io::Errno::PERM) if name == godwit_os::disk::LINEAGE => {}
            set => set?,
        }
    }
    if is_opaque && !is_mounted {
        rustix::fs::lsetxattr(&path, OPAQUE, b"y", rustix::fs::XattrFlags::empty())?;
    }
    Ok(rustix::fs::utimensat(dir, name, &times(attributes), AtFlags::SYMLINK_NOFOLLOW)?)
}

pub(super) fn times(attributes: &Attributes) -> Timestamps {
    Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        last_modification: Timespec { tv_sec: attributes.mtime, tv_nsec: attributes.mtime_ns.into() },
    }
}
