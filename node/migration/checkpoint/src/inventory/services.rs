//! Carries the identity of the service directories that `s6-svscan`, `runsvdir` and daemontools' `svscan` supervise.
//!
//! These scanners know a service by the device and inode of its directory, and a move changes both. At its next scan the scanner would
//! start a second supervisor for each service. So the source finds each record in the scanner's memory, and the target writes the new
//! numbers there. A record is the inode of a supervisor's working directory, followed by that supervisor's pid.
//!
//! From version 2.12 on, s6 finds its records through a search tree that is ordered by those numbers. The target orders it anew.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;

use procfs::process::Process;
use serde::{Deserialize, Serialize};

use super::process_memory::{Identity, read, replace, scan, words, writable, write};
use super::program_of;
use crate::criu::{Tree, inner_pid};

const S6: &str = "s6-svscan";

/// Each scanner, with the program that it starts for a service.
const SCANNERS: [(&str, &str); 3] = [(S6, "s6-supervise"), ("runsvdir", "runsv"), ("svscan", "supervise")];

/// The bytes after a record's inode in which the pids of its supervisors lie.
const PIDS_WITHIN: usize = 40;

/// The place of the pid among the 32-bit numbers after the inode, in the records of s6 before version 2.12.
const PID_BEFORE_THE_TREE: usize = 8;

/// The size of an `avlnode` of skalibs: a record's number, the numbers of two child nodes, and a balance.
const NODE: u32 = 16;

/// The records in one scanner's memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Services {
    records: Vec<Record>,
    /// The addresses of the nodes of s6's search tree, in the tree's order.
    nodes: Vec<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The pid in the container of the process whose working directory it names.
    supervisor: u32,
    identity: Identity,
    /// The address of the inode. The device precedes it, except in BusyBox, which keeps none.
    inode_at: u64,
    has_device: bool,
    /// The number by which s6's search tree names it.
    number: Option<u32>,
}

/// Why a scanner's records cannot be carried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unknown {
    /// A supervisor has no record or a record has no supervisor, as while one starts or exits.
    Supervisor,
    /// The scanner orders its records in a way that is not known here.
    Layout,
}

impl Services {
    /// Whether a program is a scanner whose records can be carried.
    pub fn is_scanner(program: &str) -> bool {
        SCANNERS.iter().any(|(scanner, _)| *scanner == program)
    }

    /// Finds the records of a process; none if it is no scanner, or supervises nothing.
    pub fn of(tree: &Tree, pid: u32) -> Result<Option<Self>, Unknown> {
        let program = program_of(pid).map(|(program, _)| program).unwrap_or_default();
        let Some((scanner, supervisor)) = SCANNERS.into_iter().find(|(scanner, _)| *scanner == program) else {
            return Ok(None);
        };
        let mut supervised = BTreeMap::new();
        for child in tree.pids().filter(|child| is_child(*child, pid)) {
            match program_of(child).map(|(program, _)| program) {
                Some(program) if program == supervisor => {
                    supervised.extend(inner_pid(child).ok().zip(directory_of(child).ok()));
                }
                Some(program) if program == scanner => return Err(Unknown::Supervisor),
                _ => {}
            }
        }
        let memory = writable(pid, |_| true);
        let mut this = Self { records: find_records(pid, &memory, &supervised)?, nodes: Vec::new() };
        if this.records.is_empty() {
            return Ok(None);
        }
        if scanner == S6 {
            this.find_tree(pid, &memory)?;
        }
        Ok(Some(this))
    }

    /// Finds s6's two `avltreen`, and notes the nodes of the one by device and inode. The other is by pid, and its nodes lie lower
    /// on the stack.
    fn find_tree(&mut self, pid: u32, memory: &[Range<u64>]) -> Result<(), Unknown> {
        let mut trees = Vec::new();
        scan(pid, memory, 1 << 32..1 << 56, |address, [sizes, _]| {
            let tree = (halves(sizes)[0] == NODE).then(|| SearchTree::at(pid, address.checked_sub(16)?)).flatten();
            trees.extend(tree.filter(|tree| self.records.iter().any(|record| tree.number_of(record).is_some())));
        });
        trees.sort_by_key(|tree| tree.nodes);
        let [_, tree] = &trees[..] else {
            let is_earlier =
                |record: &Record| pids_after(pid, record.inode_at)[PID_BEFORE_THE_TREE] == record.supervisor;
            return if trees.is_empty() && self.records.iter().all(is_earlier) { Ok(()) } else { Err(Unknown::Layout) };
        };
        self.records.iter_mut().for_each(|record| record.number = tree.number_of(record));
        self.records.retain(|record| record.number.is_some());
        self.records.sort_by_key(|record| record.identity);
        let (nodes, numbers): (Vec<_>, Vec<_>) =
            tree.in_order(pid, self.records.len()).ok_or(Unknown::Supervisor)?.into_iter().unzip();
        self.nodes = nodes;
        let is_sorted = numbers.into_iter().eq(self.records.iter().filter_map(|record| record.number));
        if is_sorted { Ok(()) } else { Err(Unknown::Layout) }
    }

    /// The memory that [`Self::repair`] writes.
    pub fn places(&self) -> impl Iterator<Item = Range<u64>> {
        let records = self.records.iter().map(|record| record.start()..record.inode_at.saturating_add(8));
        records.chain(self.nodes.iter().map(|node| *node..node.saturating_add(4)))
    }

    /// Writes the devices and inodes of the restored directories into the restored scanner `pid`. Idempotent.
    pub fn repair(&self, tree: &Tree, pid: u32) -> io::Result<()> {
        let pids: BTreeMap<u32, u32> = tree.pids().filter_map(|pid| Some((inner_pid(pid).ok()?, pid))).collect();
        let mut order = Vec::new();
        for record in &self.records {
            let supervisor = pids.get(&record.supervisor).ok_or_else(|| io::Error::other("a supervisor is gone"))?;
            let new = directory_of(*supervisor)?;
            match record.has_device {
                true => replace(pid, record.start(), record.identity, new)?,
                false => replace(pid, record.start(), [record.identity[1]], [new[1]])?,
            }
            order.extend(record.number.map(|number| (new, number)));
        }
        order.sort_unstable();
        self.nodes.iter().zip(order).try_for_each(|(node, (_, number))| write(pid, *node, &number.to_ne_bytes()))
    }
}

impl Record {
    fn start(&self) -> u64 {
        self.inode_at.saturating_sub(if self.has_device { 8 } else { 0 })
    }
}

/// Finds the record of each supervisor. Older scanners keep the pid of a logger's supervisor in the record of its service.
fn find_records(pid: u32, memory: &[Range<u64>], supervised: &BTreeMap<u32, Identity>) -> Result<Vec<Record>, Unknown> {
    let by_inode: BTreeMap<u64, (u32, Identity)> = supervised.iter().map(|(pid, its)| (its[1], (*pid, *its))).collect();
    let (mut records, mut unnamed) = (Vec::new(), supervised.clone());
    let Some(((lowest, _), (highest, _))) = by_inode.first_key_value().zip(by_inode.last_key_value()) else {
        return Ok(records);
    };
    scan(pid, memory, *lowest..highest.saturating_add(1), |inode_at, [inode, _]| {
        let Some(&(supervisor, identity)) = by_inode.get(&inode) else { return };
        let (has_device, pids) = (words(pid, inode_at.saturating_sub(8)) == Some(identity), pids_after(pid, inode_at));
        if pids[0] == supervisor || has_device && pids.contains(&supervisor) {
            unnamed.retain(|its, _| !pids.contains(its));
            records.push(Record { supervisor, identity, inode_at, has_device, number: None });
        }
    });
    if unnamed.is_empty() { Ok(records) } else { Err(Unknown::Supervisor) }
}

/// The 32-bit numbers that follow an inode; zeros beyond the end of its mapping.
fn pids_after(pid: u32, inode_at: u64) -> [u32; PIDS_WITHIN / 4] {
    let mut bytes = [[0; 4]; PIDS_WITHIN / 4];
    read(pid, inode_at + 8, bytes.as_flattened_mut());
    bytes.map(u32::from_ne_bytes)
}

fn is_child(pid: u32, parent: u32) -> bool {
    let stat = Process::new(pid.cast_signed()).and_then(|process| process.stat());
    stat.is_ok_and(|stat| stat.ppid == parent.cast_signed() && stat.state != 'Z')
}

fn directory_of(pid: u32) -> io::Result<Identity> {
    fs::metadata(format!("/proc/{pid}/cwd")).map(|found| [found.dev(), found.ino()])
}

/// The two 32-bit numbers of a word, in the order of their addresses.
fn halves(word: u64) -> [u32; 2] {
    let bytes = word.to_ne_bytes();
    [0, 1].map(|half| u32::from_ne_bytes(bytes.as_chunks().0[half]))
}

/// An `avltreen` of skalibs over a `genset` of records.
struct SearchTree {
    /// The address of the array of nodes, and its length, which also stands for "no node".
    nodes: u64,
    capacity: u32,
    root: u32,
    /// The address of the array of records, and the size of one.
    records: u64,
    record_size: u32,
}

impl SearchTree {
    /// A `genset` is the addresses of its storage and of its free list, the size of an element, its capacity, and its free count. An
    /// `avltreen` is such a set of nodes, its root, two functions, and their argument, which in s6 is the set of records.
    fn at(pid: u32, address: u64) -> Option<Self> {
        let [nodes, _, sizes, _, root, _, _, set] = words(pid, address)?;
        let [records, _, record_sizes] = words(pid, set)?;
        let ([_, capacity], [record_size, most]) = (halves(sizes), halves(record_sizes));
        let root = halves(root)[0];
        (capacity == most && record_size > 0).then_some(Self { nodes, capacity, root, records, record_size })
    }

    fn number_of(&self, record: &Record) -> Option<u32> {
        let (offset, size) = (record.start().checked_sub(self.records)?, u64::from(self.record_size));
        u32::try_from(offset / size).ok().filter(|number| offset % size == 0 && *number < self.capacity)
    }

    /// The address and the record's number of each node, in order; none unless the tree has `count` nodes.
    fn in_order(&self, pid: u32, count: usize) -> Option<Vec<(u64, u32)>> {
        let (mut found, mut above, mut next) = (Vec::new(), Vec::new(), self.root);
        while found.len() + above.len() <= count {
            if next < self.capacity {
                let address = self.nodes.checked_add(u64::from(next) * u64::from(NODE))?;
                let [[number, left], [right, _]] = words(pid, address)?.map(halves);
                above.push((address, number, right));
                next = left;
            } else if let Some((address, number, right)) = above.pop() {
                found.push((address, number));
                next = right;
            } else {
                return (found.len() == count).then_some(found);
            }
        }
        None
    }
}
