//! Locates shared anonymous memory (`MAP_SHARED | MAP_ANONYMOUS`) in a process tree at the source.
//!
//! Such memory has no address of its own. One task that maps all of it is its *home*, and its pages are identified by
//! their addresses in that task.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use crate::dirty::memory::{Memory, SharedMapping};
use crate::dirty::{self, ranges};

/// Each task's mappings of shared anonymous memory, by its pid.
#[derive(Debug, Default)]
pub(crate) struct SharedMappings(pub BTreeMap<i32, Vec<SharedMapping>>);

/// The home task of a shared memory object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Home {
    pub pid: i32,
    /// The address at which the home task maps the object's start.
    pub base: u64,
}

impl SharedMappings {
    /// Reads the mappings of the live ones among `tasks`. Returns `None` if a task cannot be read or has locked memory,
    /// which the kernel fills with zeros as soon as it is mapped.
    pub fn by(tasks: impl Iterator<Item = i32>) -> Option<Self> {
        let mut all = BTreeMap::new();
        for pid in tasks {
            match Memory::shared_anonymous(pid) {
                Ok(mapped) => drop(all.insert(pid, mapped?)),
                Err(dirty::Error::Gone { .. }) => {}
                Err(_) => return None,
            }
        }
        Some(Self(all))
    }

    /// The home of an object of `length` bytes: the first task that maps all of it contiguously.
    pub fn home(&self, inode: u64, length: u64) -> Option<Home> {
        self.0.iter().find_map(|(&pid, mapped)| Some(Home { pid, base: base(mapped, inode, length)? }))
    }

    /// The shared memory objects by inode, each with the pid and range of one of its mappings.
    pub fn memories(&self) -> BTreeMap<u64, (i32, Range<u64>)> {
        let all = self.0.iter().flat_map(|(&pid, mapped)| mapped.iter().map(move |mapping| (pid, mapping)));
        all.map(|(pid, mapping)| (mapping.inode, (pid, mapping.range.clone()))).collect()
    }
}

fn base(mapped: &[SharedMapping], inode: u64, length: u64) -> Option<u64> {
    let here = || mapped.iter().filter(|mapping| mapping.inode == inode);
    here().find_map(|first| {
        let base = first.range.start.checked_sub(first.offset)?;
        let mut pieces = Vec::new();
        // The kernel lists mappings in ascending order, as `ranges::push` needs.
        here()
            .filter(|mapping| mapping.range.start.checked_sub(mapping.offset) == Some(base))
            .for_each(|mapping| ranges::push(&mut pieces, mapping.range.clone()));
        matches!(&pieces[..], [all] if *all == (base..base + length)).then_some(base)
    })
}

/// Opens the shared memory object behind a task's mapping.
///
/// # Errors
/// If the range is not mapped any more.
pub(crate) fn open(pid: i32, mapping: &Range<u64>) -> io::Result<File> {
    File::open(format!("/proc/{pid}/map_files/{:x}-{:x}", mapping.start, mapping.end))
}

/// The populated ranges of a shared memory object, in whole pages. Reading its holes would allocate them.
///
/// # Errors
/// If `lseek` fails.
pub(crate) fn content(memory: &File, length: u64) -> Result<Vec<Range<u64>>, Errno> {
    let (mut parts, mut at) = (Vec::new(), 0);
    while at < length {
        let start = match seek(memory, SeekFrom::Data(at)) {
            Err(Errno::NXIO) => break,
            start => start?,
        };
        at = seek(memory, SeekFrom::Hole(start))?;
        ranges::push(&mut parts, start..at);
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapping(inode: u64, start: u64, end: u64, offset: u64) -> SharedMapping {
        SharedMapping { range: start..end, offset, inode }
    }

    #[test]
    fn a_home_has_all_of_a_memory_in_one_piece() {
        let split = vec![mapping(5, 100, 120, 0), mapping(5, 120, 150, 20), mapping(6, 200, 250, 0)];
        let apart = vec![mapping(5, 100, 120, 0), mapping(5, 130, 160, 20)];
        let mapped = SharedMappings([(7, apart), (8, split)].into());
        assert_eq!(mapped.home(5, 50), Some(Home { pid: 8, base: 100 }));
        assert_eq!(mapped.home(6, 50), Some(Home { pid: 8, base: 200 }));
        assert_eq!(mapped.home(5, 60), None, "a part is mapped nowhere");
        assert_eq!(mapped.home(9, 50), None);
        assert_eq!(mapped.memories().into_keys().collect::<Vec<_>>(), [5, 6]);
    }
}
