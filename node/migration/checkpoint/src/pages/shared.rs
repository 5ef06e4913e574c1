//! The image of shared anonymous memory (`MAP_SHARED | MAP_ANONYMOUS`), as databases use it: the pages excluded from
//! CRIU's images, and where each task maps them.
//!
//! Pages are identified by their addresses in one task, the memory's *home*, where the source reads them. CRIU has no
//! lazy pages for such memory, so a separate image with the same layout, `godwit-shared.img`, lists them.
//!
//! Limit: a range freed with `MADV_REMOVE` before its pages arrive gets its old content back when they do. The kernel
//! reports it with the same event as `MADV_DONTNEED`, after which the content must remain.
//!
//! Invariant: images are untrusted, as in [`super::image`].

mod fill;
mod windows;

use std::path::Path;

use prost::Message;

use super::image::{self, ImageError, LazyRun, Malformed, PAGES_MAX, Records, run_end};

pub(super) use fill::SharedSpace;
pub(super) use windows::Windows;

const FILE: &str = "godwit-shared.img";
/// The image's magic number: "gwsh" in little-endian.
pub(super) const MAGIC: u32 = 0x6873_7767;
/// The image's size limit. Runs and windows take some 20 bytes each.
const MAX_BYTES: u64 = 64 << 20;

/// A shared anonymous memory object, and the tasks' mappings of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedMemory {
    /// The home task's pid in the images.
    pub home: i32,
    /// The populated pages, by their addresses in the home task, in ascending order.
    pub runs: Vec<LazyRun>,
    /// The object's mappings in all tasks, including the home task.
    pub windows: Vec<Window>,
}

/// One task's mapping of all or part of a shared memory object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    /// The task's pid in the images.
    pub pid: i32,
    /// The mapping's start address in the task.
    pub address: u64,
    /// The mapping's length in pages.
    pub pages: u64,
    /// The address in the home task that corresponds to `address`.
    pub home: u64,
}

#[derive(Clone, PartialEq, Message)]
struct SharedRecord {
    #[prost(int32, tag = "1")]
    home: i32,
    #[prost(message, repeated, tag = "2")]
    runs: Vec<RunRecord>,
    #[prost(message, repeated, tag = "3")]
    windows: Vec<WindowRecord>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct RunRecord {
    #[prost(uint64, tag = "1")]
    address: u64,
    #[prost(uint64, tag = "2")]
    pages: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct WindowRecord {
    #[prost(int32, tag = "1")]
    pid: i32,
    #[prost(uint64, tag = "2")]
    address: u64,
    #[prost(uint64, tag = "3")]
    pages: u64,
    #[prost(uint64, tag = "4")]
    home: u64,
}

/// Writes `godwit-shared.img`, the list of shared memory omitted from the dump, into the directory `images`.
///
/// # Errors
/// When the file cannot be written.
pub fn write(images: &Path, shared: &[SharedMemory]) -> Result<(), ImageError> {
    let records = shared.iter().map(|memory| {
        let runs = memory.runs.iter().map(|run| RunRecord { address: run.address, pages: run.pages }).collect();
        let window = |&Window { pid, address, pages, home }: &Window| WindowRecord { pid, address, pages, home };
        let windows = memory.windows.iter().map(window).collect();
        SharedRecord { home: memory.home, runs, windows }.encode_to_vec()
    });
    let path = images.join(FILE);
    let bytes = image::encode(MAGIC, records);
    std::fs::write(&path, bytes).map_err(|source| ImageError::Write { path, source })
}

/// Reads `godwit-shared.img` from the directory `images`. The list is empty if the dump omitted no shared memory.
///
/// # Errors
/// When the file cannot be read or is malformed.
pub fn read(images: &Path) -> Result<Vec<SharedMemory>, ImageError> {
    let path = images.join(FILE);
    if path.exists() { image::read(&path, MAX_BYTES, parse) } else { Ok(Vec::new()) }
}

/// Parses the bytes of a `godwit-shared.img`.
///
/// # Errors
/// The first defect found in the image.
pub fn parse(bytes: &[u8]) -> Result<Vec<SharedMemory>, Malformed> {
    let (mut records, mut all, mut total) = (Records::open(bytes, MAGIC)?, Vec::new(), 0);
    while let Some(record) = records.next_message::<SharedRecord>()? {
        let (mut floor, mut runs) = (0, Vec::with_capacity(record.runs.len()));
        for RunRecord { address, pages } in record.runs {
            let end = run_end(address, pages).filter(|_| address >= floor);
            floor = end.ok_or(Malformed::Run { address, pages })?;
            total += pages;
            runs.push(LazyRun { address, pages });
        }
        if total > PAGES_MAX {
            return Err(Malformed::TooManyPages);
        }
        let window = |WindowRecord { pid, address, pages, home }| {
            let whole = run_end(address, pages).and(run_end(home, pages));
            whole.map(|_| Window { pid, address, pages, home }).ok_or(Malformed::Run { address, pages })
        };
        let windows = record.windows.into_iter().map(window).collect::<Result<_, _>>()?;
        all.push(SharedMemory { home: record.home, runs, windows });
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::page_size;
    use super::*;

    fn shared() -> impl Strategy<Value = Vec<SharedMemory>> {
        let window = (1..9, 1..1_u64 << 20, 1..9_u64, 1..1_u64 << 20);
        let window = window.prop_map(|(pid, address, pages, home)| Window {
            pid,
            address: address * page_size(),
            pages,
            home: home * page_size(),
        });
        let runs = prop::collection::vec((0..9_u64, 1..9_u64), 0..9).prop_map(|steps| {
            let mut end = page_size();
            let run = |(gap, pages)| {
                let address = end + gap * page_size();
                end = address + pages * page_size();
                LazyRun { address, pages }
            };
            steps.into_iter().map(run).collect()
        });
        let memory = (1..9, runs, prop::collection::vec(window, 0..9));
        prop::collection::vec(memory.prop_map(|(home, runs, windows)| SharedMemory { home, runs, windows }), 0..4)
    }

    proptest! {
        #[test]
        fn what_is_left_out_is_read_as_it_was_written(shared in shared()) {
            let images = tempfile::tempdir().unwrap();
            prop_assert_eq!(read(images.path()).unwrap(), vec![]);
            write(images.path(), &shared).unwrap();
            prop_assert_eq!(read(images.path()).unwrap(), shared);
        }

        #[test]
        fn any_bytes_are_read_or_refused(shared in shared(), at: prop::sample::Index, with: u8, cut: prop::sample::Index) {
            let images = tempfile::tempdir().unwrap();
            write(images.path(), &shared).unwrap();
            let mut bytes = std::fs::read(images.path().join(FILE)).unwrap();
            let (at, cut) = (at.index(bytes.len()), cut.index(bytes.len()));
            bytes[at] = with;
            let _ = (parse(&bytes), parse(&bytes[..cut]));
        }
    }
}
