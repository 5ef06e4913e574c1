//! Hides private anonymous memory from CRIU during a lazy dump.
//!
//! CRIU asks the kernel which pages of a task are resident and moves each through a pipe, even those that its images omit: 150 ms
//! of downtime per gigabyte. A preloaded library (`preload.rs`) forwards that query (`PAGEMAP_SCAN`, one per mapping that has
//! private pages) to this module, which returns the kernel's result without private anonymous memory. After the dump, the
//! excluded pages are added to CRIU's page maps as lazy pages, to be read from the frozen tasks.
//!
//! ```text
//! criu                             this module                     kernel
//!  |  ioctl(PAGEMAP_SCAN) --------->|                                |
//!  |                                |  same query, same task ------->|
//!  |<------------ filtered regions -|  (process_vm_writev)           |
//!  |<- their count: the return value|                                |
//! ```
//!
//! Godwit's CRIU lists those pages as lazy by itself, and the library then forwards no scans.
//!
//! CRIU's reads of `smaps` are answered without counting pages, if the tasks [were inspected](ExcludedMemory::look_at)
//! before the freeze: see [`flags`](crate::dirty::flags). Shared anonymous memory is excluded too: see
//! [`shared`](super::shared).
//!
//! If the library cannot be loaded (a statically linked CRIU) or a query is unexpected, the kernel answers CRIU
//! directly, which is slower but correct. A seccomp filter cannot replace the library: a tracer with a filter may not
//! trace a task with one, and Docker's containers have one.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Write};
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::Path;
use std::sync::Arc;

use nix::errno::Errno;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::socket::{MsgFlags, recv, send};
use nix::sys::uio::{RemoteIoVec, process_vm_readv, process_vm_writev};
use nix::unistd::Pid;
use parking_lot::Mutex;

use super::shared::ExcludedShared;
use super::socket::pair;
use super::{Error, reservations};
use crate::dirty::flags::Flags;
use crate::dirty::memory::{Memory, Region, ScanRequest};
use crate::dirty::ranges;
use crate::pages::image;

/// The most regions that CRIU requests in one scan (`PAGE_REGIONS_MAX_NR` in `criu/pagemap-cache.c`); fewer for small tasks.
const REGIONS_MAX: u64 = 32768;

/// The preload library, which `build.rs` compiles from `preload.rs`.
const LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/preload.so"));

/// The environment variable that gives the preload library the descriptor of its query socket.
const ASK: &str = "GODWIT_UNSEEN";

/// The reply that makes the preload library fall back to the real system call.
const ASK_THE_KERNEL: i64 = -1;

/// Bytes of a query, which is three `u64`s: its kind, one of CRIU's descriptors, and an address or a second descriptor.
const QUESTION: usize = 24;
const PAGES: u64 = 0;
const MAPPINGS: u64 = 1;
const SHARED: u64 = 2;

/// Answers one CRIU's memory queries, in a thread of its own that ends with that CRIU.
#[derive(Debug)]
pub(super) struct ExcludedMemory {
    seen: Arc<Mutex<Exclusions>>,
}

/// The memory excluded from one dump, and the per-process state for answering CRIU's queries.
#[derive(Debug, Default)]
struct Exclusions {
    /// The root pid of the lazy dump in progress. While it is `None`, all queries fall back to the kernel.
    hiding: Option<u32>,
    tasks: BTreeMap<i32, Task>,
    /// Each task's `VmFlags`, cached before the freeze.
    flags: BTreeMap<i32, Flags>,
    /// The `smaps` of the frozen tasks that were built ahead of CRIU's query.
    prepared: BTreeMap<i32, Option<Vec<u8>>>,
    shared: ExcludedShared,
}

#[derive(Debug)]
struct Task {
    memory: Memory,
    /// Private anonymous memory, ascending.
    area: Vec<Range<u64>>,
    left_out: Vec<Range<u64>>,
    /// The true ranges of the mappings that were reported to CRIU as one page long.
    shortened: Vec<Range<u64>>,
}

impl ExcludedMemory {
    /// Starts the thread that answers the CRIU with this pid. `questions` is our end of [`Preload`]'s socket.
    pub fn start(criu: u32, questions: OwnedFd) -> Result<Self, Error> {
        let criu = i32::try_from(criu).map_err(|_| Error::Tree { pid: 0, reason: "CRIU has no pid".into() })?;
        let seen = Arc::new(Mutex::new(Exclusions::default()));
        let state = Arc::clone(&seen);
        let serve = move || {
            while let Some(question) = next(&questions) {
                let given = state.lock().answer(criu, question).unwrap_or(ASK_THE_KERNEL);
                // The send fails if CRIU has exited, which also ends this loop.
                let _ = send(questions.as_raw_fd(), &given.to_ne_bytes(), MsgFlags::MSG_NOSIGNAL);
            }
        };
        std::thread::Builder::new()
            .name("criu-unseen".into())
            .spawn(serve)
            .map_err(Error::system("start the thread that answers CRIU's memory queries"))?;
        Ok(Self { seen })
    }

    /// Caches a running task's `VmFlags`, so that the slow read of `smaps` does not add to the downtime.
    pub fn look_at(&self, pid: u32) {
        let known = i32::try_from(pid).ok().and_then(|pid| Some((pid, Flags::of(pid).ok()??)));
        self.seen.lock().flags.extend(known);
    }

    /// Starts excluding the anonymous memory of `root` and its descendants.
    pub fn hide(&self, root: u32) {
        self.seen.lock().hiding = Some(root);
    }

    /// Prepares the answers about the frozen tasks on another processor, while CRIU dumps the first.
    pub fn prepare_answers(&self) {
        let seen = Arc::clone(&self.seen);
        let prepare = move || {
            let root = seen.lock().hiding?;
            seen.lock().shared.survey(root);
            let tasks = Vec::from_iter(seen.lock().flags.keys().copied());
            tasks.into_iter().for_each(|pid| seen.lock().prepare(pid));
            Some(())
        };
        // Without the thread, each answer is prepared when CRIU asks.
        drop(std::thread::Builder::new().name("criu-answers".into()).spawn(prepare));
    }

    /// Adds the excluded pages to the pagemap images as lazy pages. `pids` pairs each task's pid in the images with its host pid.
    pub fn complete(&self, images: &Path, pids: &[(u32, u32)]) -> Result<(), Error> {
        let mut seen = self.seen.lock();
        seen.hiding = None;
        seen.shared.complete(images, pids)?;
        for (image_pid, pid) in pids {
            let task = i32::try_from(*pid).ok().and_then(|pid| seen.tasks.remove(&pid));
            if let Some(task) = task.as_ref().filter(|task| !task.shortened.is_empty()) {
                reservations::lengthen(images, *image_pid, &task.shortened)
                    .map_err(Error::system("restore the size of reserved memory in the images"))?;
            }
            if let Some(task) = task.filter(|task| !task.left_out.is_empty()) {
                image::add_lazy(images, *image_pid, &task.left_out)
                    .map_err(|source| Error::Pagemap { pid: *image_pid, source })?;
            }
        }
        match seen.tasks.iter().find(|(_, task)| !task.left_out.is_empty()) {
            Some((pid, _)) => {
                Err(Error::Tree { pid: *pid, reason: "the process has excluded memory but is not in the dump".into() })
            }
            None => Ok(()),
        }
    }
}

impl Exclusions {
    /// Answers one query with the intercepted call's return value, or `None` to fall back to the kernel.
    fn answer(&mut self, criu: i32, question: [u64; 3]) -> Option<i64> {
        let root = self.hiding?;
        match question {
            [PAGES, pagemap, at] => self.pages(criu, pagemap, at),
            [MAPPINGS, process, file] => self.mappings(criu, process, file),
            [SHARED, file, _] => {
                let file = format!("/proc/{criu}/fd/{file}");
                self.shared.leave_out(root, Path::new(&file)).map(|()| 0)
            }
            _ => None,
        }
    }

    /// Writes a task's `smaps` text to CRIU's descriptor `file`. `process` is CRIU's descriptor of the task's `/proc/PID`.
    fn mappings(&mut self, criu: i32, process: u64, file: u64) -> Option<i64> {
        let pid = task_of(criu, process, "")?;
        self.prepare(pid);
        let cached = self.prepared.remove(&pid).flatten();
        let (file, task) = (format!("/proc/{criu}/fd/{file}"), self.task(pid)?);
        if reservations::is_huge(&task.area) && task.write_shortened(pid, cached.as_deref(), &file).is_some() {
            return Some(0);
        }
        std::fs::write(file, cached?).ok()?;
        Some(0)
    }

    /// Builds a task's `smaps`, at most once: after its query CRIU maps its parasite into the task.
    fn prepare(&mut self, pid: i32) {
        if let Some(flags) = self.flags.remove(&pid).filter(|_| self.hiding.is_some()) {
            self.prepared.insert(pid, flags.tell().ok().flatten());
            self.task(pid);
        }
    }

    fn task(&mut self, pid: i32) -> Option<&mut Task> {
        Some(match self.tasks.entry(pid) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Task::open(pid)?),
        })
    }

    /// Runs CRIU's `PAGEMAP_SCAN` request at address `at`, writes the filtered regions to its memory, and returns their count.
    fn pages(&mut self, criu: i32, pagemap: u64, at: u64) -> Option<i64> {
        let request = read_request(criu, at)?;
        let task = self.task(task_of(criu, pagemap, "/pagemap")?)?;
        let (given, walked, left_out) = task.scan(&request)?;
        write(criu, request.vec(), &bytes_of(&given))?;
        write(criu, at + ScanRequest::WALK_END, &walked.to_ne_bytes())?;
        task.left_out = ranges::union(&task.left_out, &left_out);
        i64::try_from(given.len()).ok()
    }
}

impl Task {
    fn open(pid: i32) -> Option<Self> {
        let memory = Memory::open(pid).ok()?;
        let area = memory.private().ok()?;
        Some(Self { memory, area, left_out: Vec::new(), shortened: Vec::new() })
    }

    /// Writes `smaps` with [shortened](reservations) mappings, and leaves out their pages. Needs `PAGEMAP_SCAN`.
    fn write_shortened(&mut self, pid: i32, cached: Option<&[u8]>, file: &str) -> Option<()> {
        let smaps = cached.map(<[u8]>::to_vec).or_else(|| std::fs::read(format!("/proc/{pid}/smaps")).ok())?;
        let page = rustix::param::page_size() as u64;
        let (smaps, shortened) = reservations::shorten(&smaps, &self.area, page);
        let mut resident = Vec::new();
        for range in &shortened {
            // CRIU scans the first page.
            let hidden = range.start + page..range.end;
            self.memory.resident(&hidden).ok()?.into_iter().for_each(|pages| ranges::push(&mut resident, pages));
        }
        std::fs::write(file, smaps).ok()?;
        (self.left_out, self.shortened) = (ranges::union(&self.left_out, &resident), shortened);
        Some(())
    }

    /// Runs a scan, and returns the regions to report to CRIU, the kernel's `walk_end`, and the excluded ranges.
    fn scan(&self, request: &ScanRequest) -> Option<(Vec<Region>, u64, Vec<Range<u64>>)> {
        let asked = request.range();
        let all_is_left_out = self.area.iter().any(|range| range.start <= asked.start && asked.end <= range.end);
        let request = if all_is_left_out { &request.without_files() } else { request };
        let (regions, walked) = self.memory.scan(request).ok()?;
        let (given, left_out) = part(&regions, &self.area, |region| request.may_be_guard(region));
        (given.len() as u64 <= request.vec_len()).then_some((given, walked, left_out))
    }
}

/// Splits scanned regions into the parts outside `area`, which CRIU gets, and the excluded parts inside it. A possible guard
/// region is never excluded, because the restore would wait forever for its pages; CRIU refuses the dump if it is one.
fn part(
    regions: &[Region],
    area: &[Range<u64>],
    may_be_guard: impl Fn(&Region) -> bool,
) -> (Vec<Region>, Vec<Range<u64>>) {
    let (mut given, mut left_out) = (Vec::new(), Vec::new());
    let mut from = 0;
    for region in regions {
        let whole = region.start..region.end;
        let whole = std::slice::from_ref(&whole);
        from += area[from..].partition_point(|range| range.end <= region.start);
        let until = from + area[from..].partition_point(|range| range.start < region.end);
        let here = &area[from..until];
        if here.is_empty() || may_be_guard(region) {
            given.push(*region);
            continue;
        }
        ranges::intersect(whole, here).into_iter().for_each(|range| ranges::push(&mut left_out, range));
        given.extend(ranges::subtract(whole, here).into_iter().map(|range| Region {
            start: range.start,
            end: range.end,
            ..*region
        }));
    }
    (given, left_out)
}

/// Reads a `PAGEMAP_SCAN` request from CRIU's memory. `None` unless it is a read-only scan for present and swapped pages.
fn read_request(criu: i32, at: u64) -> Option<ScanRequest> {
    let mut bytes = [0; ScanRequest::BYTES];
    let remote = RemoteIoVec { base: usize::try_from(at).ok()?, len: bytes.len() };
    let read = process_vm_readv(Pid::from_raw(criu), &mut [IoSliceMut::new(&mut bytes)], &[remote]).ok()?;
    let request = ScanRequest::from_bytes(&bytes).filter(|_| read == bytes.len())?;
    (request.only_looks() && (1..=REGIONS_MAX).contains(&request.vec_len())).then_some(request)
}

/// The pid in the path of one of CRIU's descriptors, if that path is `/proc/PID` followed by `file`.
fn task_of(criu: i32, descriptor: u64, file: &str) -> Option<i32> {
    let link = std::fs::read_link(format!("/proc/{criu}/fd/{descriptor}")).ok()?;
    link.to_str()?.strip_prefix("/proc/")?.strip_suffix(file)?.parse().ok()
}

fn write(criu: i32, at: u64, bytes: &[u8]) -> Option<()> {
    if bytes.is_empty() {
        return Some(());
    }
    let remote = RemoteIoVec { base: usize::try_from(at).ok()?, len: bytes.len() };
    let written = process_vm_writev(Pid::from_raw(criu), &[IoSlice::new(bytes)], &[remote]).ok()?;
    (written == bytes.len()).then_some(())
}

fn bytes_of(regions: &[Region]) -> Vec<u8> {
    regions.iter().flat_map(|region| [region.start, region.end, region.categories]).flat_map(u64::to_ne_bytes).collect()
}

/// Receives CRIU's next query; `None` once CRIU and its helpers have exited.
fn next(questions: &OwnedFd) -> Option<[u64; 3]> {
    let mut bytes = [0; QUESTION];
    loop {
        match recv(questions.as_raw_fd(), &mut bytes, MsgFlags::empty()) {
            Err(Errno::EINTR) => {}
            Ok(QUESTION) => break,
            _ => return None,
        }
    }
    let words: [[u8; 8]; 3] = bytes.as_chunks().0.try_into().ok()?;
    Some(words.map(u64::from_ne_bytes))
}

/// The descriptors that CRIU inherits to forward its queries: a memfd with the preload library, and one end of a socket pair.
pub(super) struct Preload {
    library: OwnedFd,
    asks: OwnedFd,
}

impl Preload {
    /// Creates both descriptors. Also returns the other end of the socket pair, for [`ExcludedMemory::start`].
    pub fn new() -> io::Result<(Self, OwnedFd)> {
        let mut file = File::from(memfd_create(c"godwit-unseen", MFdFlags::MFD_CLOEXEC)?);
        file.write_all(LIBRARY)?;
        let (ours, asks) = pair()?;
        Ok((Self { library: file.into(), asks }, ours))
    }

    /// The environment variables that make CRIU load the library and find the socket.
    pub fn environment(&self) -> [(&'static str, String); 2] {
        let library = format!("/proc/self/fd/{}", self.library.as_raw_fd());
        [("LD_PRELOAD", library), (ASK, self.asks.as_raw_fd().to_string())]
    }

    /// The descriptors that CRIU must inherit under the same numbers.
    pub fn descriptors(&self) -> [RawFd; 2] {
        [self.library.as_raw_fd(), self.asks.as_raw_fd()]
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::mman::{MapFlags, ProtFlags, mmap_anonymous};
    use proptest::prelude::*;

    use super::*;
    use crate::dirty::memory::GUARD_INSTALL;
    use crate::pages::{page_bytes, page_size};

    fn region(start: u64, end: u64) -> Region {
        Region { start, end, categories: 1 }
    }

    #[test]
    fn memory_is_cut_out_of_regions_and_guards_stay() {
        let guard = Region { start: 70, end: 80, categories: 1 << 8 };
        let regions = [region(0, 10), region(20, 60), guard, region(90, 95)];
        let (given, left_out) = part(&regions, &[5..30, 40..50, 60..100], Region::is_guard);
        assert_eq!(given, [region(0, 5), region(30, 40), region(50, 60), guard]);
        assert_eq!(left_out, [5..10, 20..30, 40..50, 90..95]);
    }

    /// The scan does not request the guard category, like CRIU's scans before Linux 6.16.
    #[test]
    fn a_guard_that_the_kernel_calls_a_swapped_page_is_not_left_out() {
        const HOLDS: u64 = 1 << 3 | 1 << 4;
        let (length, rights) = (3 * page_bytes(), ProtFlags::PROT_READ | ProtFlags::PROT_WRITE);
        // SAFETY: the mapping is new and used only here, and the write and the guard lie within it.
        let (start, has_guard) = unsafe {
            let memory = mmap_anonymous(None, length.try_into().unwrap(), rights, MapFlags::MAP_PRIVATE).unwrap();
            memory.cast::<u8>().write_bytes(1, length);
            let guarded = libc::madvise(memory.byte_add(page_bytes()).as_ptr(), page_bytes(), GUARD_INSTALL);
            (memory.addr().get() as u64, guarded == 0)
        };
        let end = start + 3 * page_size();
        let question = [ScanRequest::BYTES as u64, 0, start, end, 0, 0, 9, 0, 0, 0, HOLDS, HOLDS].map(u64::to_ne_bytes);
        let request = ScanRequest::from_bytes(question.as_flattened().try_into().unwrap()).unwrap();
        let task = Task::open(std::process::id().cast_signed()).unwrap();
        let (_, _, left_out) = task.scan(&request).unwrap();
        // Guard regions exist only since Linux 6.13.
        let pages = if has_guard { 2 } else { 3 };
        assert_eq!(ranges::bytes(&left_out), pages * page_size(), "{left_out:x?}");
    }

    /// The signature of the preload library's `memcpy`.
    type Copy = unsafe extern "C" fn(*mut libc::c_void, *const libc::c_void, usize) -> *mut libc::c_void;

    fn preload() -> Copy {
        let mut file = tempfile::NamedTempFile::new().expect("a file");
        file.write_all(LIBRARY).expect("written");
        let path = std::ffi::CString::new(file.path().as_os_str().as_encoded_bytes()).expect("a path");
        // SAFETY: the library has no constructors and is never unloaded, and its `memcpy` has the signature `Copy`.
        unsafe {
            let library = libc::dlopen(path.as_ptr(), libc::RTLD_NOW | libc::RTLD_LOCAL);
            assert!(!library.is_null(), "the library can be loaded");
            let copy = libc::dlsym(library, c"memcpy".as_ptr());
            assert!(!copy.is_null(), "it has a memcpy");
            std::mem::transmute::<*mut libc::c_void, Copy>(copy)
        }
    }

    #[test]
    fn an_untouched_end_of_a_table_is_left_alone_whatever_lies_behind_it() {
        const LENGTH: usize = 4 << 20;
        // Zeroed allocations of this size come straight from mmap, so their pages are untouched.
        let [mut from, mut to] = [const { LENGTH + 10_000 }; 2].map(|room| vec![0_u8; room]);
        from[1007] = 7;
        to[LENGTH + 1] = 1;
        // SAFETY: source and destination are separate vectors, each valid for `LENGTH` bytes.
        unsafe { preload()(to.as_mut_ptr().cast(), from[1000..].as_ptr().cast(), LENGTH) };
        let middle = to.as_ptr().wrapping_add(LENGTH / 2).map_addr(|address| address & !0xffff);
        let mut pages = [0_u8; 16];
        // SAFETY: `mincore` writes one byte per page, and 64 KiB are at most the 16 pages that `pages` has room for.
        let known = unsafe { libc::mincore(middle.cast_mut().cast(), 0x1_0000, pages.as_mut_ptr()) };
        assert_eq!((known, pages.iter().all(|page| page & 1 == 0)), (0, true), "{pages:?}");
        assert_eq!((to[7], to[LENGTH + 1]), (7, 1));
    }

    proptest! {
        #[test]
        fn a_table_that_is_partly_filled_is_copied_as_by_the_c_library(
            offsets in [0_usize..9000, 0_usize..9000],
            length in prop_oneof![0_usize..9000, 500_000_usize..3 << 20],
            written in prop::collection::vec((0_usize..3 << 20, 1_u8..), 0..6),
            found in prop::collection::vec((0_usize..3 << 20, 1_u8..), 0..6),
        ) {
            // Zeroed allocations of this size come straight from mmap, so their pages are untouched.
            let [mut from, mut to, mut expected] = [const { (3 << 20) + 9000 }; 3].map(|room| vec![0_u8; room]);
            written.into_iter().for_each(|(at, byte)| from[at] = byte);
            for (at, byte) in found {
                to[at] = byte;
                expected[at] = byte;
            }
            expected[offsets[1]..][..length].copy_from_slice(&from[offsets[0]..][..length]);
            // SAFETY: source and destination are separate vectors, each valid for `length` bytes from its offset.
            unsafe { preload()(to[offsets[1]..].as_mut_ptr().cast(), from[offsets[0]..].as_ptr().cast(), length) };
            prop_assert!(to == expected);
        }

        #[test]
        fn every_page_is_either_given_or_left_out(
            pages in prop::collection::btree_set(0_u64..200, 0..100),
            area in prop::collection::btree_set(0_u64..200, 0..100),
        ) {
            let list = |set: &std::collections::BTreeSet<u64>| {
                let mut list = Vec::new();
                set.iter().for_each(|page| ranges::push(&mut list, *page..page + 1));
                list
            };
            let regions: Vec<_> = list(&pages).into_iter().map(|range| region(range.start, range.end)).collect();
            let (given, left_out) = part(&regions, &list(&area), Region::is_guard);
            let given: std::collections::BTreeSet<u64> = given.iter().flat_map(|region| region.start..region.end).collect();
            let left_out: std::collections::BTreeSet<u64> = left_out.into_iter().flatten().collect();
            prop_assert_eq!(&given, &(&pages - &area));
            prop_assert_eq!(&left_out, &(&pages & &area));
        }
    }
}
