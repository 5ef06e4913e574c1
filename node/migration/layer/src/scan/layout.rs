//! Where a file's blocks lie on its disk, by `FIEMAP`.
//!
//! Truncating, punching, zeroing, collapsing and cloning change content without writing a page. All of them change the layout.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;

use crate::tree::CHUNK;

/// `FS_IOC_FIEMAP`, and the flags of an extent, from `linux/fiemap.h`.
const FIEMAP: u32 = 0xc020_660b;
const LAST: u32 = 0x1;
const UNKNOWN: u32 = 0x2;
const UNWRITTEN: u32 = 0x800;

const BATCH: u32 = 256;

#[repr(C)]
struct Request {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    room: u32,
    reserved: u32,
    extents: [RawExtent; BATCH as usize],
}

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct RawExtent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved: [u64; 2],
    flags: u32,
    spare: [u32; 3],
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Mapped {
    bytes: Range<u64>,
    /// The offset on the disk minus that in the file, which stays when extents are split or merged; and the flags.
    place: (u64, u32),
}

#[derive(Clone, Debug)]
pub struct Layout(Vec<Mapped>);

/// Byte ranges of a file that lie elsewhere than before, in order.
pub struct Moved(Vec<Range<u64>>);

impl Moved {
    pub fn touches(&self, cell: u64) -> bool {
        let next = self.0.partition_point(|bytes| bytes.end <= cell * CHUNK);
        self.0.get(next).is_some_and(|bytes| bytes.start < (cell + 1) * CHUNK)
    }
}

impl Layout {
    #[allow(unsafe_code)] // no crate of ours wraps the call
    pub fn of(file: &File) -> io::Result<Self> {
        let extents = [RawExtent::default(); BATCH as usize];
        let mut request = Request { start: 0, length: 0, flags: 0, mapped: 0, room: BATCH, reserved: 0, extents };
        let mut all = Vec::new();
        loop {
            request.length = u64::MAX - request.start;
            // SAFETY: the request has the kernel's layout, with room for as many extents as it says.
            if unsafe { libc::ioctl(file.as_raw_fd(), FIEMAP as _, &raw mut request) } != 0 {
                return Err(io::Error::last_os_error());
            }
            let found = &request.extents[..request.mapped.min(BATCH) as usize];
            all.extend(found.iter().map(|it| Mapped {
                bytes: it.logical..it.logical + it.length,
                place: (it.physical.wrapping_sub(it.logical), it.flags & (UNKNOWN | UNWRITTEN)),
            }));
            match found.last() {
                Some(last) if last.flags & LAST == 0 => request.start = last.logical + last.length,
                _ => return Ok(Self(all)),
            }
        }
    }

    pub fn moved_since(&self, old: &Self) -> Moved {
        let (mut rests, mut moved, mut at) = ([&self.0[..], &old.0[..]], Vec::new(), 0);
        while at < u64::MAX {
            // What each has at this offset, and where that ends.
            let [ours, theirs] = rests.each_mut().map(|rest| {
                *rest = &rest[rest.iter().take_while(|it| it.bytes.end <= at).count()..];
                match rest.first() {
                    Some(it) if it.bytes.start <= at => (Some(it.place), it.bytes.end),
                    next => (None, next.map_or(u64::MAX, |it| it.bytes.start)),
                }
            });
            let end = ours.1.min(theirs.1);
            moved.extend((ours.0 != theirs.0).then_some(at..end));
            at = end;
        }
        Moved(moved)
    }
}
