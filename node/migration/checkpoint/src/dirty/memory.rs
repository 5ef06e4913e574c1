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

/// The argument of the `PAGEMAP_SCAN` ioctl: `struct pm_scan_arg`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScanRequest(abi::Scan);

impl ScanRequest {
    /// The size of `struct pm_scan_arg`.
    pub const BYTES: usize = size_of::<abi::Scan>();
    /// The offset of `walk_end`, where the kernel writes the address at which the scan stopped.
    pub const WALK_END: u64 = std::mem::offset_of!(abi::Scan, walk_end) as u64;

    /// Decodes a request. `None` if its `size` field belongs to another version of the structure.
    pub fn from_bytes(bytes: &[u8; Self::BYTES]) -> Option<Self> {
        let mut words = bytes.as_chunks().0.iter().copied().map(u64::from_ne_bytes);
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

    /// The address of the result buffer in the requesting process.
    pub fn vec(&self) -> u64 {
        self.0.vec
    }

    /// The capacity of the result buffer, in regions.
    pub fn vec_len(&self) -> u64 {
        self.0.vec_len
    }

    /// The address range to scan.
    pub fn range(&self) -> Range<u64> {
        self.0.start..self.0.end
    }

    /// The request without its `PAGE_IS_FILE` filter, for anonymous memory. It is five times faster, because that filter makes
    /// the kernel fetch every `struct page`.
    pub fn without_files(&self) -> Self {
        let (category_inverted, category_mask) =
            (self.0.category_inverted & !abi::FILE, self.0.category_mask & !abi::FILE);
        Self(abi::Scan { category_inverted, category_mask, ..self.0 })
    }

    /// Whether the request is a read-only scan for present and swapped pages.
    pub fn only_looks(&self) -> bool {
        self.0.flags == 0 && self.0.category_anyof_mask == abi::PRESENT | abi::SWAPPED
    }

    /// Whether a returned region may be a guard region. The kernel reports guards as swapped pages unless the request asks for
    /// their category, which is impossible before Linux 6.16.
    pub fn may_be_guard(&self, region: &Region) -> bool {
        let untold = self.0.return_mask & abi::GUARD == 0 && region.categories & abi::PRESENT == 0;
        // SAFETY: with a length of zero, madvise(2) touches no memory, and only reports whether it supports the advice.
        let exist = || unsafe { libc::madvise(std::ptr::null_mut(), 0, GUARD_INSTALL) } == 0;
        region.is_guard() || untold && exist()
    }
}

/// A handle on a process's current address space, safe against pid reuse.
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

    /// The private anonymous memory (heap, stacks, arenas), ascending, without locked and hugetlb mappings.
    pub fn private(&self) -> Result<Vec<Range<u64>>, Error> {
        Ok(mappings::tracked_area(&mappings::read(&self.target)?.list))
    }

    /// The shared anonymous mappings of a process. `None` if it has locked or hugetlb memory.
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
                // Kernels before 6.16 reject the guard category: retry without it.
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

    /// Runs the request in the kernel, and returns the regions and `walk_end`.
    pub fn scan(&self, request: &ScanRequest) -> Result<(Vec<Region>, u64), Errno> {
        let room = usize::try_from(request.0.vec_len).map_err(|_| Errno::EINVAL)?;
        // The buffer stays uninitialized: CRIU asks for far more regions than exist, and zeroing them takes longer than the scan.
        let mut regions: Vec<Region> = Vec::with_capacity(room);
        let mut scan = abi::Scan { vec: regions.as_mut_ptr().expose_provenance() as u64, ..request.0 };
        // SAFETY: `scan` has the layout of `struct pm_scan_arg`. The kernel writes at most `vec_len` regions to `vec`, which has
        // room for them and is borrowed exclusively.
        let found = unsafe { abi::pagemap_scan(self.pagemap.as_raw_fd(), &raw mut scan) }?;
        let found = usize::try_from(found).ok().filter(|found| *found <= room).ok_or(Errno::EINVAL)?;
        // SAFETY: `found` is within the capacity, and the kernel has initialized that many regions.
        unsafe { regions.set_len(found) };
        Ok((regions, scan.walk_end))
    }
}
