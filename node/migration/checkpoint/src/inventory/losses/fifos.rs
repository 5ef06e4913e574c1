//! Names the FIFOs and pseudoterminals that would lose their data or their state for poll(2).

use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{major, minor};

use super::NEEDS_PATCHES;
use crate::criu::Tree;
use crate::inventory::descriptors::{self, Descriptor};
use crate::inventory::{Obstacle, Terms};

/// The device number of `/dev/ptmx`.
const PTMX: (u32, u32) = (5, 2);

/// The major device number of `/dev/pts/N`.
const PTS: u32 = 136;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Channel {
    Fifo { device: u64, inode: u64 },
    Master(u32),
    Slave(u32),
}

/// One descriptor of a FIFO or pseudoterminal.
struct ChannelEnd<'a> {
    descriptor: Descriptor<'a>,
    channel: Channel,
    can_write: bool,
    has_data: bool,
    events: PollFlags,
}

pub(super) fn losses(tree: &Tree, terms: Terms) -> Vec<Obstacle> {
    let open = tree.processes().flat_map(|(pid, process)| descriptors::open_in(pid, process));
    let all: Vec<_> = open.filter(|one| one.target.starts_with('/')).filter_map(ChannelEnd::of).collect();
    let mut found: Vec<_> = all.iter().filter_map(|end| end.loss(&all, terms)).collect();
    found.dedup();
    found
}

/// The events that poll(2) reports to a reader now.
pub(super) fn events(file: &OwnedFd) -> PollFlags {
    let mut polled = [PollFd::new(file, PollFlags::IN)];
    poll(&mut polled, Some(&Timespec::default())).map_or(PollFlags::empty(), |_| polled[0].revents())
}

impl<'a> ChannelEnd<'a> {
    fn of(descriptor: Descriptor<'a>) -> Option<Self> {
        let meta = descriptor.metadata().ok()?;
        let channel = match (major(meta.rdev()), minor(meta.rdev())) {
            _ if meta.file_type().is_fifo() => Channel::Fifo { device: meta.dev(), inode: meta.ino() },
            _ if !meta.file_type().is_char_device() => return None,
            PTMX => Channel::Master(descriptors::field(&descriptor.info(), "tty-index")?.parse().ok()?),
            (PTS, index) => Channel::Slave(index),
            _ => return None,
        };
        let file = descriptor.duplicate().ok()?;
        Some(Self {
            channel,
            can_write: descriptors::flags(&descriptor.info())? & libc::O_ACCMODE != libc::O_RDONLY,
            events: events(&file),
            has_data: rustix::io::ioctl_fionread(&file).ok()? > 0,
            descriptor,
        })
    }

    fn loss(&self, all: &[Self], terms: Terms) -> Option<Obstacle> {
        let Descriptor { pid, target, .. } = &self.descriptor;
        let ends = |channel| all.iter().filter(move |end| end.channel == channel);
        let is_hung_up = self.events.contains(PollFlags::HUP);
        let object = match self.channel {
            // The queues are reached through the slave, and closing that again would hang up the master.
            Channel::Master(index) if self.has_data && !is_hung_up && ends(Channel::Slave(index)).count() == 0 => {
                let object = format!("has written to /dev/pts/{index}, which is not open yet");
                return Some(Obstacle::of(*pid, object, "try again later, or use `migrate --force`").passing());
            }
            _ if terms.has_patches() => return None,
            Channel::Master(index) if is_hung_up => format!("would miss that /dev/pts/{index} is closed"),
            Channel::Master(index) | Channel::Slave(index) if self.has_data => {
                ends(Channel::Master(index)).next().map(|_| format!("has unread data in /dev/pts/{index}"))?
            }
            Channel::Fifo { .. } if !is_hung_up && !ends(self.channel).any(|end| end.can_write) => {
                return Some(Obstacle::of(*pid, format!("would see a hangup on the FIFO {target}"), NEEDS_PATCHES));
            }
            Channel::Fifo { .. } if self.has_data && (self.events.contains(PollFlags::ERR) || self.has_twin(all)) => {
                format!("has unread data in the FIFO {target}")
            }
            _ => return None,
        };
        Some(Obstacle::of(*pid, object, NEEDS_PATCHES).passing())
    }

    /// Whether a FIFO on another file system has the same inode number, by which an unpatched CRIU knows FIFOs.
    fn has_twin(&self, all: &[Self]) -> bool {
        let inode = |end: &Self| if let Channel::Fifo { inode, .. } = end.channel { Some(inode) } else { None };
        all.iter().any(|end| end.channel != self.channel && inode(end) == inode(self))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    use super::*;

    /// The number of losses in a Python script's process, with an unpatched CRIU and with ours.
    pub fn counts(script: &str, losses: fn(&Tree, Terms) -> Vec<Obstacle>) -> [usize; 2] {
        let directory = tempfile::tempdir().unwrap();
        let imports = "from socket import *; from os import *; from os.path import abspath";
        let mut python = Command::new("python3");
        python.args(["-uc", &format!("{imports}; chmod('.', 0o777); {script}; print(); read(0, 1)")]);
        let mut child = python.current_dir(&directory).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        BufReader::new(child.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
        let tree = Tree::of(child.id()).unwrap();
        let found = [Terms::UNPATCHED, Terms::NEWEST].map(|terms| losses(&tree, terms).len());
        child.wait().unwrap();
        found
    }

    #[test]
    fn only_fifos_and_terminals_that_would_be_damaged_are_named() {
        let fifo = "mkfifo('f'); r = open('f', O_NONBLOCK)";
        for (script, wanted) in [
            (fifo, [1, 0]),
            (&format!("{fifo}; write(open('f', O_WRONLY), b'x')"), [0, 0]),
            (&format!("{fifo}; close(open('f', O_WRONLY))"), [0, 0]),
            (&format!("{fifo}; write(open('f', O_WRONLY), b'x'); close(r)"), [1, 0]),
            ("openpty()", [0, 0]),
            ("write(openpty()[1], b'x')", [1, 0]),
            ("close(openpty()[1])", [1, 0]),
            ("m = open('/dev/ptmx', O_RDWR); write(m, b'xy'); read(m, 1)", [1, 1]),
        ] {
            assert_eq!(counts(script, losses), wanted, "{script}");
        }
    }
}
