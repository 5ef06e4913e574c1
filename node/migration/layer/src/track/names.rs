//! Reads from fanotify which names came or went, and which inodes were modified, in whole file systems.
//!
//! fanotify does not report writes through mappings or by AIO. The [tracepoints](super::ranges) do.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use rustix::event::epoll;

use super::Touched;

const OF_NAMES: u64 = libc::FAN_CREATE | libc::FAN_DELETE | libc::FAN_MOVED_FROM | libc::FAN_MOVED_TO;
const OF_INODES: u64 = libc::FAN_MODIFY | libc::FAN_ATTRIB;

/// The types of the file handles of ext4 and XFS, which begin with an inode number of 32 or 64 bits.
const HANDLE_32: u32 = 0x01;
const HANDLE_64: u32 = 0x81;

/// An event with two handles and the longest name is shorter.
const EVENT_MAX: usize = 512;

pub struct Names {
    group: File,
    buffer: Vec<u8>,
}

#[allow(unsafe_code)] // nix wraps neither file handles in events nor their flags
impl Names {
    pub fn open(epoll: &OwnedFd) -> io::Result<Self> {
        let flags = libc::FAN_CLOEXEC | libc::FAN_NONBLOCK | libc::FAN_UNLIMITED_QUEUE;
        // SAFETY: the call takes no pointers.
        let fd = unsafe { libc::fanotify_init(flags | libc::FAN_REPORT_FID | libc::FAN_REPORT_DFID_NAME, 0) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is new, and nothing else owns it.
        let group = unsafe { File::from_raw_fd(fd) };
        epoll::add(epoll, &group, epoll::EventData::new_u64(0), epoll::EventFlags::IN)?;
        Ok(Self { group, buffer: vec![0; 64 << 10] })
    }

    /// Adds the file system of a directory.
    pub fn add(&self, directory: &OwnedFd) -> io::Result<()> {
        let (flags, mask) = (libc::FAN_MARK_ADD | libc::FAN_MARK_FILESYSTEM, OF_NAMES | OF_INODES | libc::FAN_ONDIR);
        // SAFETY: both descriptors are open, and the path may be null.
        match unsafe {
            libc::fanotify_mark(self.group.as_raw_fd(), flags, mask, directory.as_raw_fd(), std::ptr::null())
        } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Reads the events that are queued now. An error means that some are lost.
    pub fn drain(&mut self, touched: &mut Touched) -> io::Result<()> {
        // The kernel counts the same length for each event. Writers that are faster than this thread must not keep it here.
        let mut left = rustix::io::ioctl_fionread(&self.group)? / size_of::<libc::fanotify_event_metadata>() as u64;
        let mut is_complete = true;
        while left > 0 {
            let length = match self.group.read(&mut self.buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                read => read?,
            };
            let count = parse(&self.buffer[..length], touched);
            is_complete &= count.is_some();
            left = left.saturating_sub(count.unwrap_or((length / EVENT_MAX) as u64 + 1));
        }
        if is_complete { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
    }
}

/// Returns the number of events. None for an overflow, or for an event that cannot be understood.
fn parse(mut events: &[u8], touched: &mut Touched) -> Option<u64> {
    let mut count = 0;
    while !events.is_empty() {
        count += 1;
        let (length, head) = (u32::from_ne_bytes(field(events, 0)?), u16::from_ne_bytes(field(events, 6)?));
        let event = events.split_off(..length as usize)?;
        let (mask, mut records) = (u64::from_ne_bytes(field(event, 8)?), event.get(usize::from(head)..)?);
        if mask & libc::FAN_Q_OVERFLOW != 0 || touched.is_full() {
            return None;
        }
        while !records.is_empty() {
            let record = records.split_off(..usize::from(u16::from_ne_bytes(field(records, 2)?)))?;
            // A header of 4 bytes and the file system's id precede the handle's length and type.
            let (bytes, kind) = (u32::from_ne_bytes(field(record, 12)?), u32::from_ne_bytes(field(record, 16)?));
            let inode = match kind {
                HANDLE_32 => u32::from_ne_bytes(field(record, 20)?).into(),
                HANDLE_64 => u64::from_ne_bytes(field(record, 20)?),
                _ => return None,
            };
            let name = record.get(20 + bytes as usize..)?.split(|byte| *byte == 0).next()?;
            match (record[0], name) {
                (libc::FAN_EVENT_INFO_TYPE_DFID_NAME, name) if name != b"." => {
                    if mask & OF_NAMES != 0 {
                        touched.add_name(inode, name);
                    }
                }
                _ => _ = touched.add_inode(inode),
            }
        }
    }
    Some(count)
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}
