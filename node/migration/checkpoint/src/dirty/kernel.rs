//! The two kernel interfaces that report written pages: userfaultfd's asynchronous write protection
//! (ioctl_userfaultfd(2), Linux 6.7) and `PAGEMAP_SCAN` (kernel documentation, `admin-guide/mm/pagemap.rst`, Linux
//! 6.7).

use std::fs::File;
use std::ops::Range;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::fcntl::OFlag;

use super::arch::SYSCALL;
use super::target::Target;
use super::{Error, Refusal, page_size};

/// The most regions that one `PAGEMAP_SCAN` call returns, in a buffer of 96 KiB.
const REGIONS: usize = 4096;

pub(crate) mod abi {
    //! Structures and constants of `linux/userfaultfd.h` and `linux/fs.h`.

    #[repr(C)]
    pub struct Api {
        pub api: u64,
        pub features: u64,
        pub ioctls: u64,
    }

    #[repr(C)]
    pub struct Register {
        pub start: u64,
        pub length: u64,
        pub mode: u64,
        pub ioctls: u64,
    }

    #[repr(C)]
    pub struct WriteProtect {
        pub start: u64,
        pub length: u64,
        pub mode: u64,
    }

    pub const UFFD_API: u64 = 0xAA;
    pub const FEATURE_WP_UNPOPULATED: u64 = 1 << 13;
    pub const FEATURE_WP_ASYNC: u64 = 1 << 15;
    pub const REGISTER_MODE_WP: u64 = 1 << 1;

    nix::ioctl_readwrite!(api, 0xAA, 0x3F, Api);
    nix::ioctl_readwrite!(register, 0xAA, 0x00, Register);
    nix::ioctl_readwrite!(write_protect, 0xAA, 0x06, WriteProtect);

    /// `struct page_region`: a run of pages with the same categories.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    #[repr(C)]
    pub struct Region {
        pub start: u64,
        pub end: u64,
        pub categories: u64,
    }

    impl Region {
        /// Whether this is a guard region (`MADV_GUARD_INSTALL`, Linux 6.13), in which any access faults.
        pub fn is_guard(&self) -> bool {
            self.categories & GUARD != 0
        }
    }

    #[derive(Clone, Copy, Debug, Default)]
    #[repr(C)]
    pub struct Scan {
        pub size: u64,
        pub flags: u64,
        pub start: u64,
        pub end: u64,
        pub walk_end: u64,
        pub vec: u64,
        pub vec_len: u64,
        pub max_pages: u64,
        pub category_inverted: u64,
        pub category_mask: u64,
        pub category_anyof_mask: u64,
        pub return_mask: u64,
    }

    pub const SCAN_WP_MATCHING: u64 = 1 << 0;
    pub const SCAN_CHECK_WPASYNC: u64 = 1 << 1;
    pub const WRITTEN: u64 = 1 << 1;
    pub const FILE: u64 = 1 << 2;
    pub const PRESENT: u64 = 1 << 3;
    pub const SWAPPED: u64 = 1 << 4;
    pub const ZERO_PAGE: u64 = 1 << 5;
    pub const GUARD: u64 = 1 << 8;

    nix::ioctl_readwrite!(pagemap_scan, b'f', 16, Scan);
}

/// A process's userfaultfd in asynchronous write-protect mode: the kernel allows a write to a protected page, and marks the page
/// as written. Dropping this removes all protection.
#[derive(Debug)]
pub(super) struct Protector(OwnedFd);

impl Protector {
    pub fn new(uffd: OwnedFd) -> Result<Self, Refusal> {
        let features = abi::FEATURE_WP_ASYNC | abi::FEATURE_WP_UNPOPULATED;
        let mut api = abi::Api { api: abi::UFFD_API, features, ioctls: 0 };
        // SAFETY: `api` has the layout of `struct uffdio_api`, and outlives the call.
        unsafe { abi::api(uffd.as_raw_fd(), &raw mut api) }.map_err(Refusal::NoAsyncProtection)?;
        Ok(Self(uffd))
    }

    /// Registers a mapping for write protection. Fails with `EBUSY` if another userfaultfd has it, and with `ESRCH` if the
    /// address space is gone, as after `execve`.
    pub fn register(&self, range: &Range<u64>) -> Result<(), Errno> {
        let length = range.end - range.start;
        let mut register = abi::Register { start: range.start, length, mode: abi::REGISTER_MODE_WP, ioctls: 0 };
        // SAFETY: `register` has the layout of `struct uffdio_register`, and outlives the call; its range is in
        // the tracked process.
        match unsafe { abi::register(self.0.as_raw_fd(), &raw mut register) } {
            // `UFFDIO_REGISTER` also returns `ENOMEM` if the address space is gone; `unprotect` then fails with `ESRCH`.
            Err(Errno::ENOMEM) => self.unprotect(range).and(Err(Errno::ENOMEM)),
            result => result.map(drop),
        }
    }

    pub fn descriptor(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    /// Removes the write protection from a range. Costs about 100 ns per page.
    pub fn unprotect(&self, range: &Range<u64>) -> Result<(), Errno> {
        let mut request = abi::WriteProtect { start: range.start, length: range.end - range.start, mode: 0 };
        // SAFETY: `request` has the layout of `struct uffdio_writeprotect`, and outlives the call.
        unsafe { abi::write_protect(self.0.as_raw_fd(), &raw mut request) }.map(drop)
    }
}

/// The mode of a `PAGEMAP_SCAN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scan {
    /// Reports written pages and protects them again atomically, so that no write is missed.
    Rearm,
    /// A read-only scan, which fails on a mapping that is not registered with a userfaultfd.
    Look,
    /// A read-only scan of any mapping. The written pages are meaningful only for registered mappings.
    LookAnywhere,
}

/// The result of a scan: the populated pages, and those of them that were written since they were last protected. Absent pages
/// and the shared zero page do not count as populated. Both lists ascend.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Pages {
    pub populated: Vec<Range<u64>>,
    pub written: Vec<Range<u64>>,
}

/// Runs `PAGEMAP_SCAN` on the address space that a process had when its `pagemap` was opened.
pub(super) struct Scanner {
    pagemap: File,
    regions: Vec<abi::Region>,
}

impl Scanner {
    pub fn open(target: &Target) -> Result<Self, Error> {
        let pagemap = target.open_file("pagemap", OFlag::O_RDONLY);
        Ok(Self::over(pagemap.map_err(|errno| Error::os("open the pagemap of", target.pid, errno))?))
    }

    fn over(pagemap: File) -> Self {
        Self { pagemap, regions: vec![abi::Region::default(); REGIONS] }
    }

    /// Appends the pages of `range`, which must lie within one mapping. Fails with `EPERM` if the range is not registered;
    /// `pages` is then incomplete, and some pages may already be protected.
    pub fn scan(&mut self, range: &Range<u64>, how: Scan, pages: &mut Pages) -> Result<(), Errno> {
        let flags = match how {
            Scan::Rearm => abi::SCAN_WP_MATCHING | abi::SCAN_CHECK_WPASYNC,
            Scan::Look => abi::SCAN_CHECK_WPASYNC,
            Scan::LookAnywhere => 0,
        };
        let mut start = range.start;
        while start < range.end {
            let mut scan = abi::Scan {
                size: size_of::<abi::Scan>() as u64,
                flags,
                start,
                end: range.end,
                vec: self.regions.as_mut_ptr().expose_provenance() as u64,
                vec_len: self.regions.len() as u64,
                // Match only present or swapped pages: protecting others would leave PTE markers, which CRIU counts as pages.
                category_anyof_mask: abi::PRESENT | abi::SWAPPED,
                return_mask: abi::WRITTEN | abi::ZERO_PAGE,
                ..abi::Scan::default()
            };
            // SAFETY: `scan` has the layout of `struct pm_scan_arg`. The kernel writes at most `vec_len` regions to `vec`, which
            // has room for them and is borrowed exclusively.
            let found = unsafe { abi::pagemap_scan(self.pagemap.as_raw_fd(), &raw mut scan) }?;
            let found = &self.regions[..usize::try_from(found).expect("a count")];
            for region in found {
                if region.categories & abi::ZERO_PAGE != 0 {
                    continue;
                }
                super::ranges::push(&mut pages.populated, region.start..region.end);
                if region.categories & abi::WRITTEN != 0 {
                    super::ranges::push(&mut pages.written, region.start..region.end);
                }
            }
            // `walk_end` matters only if the buffer is full, and may even then lie before the last reported region: Linux 6.18
            // leaves it where the kernel's internal buffer was last flushed.
            let told = found.last().map_or(range.start, |region| region.end);
            start = if found.len() < REGIONS { range.end } else { scan.walk_end.max(told) };
        }
        Ok(())
    }
}

/// Checks that system call injection is supported, and tries asynchronous write protection and `PAGEMAP_SCAN` on this process.
pub(super) fn probe() -> Result<(), Refusal> {
    const UFFD_USER_MODE_ONLY: i32 = 1;
    if SYSCALL.is_empty() {
        return Err(Refusal::Architecture(std::env::consts::ARCH));
    }
    let flags = libc::O_CLOEXEC | libc::O_NONBLOCK | UFFD_USER_MODE_ONLY;
    // SAFETY: the call takes no pointers; a descriptor it returns is new and owned by nobody else.
    let uffd = unsafe {
        let fd = Errno::result(libc::syscall(libc::SYS_userfaultfd, flags)).map_err(|errno| match errno {
            Errno::ENOSYS => Refusal::NoUserfaultfd,
            errno => Refusal::Userfaultfd(errno),
        })?;
        OwnedFd::from_raw_fd(i32::try_from(fd).expect("a descriptor is an int"))
    };
    Protector::new(uffd)?;
    let pagemap = File::open("/proc/self/pagemap")
        .map_err(|error| Refusal::NoPagemapScan(Errno::from_raw(error.raw_os_error().unwrap_or(0))))?;
    Scanner::over(pagemap)
        .scan(&(page_size()..2 * page_size()), Scan::LookAnywhere, &mut Pages::default())
        .map_err(Refusal::NoPagemapScan)
}
