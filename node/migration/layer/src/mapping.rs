//! A shared mapping of a file.

use std::ffi::c_void;
use std::io;
use std::os::fd::AsFd;
use std::ptr::NonNull;

use rustix::mm::{MapFlags, ProtFlags};

pub struct Mapping {
    start: NonNull<c_void>,
    length: usize,
}

// SAFETY: a mapping belongs to no thread.
#[allow(unsafe_code)]
unsafe impl Send for Mapping {}

#[allow(unsafe_code)]
impl Mapping {
    /// `offset` is a multiple of the page size.
    pub fn new(file: impl AsFd, offset: u64, length: usize, protection: ProtFlags) -> io::Result<Self> {
        // SAFETY: the kernel chooses an address that nothing else uses.
        let start =
            unsafe { rustix::mm::mmap(std::ptr::null_mut(), length, protection, MapFlags::SHARED, file, offset) }?;
        Ok(Self { start: NonNull::new(start).ok_or(io::ErrorKind::OutOfMemory)?, length })
    }

    pub fn start(&self) -> *mut u8 {
        self.start.as_ptr().cast()
    }

    /// Whether the page cache has each page.
    pub fn cached(&self) -> io::Result<Vec<bool>> {
        let mut pages = vec![0u8; self.length.div_ceil(rustix::param::page_size())];
        // SAFETY: the range is mapped, and the kernel writes one byte for each of its pages.
        match unsafe { libc::mincore(self.start.as_ptr(), self.length, pages.as_mut_ptr()) } {
            0 => Ok(pages.into_iter().map(|page| page & 1 == 1).collect()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

#[allow(unsafe_code)]
impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this is the range that `new` mapped, and no pointer into it outlives `self`.
        let _ = unsafe { rustix::mm::munmap(self.start.as_ptr(), self.length) };
    }
}
