//! The kernel's counts of each gate's syncs, in a map that is pinned in a BPF file system with its programs.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::bpf::{self, Map, MapKey};
use crate::{Key, in_new_network, programs};

// The kinds of the map's entries.
/// For a network namespace's cookie, its gate.
pub const NAMESPACE: u8 = 0;
/// For a gate, its count, and the count up to which its packets pass.
pub const SYNCS: u8 = 1;
pub const COVERED: u8 = 2;
/// For a container, the cookie of its last namespace.
const LAST_NAMESPACE: u8 = 3;

/// In place of a gate: the syncs that count for all.
pub const UNKNOWN_CALLER: u64 = 0;

/// Bits that outweigh any count: of a gate that is open, and of one whose container has a file system without counts.
const OPEN: u64 = 1 << 63;
const UNCOUNTED: u64 = 1 << 62;

/// Four entries for each of 4,096 containers.
const ENTRIES: u32 = 1 << 14;

const MAP: &str = "map";
const BPF_FS: i64 = 0xcafe_4a11;
const TMPFS: i64 = 0x0102_1994;

/// Alternative names of one tracepoint.
type Tracepoint = &'static [&'static str];

/// A direct write may be durable without a sync. `iomap_iter` also counts calls that write nothing, which only costs time.
const DIRECT: Tracepoint = &["iomap_dio_rw_begin", "iomap_iter"];

/// The tracepoints of each file system, by its magic number. A removal or a rename may complete a commit after a slow sync, so
/// the sync's end counts too where it has one.
const FILE_SYSTEMS: [(i64, &[Tracepoint]); 4] = [
    (0xef53, &[&["ext4_sync_file_enter"], &["ext4_sync_file_exit"], &["ext4_sync_fs"], DIRECT]),
    (0x5846_5342, &[&["xfs_file_fsync"], &["xfs_dir_fsync"], &["xfs_fs_sync_fs"], DIRECT]),
    (
        0x9123_683e,
        &[
            &["btrfs_sync_file_enter", "btrfs_sync_file"],
            &["btrfs_sync_file_exit", "btrfs_sync_file"],
            &["btrfs_sync_fs"],
            DIRECT,
        ],
    ),
    (0xf2f5_2010, &[&["f2fs_sync_file_enter"], &["f2fs_sync_file_exit"], &["f2fs_sync_fs"], DIRECT]),
];

/// The counts of one site.
#[derive(Debug)]
pub struct Counts {
    directory: PathBuf,
    map: Map,
    /// The file systems that this process has proved.
    proven: Mutex<BTreeSet<i64>>,
}

/// A gate's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    /// The syncs so far; none if they cannot be counted.
    pub count: Option<u64>,
    /// The count up to which packets pass.
    pub covered: u64,
    /// Whether they pass whatever the count is.
    pub is_open: bool,
}

impl Reading {
    /// The count, if no sync waits to be covered.
    #[must_use]
    pub fn covered_count(&self) -> Option<u64> {
        self.count.filter(|count| *count <= self.covered)
    }
}

fn key(kind: u8, number: u64) -> MapKey {
    [kind.into(), number]
}

impl Counts {
    /// Opens the counts in a directory, which becomes a mount point if it is none.
    ///
    /// # Errors
    /// Here and in all other methods: those of the kernel.
    pub fn create(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        if rustix::fs::statfs(directory)?.f_type != BPF_FS {
            mount(Some("bpf"), directory, Some("bpf"), MsFlags::empty(), Some("mode=0700"))?;
        }
        if !directory.join(MAP).exists() {
            let map = Map::create(ENTRIES)?;
            map.set(key(SYNCS, UNKNOWN_CALLER), 0)?;
            bpf::pin(&map.0, &directory.join(MAP))?;
        }
        Self::open(directory)
    }

    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        Ok(Self { directory: directory.to_owned(), map: Map::pinned(&directory.join(MAP))?, proven: Mutex::default() })
    }

    /// Ends the counting in a directory. No gate may be left.
    pub fn clear(directory: &Path) {
        // Both fail if it is absent.
        let _ = umount2(directory, MntFlags::MNT_DETACH);
        let _ = fs::remove_dir(directory);
    }

    /// The mount point.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Has the syncs in a directory's file system counted, and proves that once with a scratch file.
    pub fn watch(&self, directory: &Path) -> io::Result<()> {
        let (system, mut proven) =
            (rustix::fs::statfs(directory)?.f_type, self.proven.lock().unwrap_or_else(PoisonError::into_inner));
        if system == TMPFS || proven.contains(&system) {
            return Ok(());
        }
        let known = FILE_SYSTEMS.iter().find(|(magic, _)| *magic == system);
        let (_, tracepoints) = known.ok_or_else(|| io::Error::other("its file system has no known tracepoints"))?;
        let mut program = None;
        tracepoints.iter().try_for_each(|names| self.attach(names, &mut program))?;
        in_new_network(|| self.prove(directory))?;
        proven.insert(system);
        Ok(())
    }

    fn attach(&self, names: Tracepoint, program: &mut Option<OwnedFd>) -> io::Result<()> {
        let pin = self.directory.join(names[0]);
        if pin.exists() {
            return Ok(());
        }
        let program = match program {
            Some(program) => program,
            none => none.insert(programs::counter(&self.map)?),
        };
        let link = names.iter().find_map(|name| bpf::attach(program, name).transpose());
        bpf::pin(&link.ok_or_else(|| io::Error::other(format!("the kernel lacks the tracepoint {}", names[0])))??, &pin)
    }

    /// Syncs and writes directly, in a network namespace that has no gate yet.
    fn prove(&self, directory: &Path) -> io::Result<()> {
        const BLOCK: usize = 64 << 10;
        const SCRATCH: Key = Key::SCRATCH;
        let file = File::options().write(true).custom_flags(libc::O_TMPFILE | libc::O_DIRECT).open(directory)?;
        let buffer = vec![1; 2 * BLOCK];
        let block = &buffer[buffer.as_ptr().align_offset(BLOCK)..][..BLOCK];
        self.add_gate(SCRATCH).and_then(|()| self.add_namespace(SCRATCH, SCRATCH))?;
        let is_counted = |call: &dyn Fn() -> io::Result<()>| {
            let before = self.map.get(key(SYNCS, SCRATCH.0))?;
            call().and_then(|()| self.map.get(key(SYNCS, SCRATCH.0))).map(|after| after > before)
        };
        let holds = is_counted(&|| file.sync_data())? && is_counted(&|| file.write_all_at(block, 0))?;
        if holds { Ok(()) } else { Err(io::Error::other("the kernel does not report its syncs")) }
    }

    /// Adds a gate whose container may have synced already. A no-op if it exists.
    pub fn add_gate(&self, gate: Key) -> io::Result<()> {
        self.map.set_if_absent(key(COVERED, gate.0), 0)?;
        self.map.set_if_absent(key(SYNCS, gate.0), 1)
    }

    /// Has a gate queue every packet, unless it is open.
    pub fn give_up(&self, gate: Key) -> io::Result<()> {
        self.map.set(key(SYNCS, gate.0), UNCOUNTED)
    }

    pub(crate) fn remove(&self, member: Key) -> io::Result<()> {
        for found @ [kind, _] in self.map.keys()? {
            if kind == u64::from(NAMESPACE) && self.map.get(found)? == Some(member.0) {
                self.map.remove(found)?;
            }
        }
        let _ = fs::remove_file(self.filter_path(member));
        [SYNCS, COVERED, LAST_NAMESPACE].into_iter().try_for_each(|kind| self.map.remove(key(kind, member.0)))
    }

    /// None if there is no such gate.
    pub fn read(&self, gate: Key) -> io::Result<Option<Reading>> {
        let [own, others] = [gate.0, UNKNOWN_CALLER].map(|number| self.map.get(key(SYNCS, number)));
        let (Some(own), Some(others), Some(covered)) = (own?, others?, self.map.get(key(COVERED, gate.0))?) else {
            return Ok(None);
        };
        let count = Some(own + others).filter(|count| *count < UNCOUNTED);
        Ok(Some(Reading { count, covered: covered & !OPEN, is_open: covered & OPEN != 0 }))
    }

    /// Lets packets pass until the count exceeds `covered`, or whatever it is while the gate is open.
    pub fn cover(&self, gate: Key, covered: u64, is_open: bool) -> io::Result<()> {
        self.map.set(key(COVERED, gate.0), covered | if is_open { OPEN } else { 0 })
    }

    /// Whether this thread's network namespace counts for a gate.
    pub(crate) fn has_namespace(&self, gate: Key) -> io::Result<bool> {
        Ok(self.map.get(key(NAMESPACE, cookie()?))? == Some(gate.0))
    }

    /// Has this thread's network namespace count for a gate, in place of the member's last one.
    pub(crate) fn add_namespace(&self, gate: Key, member: Key) -> io::Result<()> {
        let (cookie, last) = (cookie()?, key(LAST_NAMESPACE, member.0));
        if let Some(ended) = self.map.get(last)?.filter(|last| *last != cookie) {
            self.map.remove(key(NAMESPACE, ended))?;
        }
        self.map.set(last, cookie).and_then(|()| self.map.set(key(NAMESPACE, cookie), gate.0))
    }

    /// The pin of a gate's program for iptables.
    pub(crate) fn filter(&self, gate: Key) -> io::Result<PathBuf> {
        let path = self.filter_path(gate);
        bpf::pin(&programs::filter(&self.map, gate)?, &path).map(|()| path)
    }

    fn filter_path(&self, gate: Key) -> PathBuf {
        self.directory.join(format!("filter-{:x}", gate.0))
    }
}

/// The number of this thread's network namespace. The kernel never uses it again.
#[allow(unsafe_code)] // rustix and nix lack the option
fn cookie() -> io::Result<u64> {
    const SO_NETNS_COOKIE: i32 = 71;
    let (socket, mut cookie, mut length) = (UnixDatagram::unbound()?, 0_u64, 8);
    let to = (&raw mut cookie).cast();
    // SAFETY: the socket is open, and the buffer has that length.
    match unsafe { libc::getsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, SO_NETNS_COOKIE, to, &raw mut length) } {
        0 => Ok(cookie),
        _ => Err(io::Error::last_os_error()),
    }
}
