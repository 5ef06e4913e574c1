//! Proves with scratch files that the kernel reports each kind of change in a file system.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt};

use godwit_os::write_back::write_back;
use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, fchmod, fcntl_setfl, openat};
use rustix::mm::ProtFlags;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen,
};

use super::{Subscription, Written};
use crate::files;
use crate::mapping::Mapping;
use crate::tree::{CELL, CHUNK};

/// No folio is larger, so a write at a multiple of this is reported apart from the others.
const APART: u64 = 128 << 20;

/// Enough for direct writes on any disk.
const ALIGNMENT: usize = 64 << 10;

/// The directory that holds `root` if that is in the same file system, because the container may watch its own.
pub fn scratch_directory(root: &OwnedFd) -> io::Result<OwnedFd> {
    let parent = openat(root, "..", OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    if rustix::fs::fstat(&parent)?.st_dev == rustix::fs::fstat(root)?.st_dev { Ok(parent) } else { root.try_clone() }
}

fn scratch_file(directory: &OwnedFd) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    Ok(openat(directory, ".", flags, Mode::RUSR | Mode::WUSR)?.into())
}

/// Writes a cell and a part of the next.
fn write_directly(file: &File, cell: u64) -> io::Result<()> {
    fcntl_setfl(file, OFlags::DIRECT)?;
    let buffer = vec![3; CELL + 2 * ALIGNMENT];
    file.write_all_at(&buffer[buffer.as_ptr().align_offset(ALIGNMENT)..][..CELL + ALIGNMENT], cell * CHUNK)
}

/// Whether a sync is reported, and whether the end of a direct write is.
pub fn prove_syncs(events: &Subscription, directory: &OwnedFd, device: u64) -> io::Result<(bool, bool)> {
    let file = scratch_file(directory)?;
    let inode = file.metadata()?.ino();
    write_directly(&file, 1).and_then(|()| file.sync_data())?;
    let taken = events.take().unwrap_or_default();
    let has_landed = |cell| taken.iter().any(|touched| touched.landed.contains(&(inode, cell)));
    Ok((taken.iter().any(|touched| touched.synced.contains_key(&(device, inode))), has_landed(1) && has_landed(2)))
}

pub fn prove_writes(events: &Subscription, directory: &OwnedFd) -> io::Result<()> {
    let file = scratch_file(directory)?;
    let inode = file.metadata()?.ino();
    let expect = |what, cells: &[u64], change: &dyn Fn() -> io::Result<()>| {
        write_back(&file)?;
        expect(events, inode, what, cells, change)
    };
    let cell = APART / CHUNK;
    expect("a change of the mode", &[], &|| Ok(fchmod(&file, Mode::RUSR)?))?;
    for what in ["a write", "a write to a page that was written back"] {
        expect(what, &[cell], &|| file.write_all_at(b"1", APART))?;
    }
    let mapping = Mapping::new(&file, APART, 1, ProtFlags::READ | ProtFlags::WRITE)?;
    for what in ["a write through a mapping", "a second write through a mapping"] {
        #[allow(unsafe_code)]
        // SAFETY: the byte is mapped, and the file has a block for it.
        expect(what, &[cell], &|| Ok(()).map(|()| unsafe { mapping.start().write_volatile(2) }))?;
    }
    for first in [0, 2 * cell] {
        expect("a direct write", &[first, first + 1], &|| write_directly(&file, first))?;
    }
    expect("an inserted range", &[3 * cell], &|| Ok(fallocate(&file, FallocateFlags::INSERT_RANGE, 0, CHUNK)?))
}

/// Proves that a hole which is punched through an overlay is reported for the file in its upper directory.
pub fn prove_overlay(events: &Subscription, directory: &OwnedFd) -> io::Result<()> {
    let scratch = tempfile::Builder::new().prefix(".godwit-").tempdir_in(files::by_proc(directory, ".".as_ref()))?;
    let context = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    for layer in ["lowerdir", "upperdir", "workdir"] {
        fs::create_dir(scratch.path().join(layer))?;
        fsconfig_set_string(&context, layer, scratch.path().join(layer))?;
    }
    // Unmounting would otherwise sync the whole file system.
    fsconfig_set_flag(&context, "volatile")?;
    fsconfig_create(&context)?;
    let overlay = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    let file = File::create_new(files::by_proc(&overlay, "file".as_ref()))?;
    file.set_len(CHUNK)?;
    let inode = fs::metadata(scratch.path().join("upperdir/file"))?.ino();
    let punch = || Ok(fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, CHUNK)?);
    expect(events, inode, "a hole through an overlay", &[], &punch)
}

fn expect(
    events: &Subscription,
    inode: u64,
    what: &str,
    cells: &[u64],
    change: &dyn Fn() -> io::Result<()>,
) -> io::Result<()> {
    events.take();
    change()?;
    let taken = events.take().ok_or_else(|| io::Error::other("events were lost"))?;
    let written: Vec<&Written> = taken.iter().filter_map(|touched| touched.inodes.get(&inode)).collect();
    let is_reported = !written.is_empty() && cells.iter().all(|cell| written.iter().any(|it| it.contains(*cell)));
    if is_reported { Ok(()) } else { Err(io::Error::other(format!("the kernel does not report {what}"))) }
}
