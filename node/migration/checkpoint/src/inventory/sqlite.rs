//! Carries the identity of open SQLite databases.
//!
//! SQLite keys a database's locks and shared memory by device and inode (`unixInodeInfo` in its `os_unix.c`), and a move changes
//! both. It would then refuse to write, or open the file a second time and corrupt it. So the source finds the key in the
//! process's memory, and the target writes the new numbers there.
//!
//! A place counts as the key only if it holds both numbers, and a `unixFile` points to it: a pointer followed by a descriptor of
//! that file. The live part of each stack is updated too, because it may hold a `struct stat` that is about to be compared.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};

use serde::{Deserialize, Serialize};

use super::descriptors::{self, Descriptor};
use super::process_memory::{Identity, replace, scan, words, writable};
use super::{Obstacle, threads};
use crate::criu::Tree;

const HEADER: &[u8; 16] = b"SQLite format 3\0";

/// The part of a stack to search, relative to the stack pointer: from the red zone to the frames of SQLite's file layer.
const STACK: Range<i64> = -128..8192;

/// The databases of a container, and where their keys were last seen. A search reads all memory of a process, so it is done while
/// the container runs, and only checked when it is frozen.
#[derive(Debug, Default)]
pub struct Databases {
    /// Files whose header shows that they are not SQLite databases.
    others: BTreeSet<Identity>,
    /// Each key's address, with that of one pointer to it, by process and file.
    keys: BTreeMap<(u32, Identity), BTreeMap<u64, u64>>,
}

/// A database's device and inode at the source, and the addresses at which a process stores them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Key {
    identity: Identity,
    addresses: BTreeSet<u64>,
}

/// One database that a process has open.
struct Open {
    path: String,
    numbers: Vec<i32>,
    /// Whether the file has SQLite's header and is open for writing.
    is_at_risk: bool,
}

impl Databases {
    /// Finds the keys (device and inode) of all open SQLite databases in the processes' memory.
    ///
    /// # Errors
    /// If a process may write to a database whose key is not found.
    pub fn find(&mut self, tree: &Tree) -> Result<(), Obstacle> {
        tree.processes().try_for_each(|(pid, process)| {
            self.keys_of(pid, &descriptors::open_in(pid, process).collect::<Vec<_>>()).map(drop)
        })
    }

    /// Whether no database key was found in any process.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.values().all(BTreeMap::is_empty)
    }

    /// The database keys in one process, each with a descriptor of its file.
    pub(super) fn keys_of(&mut self, pid: u32, all: &[Descriptor<'_>]) -> Result<Vec<(i32, Key)>, Obstacle> {
        let open = self.open_in(all);
        let is_known = |(identity, file): (&Identity, &Open)| {
            let is_key = |(key, pointer): (&u64, &u64)| {
                words(pid, *key) == Some(*identity) && words(pid, *pointer).is_some_and(|pair| file.is_at(pair, *key))
            };
            let keys = self.keys.get(&(pid, *identity));
            keys.is_some_and(|keys| (!keys.is_empty() || !file.is_at_risk) && keys.iter().all(is_key))
        };
        if !open.iter().all(is_known) {
            self.keys.extend(search(pid, &open).into_iter().map(|(identity, keys)| ((pid, identity), keys)));
        }
        let mut found = Vec::new();
        for (identity, file) in &open {
            let mut addresses: BTreeSet<u64> = self.keys[&(pid, *identity)].keys().copied().collect();
            if !addresses.is_empty() {
                addresses.extend(on_stacks(pid, identity));
                found.push((file.numbers[0], Key { identity: *identity, addresses }));
            } else if file.is_at_risk {
                let object = format!("writes to the SQLite database {} in an unknown way", file.path);
                return Err(Obstacle::of(pid, object, "have it close the file between writes").passing());
            }
        }
        Ok(found)
    }

    fn open_in(&mut self, all: &[Descriptor<'_>]) -> BTreeMap<Identity, Open> {
        let mut open = BTreeMap::<Identity, Open>::new();
        for descriptor in all.iter().filter(|descriptor| descriptor.target.starts_with('/')) {
            // Open with `O_PATH`: the program may swap in a device at any time, and opening a device has side effects.
            let Ok(file) = File::options().read(true).custom_flags(libc::O_PATH).open(descriptor.path()) else {
                continue;
            };
            let Some(found) = file.metadata().ok().filter(|found| found.is_file() && found.nlink() > 0) else {
                continue;
            };
            let identity = [found.dev(), found.ino()];
            // Reading a file of procfs or sysfs, which has no blocks, may consume its content.
            if self.others.contains(&identity) || (found.len() > 0 && found.blocks() == 0) {
                continue;
            }
            // Opening the file would break the lease, and SIGIO kills a holder that has no handler.
            if descriptors::has_write_lease(&descriptor.info()) {
                continue;
            }
            let flags = descriptors::flags(&descriptor.info()).unwrap_or(0);
            let is_at_risk = match (found.len() > 0).then(|| header(&file)) {
                // An empty file may be a new database if it was opened with `O_NOFOLLOW`, as SQLite does.
                None if flags & libc::O_NOFOLLOW != 0 => false,
                None | Some(Err(_)) => continue,
                Some(Ok(header)) if header == *HEADER => flags & libc::O_ACCMODE != libc::O_RDONLY,
                Some(Ok(_)) => {
                    self.others.insert(identity);
                    continue;
                }
            };
            let path = descriptor.target.clone();
            let file = open.entry(identity).or_insert(Open { path, numbers: Vec::new(), is_at_risk });
            file.numbers.push(descriptor.number);
            file.is_at_risk |= is_at_risk;
        }
        open
    }
}

impl Open {
    /// Whether two words are the fields `pInode` and `h` of a `unixFile` of this file.
    fn is_at(&self, [pointer, descriptor]: [u64; 2], key: u64) -> bool {
        pointer == key && self.numbers.iter().any(|number| u64::from(number.unsigned_abs()) == descriptor & 0xffff_ffff)
    }
}

impl Key {
    /// Writes the restored file's device and inode over the old ones in the restored process's memory.
    pub fn repair(&self, descriptor: &Descriptor<'_>) -> io::Result<()> {
        let (file, pid) = (descriptor.metadata()?, descriptor.pid);
        self.addresses.iter().try_for_each(|address| replace(pid, *address, self.identity, [file.dev(), file.ino()]))
    }

    /// The memory that [`Self::repair`] writes.
    pub fn places(&self) -> impl Iterator<Item = Range<u64>> {
        self.addresses.iter().map(|address| *address..address.saturating_add(16))
    }
}

fn header(found: &File) -> io::Result<[u8; HEADER.len()]> {
    let open =
        |flags| File::options().read(true).custom_flags(flags).open(format!("/proc/self/fd/{}", found.as_raw_fd()));
    let mut header = [0; HEADER.len()];
    open(libc::O_NONBLOCK | libc::O_NOATIME).or_else(|_| open(libc::O_NONBLOCK))?.read_exact_at(&mut header, 0)?;
    Ok(header)
}

/// Searches a process's heap for the keys of its databases.
fn search(pid: u32, open: &BTreeMap<Identity, Open>) -> BTreeMap<Identity, BTreeMap<u64, u64>> {
    let (heap, mut candidates) = (writable(pid, |map| map.inode == 0), BTreeMap::new());
    let (lowest, highest) =
        open.keys().fold((u64::MAX, 0), |(low, high), [device, _]| (low.min(*device), high.max(*device)));
    scan(pid, &heap, lowest..highest + 1, |address, pair| {
        candidates.extend(open.contains_key(&pair).then_some((address, pair)));
    });
    let mut keys: BTreeMap<_, BTreeMap<u64, u64>> = open.keys().map(|identity| (*identity, BTreeMap::new())).collect();
    if let (Some((first, _)), Some((last, _))) = (candidates.first_key_value(), candidates.last_key_value()) {
        scan(pid, &heap, *first..last + 1, |address, pair| {
            if let Some(identity) = candidates.get(&pair[0]).filter(|identity| open[*identity].is_at(pair, pair[0])) {
                // The lowest pointer is that of the oldest connection, as a rule.
                keys.entry(*identity).or_default().entry(pair[0]).or_insert(address);
            }
        });
    }
    keys
}

/// The addresses on the stacks of stopped threads that hold this device and inode.
fn on_stacks(pid: u32, identity: &Identity) -> Vec<u64> {
    let stack = |thread| {
        // The line ends with the stack pointer and the program counter.
        let line = fs::read_to_string(format!("/proc/{pid}/task/{thread}/syscall")).ok()?;
        let pointer = u64::from_str_radix(line.split_whitespace().nth_back(1)?.strip_prefix("0x")?, 16).ok()? & !7;
        Some(pointer.checked_add_signed(STACK.start)?..pointer.checked_add_signed(STACK.end)?)
    };
    let mut found = Vec::new();
    scan(pid, &threads(pid).filter_map(stack).collect::<Vec<_>>(), identity[0]..identity[0] + 1, |address, pair| {
        found.extend((pair == *identity).then_some(address));
    });
    found
}
