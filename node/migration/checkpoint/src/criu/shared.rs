//! Excludes shared anonymous memory from a dump.
//!
//! CRIU dumps such memory whole, as a `memfd`, while the tasks are frozen. It finds the content with
//! `lseek(SEEK_DATA)`; told that there is none, it restores the same memory empty. The page service fills it along with
//! the private memory: see [`crate::pages::shared`].

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::stat::fstat;

use super::Error;
use super::tree::Tree;
use crate::dirty::memory::SharedMapping;
use crate::pages::image::LazyRun;
use crate::pages::page_size;
use crate::pages::shared::{self, SharedMemory, Window};
use crate::shared_memory::{Home, SharedMappings, content};

/// The shared anonymous memory that was excluded from a dump.
#[derive(Debug, Default)]
pub(super) struct ExcludedShared {
    /// The tasks' shared mappings, read when all tasks are frozen.
    mapped: Option<SharedMappings>,
    left_out: Vec<LeftOut>,
}

#[derive(Debug)]
struct LeftOut {
    inode: u64,
    home: Home,
    runs: Vec<LazyRun>,
}

impl ExcludedShared {
    /// Excludes the content of a file that CRIU has open. `None` if the file is not shared anonymous memory, or no task in the
    /// tree of `root` maps all of it.
    pub fn leave_out(&mut self, root: u32, file: &Path) -> Option<()> {
        let name = fs::read_link(file).ok()?;
        if !SharedMapping::is_named(name.as_os_str().as_encoded_bytes()) {
            return None;
        }
        let memory = File::open(file).ok()?;
        let about = memory.metadata().ok()?;
        // Shared anonymous memory is on the same device as any memfd, unlike an ordinary deleted file with the same name.
        let other = memfd_create(c"device", MFdFlags::MFD_CLOEXEC).ok()?;
        if fstat(&other).ok()?.st_dev != about.dev() {
            return None;
        }
        let home = self.survey(root)?.home(about.ino(), about.len())?;
        let run = |part: Range<u64>| LazyRun {
            address: home.base + part.start,
            pages: (part.end - part.start) / page_size(),
        };
        let runs = content(&memory, about.len()).ok()?.into_iter().map(run).collect();
        self.left_out.push(LeftOut { inode: about.ino(), home, runs });
        Some(())
    }

    /// Reads the shared mappings of the frozen tree of `root`, unless that is done.
    pub fn survey(&mut self, root: u32) -> Option<&SharedMappings> {
        if self.mapped.is_none() {
            self.mapped = SharedMappings::by(Tree::of(root).ok()?.pids().filter_map(|pid| i32::try_from(pid).ok()));
        }
        self.mapped.as_ref()
    }

    /// Writes the layout of the excluded memory beside CRIU's images. `pids` pairs each task's pid in the
    /// images with its host pid.
    pub fn complete(&mut self, images: &Path, pids: &[(u32, u32)]) -> Result<(), Error> {
        let Self { mapped, left_out } = std::mem::take(self);
        let Some(SharedMappings(mapped)) = mapped.filter(|_| !left_out.is_empty()) else { return Ok(()) };
        let image = |pid: i32| {
            let named = pids.iter().find(|(_, here)| i32::try_from(*here) == Ok(pid));
            let image = named.and_then(|(image, _)| i32::try_from(*image).ok());
            image.ok_or_else(|| Error::Tree { pid, reason: "the process shares memory but is not in the dump".into() })
        };
        let shared = |LeftOut { inode, home, runs }| {
            let windows = mapped.iter().flat_map(|(&pid, mapped)| {
                mapped.iter().filter(|mapping| mapping.inode == inode).map(move |mapping| (pid, mapping))
            });
            let window = |(pid, SharedMapping { range, offset, .. }): (i32, &SharedMapping)| {
                let pages = (range.end - range.start) / page_size();
                Ok(Window { pid: image(pid)?, address: range.start, pages, home: home.base + offset })
            };
            Ok::<_, Error>(SharedMemory {
                home: image(home.pid)?,
                runs,
                windows: windows.map(window).collect::<Result<_, _>>()?,
            })
        };
        let shared: Vec<SharedMemory> = left_out.into_iter().map(shared).collect::<Result<_, _>>()?;
        shared::write(images, &shared).map_err(|source| Error::Pagemap { pid: 0, source })
    }
}
