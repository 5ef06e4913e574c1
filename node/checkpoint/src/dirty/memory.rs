//! Runs a `PAGEMAP_SCAN` request on behalf of another process, and lists the scanned process's anonymous memory.

use std::fs::File;
use std::ops::Range;
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::fcntl::OFlag;

use super::kernel::abi;
use super::target::Target;
use super::{Error, mappings};

pub(crate) use super::kernel::abi::Region;
pub(crate) use super::mappings::SharedMapping;

/// `MADV_GUARD_INSTALL` (`linux/mman.h`).
pub(crate) const GUARD_INSTALL: i32 = 102;

/// What `PAGEMAP_SCAN` is asked, an ioctl of `/proc/PID/pagemap`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScanRequest(abi::Scan);

impl ScanRequest {
    /// Its bytes, as the kernel would read them.
    pub const BYTES: usize = size_of::<abi::Scan>();
    /// Where in them the kernel writes how far it came.
    pub const WALK_END: u64 = std::mem::offset_of!(abi::Scan, walk_end) as u64;

    /// Nothing if it is of another version of the structure.
    pub fn from_bytes(bytes: &[u8; Self::BYTES]) -> Option<Self> {
        let mut words = bytes.chunks_exact(8).map(|word| u64::from_ne_bytes(word.try_into().unwrap_or_default()));
        let mut next = || words.next().unwrap_or_default();
        let scan = abi::Scan {
            size: next(),
            flags: next(),
            start: next(),
            end: next(),
            walk_end: next(),
            vec: next(),
            vec_len: next(),
            max_pages: next(),
            category_inverted: next(),
            category_mask: next(),
            category_anyof_mask: next(),
            return_mask: next(),
        };
        (scan.size == Self::BYTES as u64).then_some(Self(scan))
    }

    /// Where the regions go, at the asker's.
    pub fn vec(&self) -> u64 {
        self.0.vec
    }

    /// How many it has room for.
    pub fn vec_len(&self) -> u64 {
        self.0.vec_len
    }

    /// What it asks about.
    pub fn range(&self) -> Range<u64> {
        self.0.start..self.0.end
    }

    /// The same for memory without files, a fifth of the time: whether a page is a file's is written in the kernel's
    /// record of the page, which has to be fetched for each.
    pub fn without_files(&self) -> Self {
        let (category_inverted, category_mask) =
            (self.0.category_inverted & !abi::FILE, self.0.category_mask & !abi::FILE);
        Self(abi::Scan { category_inverted, category_mask, ..self.0 })
    }

    /// Whether it asks for pages that hold something, and changes nothing.
    pub fn only_looks(&self) -> bool {
        self.0.flags == 0 && self.0.category_anyof_mask == abi::PRESENT | abi::SWAPPED
    }

    /// Whether a region of the answer may be a guard. Whoever does not ask for guards, as nobody can before Linux 6.16,
    /// is told that they are swapped pages.
    pub fn may_be_guard(&self, region: &Region) -> bool {
        let untold = self.0.return_mask & abi::GUARD == 0 && region.categories & abi::PRESENT == 0;
        // SAFETY: for no memory at all the call only says whether it knows this advice (madvise(2)).
        let exist = || unsafe { libc::madvise(std::ptr::null_mut(), 0, GUARD_INSTALL) } == 0;
        region.is_guard() || untold && exist()
    }
}

/// A process's memory of this moment, whatever program its number may be given to later.
#[derive(Debug)]
pub(crate) struct Memory {
    pagemap: File,
    target: Target,
}

impl Memory {
    pub fn open(pid: i32) -> Result<Self, Error> {
        let target = Target::open(pid)?;
        let pagemap = target.open_file("pagemap", OFlag::O_RDONLY);
        let pagemap = pagemap.map_err(|errno| Error::os("open the pagemap of", target.pid, errno))?;
        Ok(Self { pagemap, target })
    }

    /// Private anonymous memory, ascending: heap, stacks, arenas, as long as they are neither locked nor of huge pages.
    pub fn private(&self) -> Result<Vec<Range<u64>>, Error> {
        Ok(mappings::tracked_area(&mappings::read(&self.target)?.list))
    }

    /// What a process shares with others without a file; nothing if memory is locked or of huge pages.
    pub fn shared_anonymous(pid: i32) -> Result<Option<Vec<SharedMapping>>, Error> {
        let target = Target::open(pid)?;
        if mappings::has_special(&target.read_text("status")?) {
            return Ok(None);
        }
        Ok(mappings::shared_anonymous(&target.read_text("maps")?))
    }

    /// The pages of a range that hold data, ascending. Fails without `PAGEMAP_SCAN`, and at a guard page.
    pub fn resident(&self, range: &Range<u64>) -> Result<Vec<Range<u64>>, Errno> {
        let mut scan = abi::Scan {
            size: ScanRequest::BYTES as u64,
            start: range.start,
            end: range.end,
            vec_len: 4096,
            category_inverted: abi::ZERO_PAGE,
            category_mask: abi::ZERO_PAGE,
            category_anyof_mask: abi::PRESENT | abi::SWAPPED,
            return_mask: abi::PRESENT | abi::SWAPPED | abi::GUARD,
            ..abi::Scan::default()
        };
        let mut resident = Vec::new();
        while scan.start < scan.end {
            match self.scan(&ScanRequest(scan)) {
                // Before Linux 6.16 guards cannot be asked for.
                Err(Errno::EINVAL) if scan.return_mask & abi::GUARD != 0 => scan.return_mask &= !abi::GUARD,
                Err(errno) => return Err(errno),
                Ok((regions, walked)) => {
                    if regions.iter().any(|region| ScanRequest(scan).may_be_guard(region)) {
                        return Err(Errno::EFAULT);
                    }
                    regions.iter().for_each(|region| super::ranges::push(&mut resident, region.start..region.end));
                    scan.start = regions.last().map_or(walked, |last| last.end.max(walked));
                }
            }
        }
        Ok(resident)
    }

    /// What the kernel says, and how far it came.
    pub fn scan(&self, request: &ScanRequest) -> Result<(Vec<Region>, u64), Errno> {
        let room = usize::try_from(request.0.vec_len).map_err(|_| Errno::EINVAL)?;
        // CRIU has room for far more than there are: to touch all of it for each question takes longer than the answer.
        let mut regions: Vec<Region> = Vec::with_capacity(room);
        let mut scan = abi::Scan { vec: regions.as_mut_ptr().addr() as u64, ..request.0 };
        // SAFETY: the structure is the one that this request reads and writes; the kernel writes at most `vec_len` regions
        // to `vec`, which has room for them and is borrowed exclusively.
        let found = unsafe { abi::pagemap_scan(self.pagemap.as_raw_fd(), &raw mut scan) }?;
        let found = usize::try_from(found).ok().filter(|found| *found <= room).ok_or(Errno::EINVAL)?;
        // SAFETY: there is room for so many, and the kernel has written them.
        unsafe { regions.set_len(found) };
        Ok((regions, scan.walk_end))
    }
}
