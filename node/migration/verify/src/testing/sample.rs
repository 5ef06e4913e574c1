//! A small honest checkpoint with one of each thing that a forgery changes, and its container.

use std::collections::BTreeMap;
use std::path::Path;

use tar::EntryType;

use crate::archive::{Archive, Member};
use crate::checkpoint::{Checkpoint, PRESENT};
use crate::framing::{DeletedFile, Pagemap};
use crate::schema::{
    Core, Credentials, Descriptor, Directories, File, Filter, Filters, Ghost, Handle, Ids, InetSocket, Inotify,
    Inventory, Limits, Mapping, Memory, Mount, PageRun, PagemapHead, Process, Regular, Remap, ResourceLimit, Segment,
    Task, Thread, UnixSocket, Watch,
};
use crate::{Fresh, FreshMount};

/// Docker's default capabilities.
const CAPABILITIES: u32 = 0xa804_25fb;

/// The id, the parent, the mount point, the type by name and by number, and whether it is external.
const MOUNTS: [(u32, u32, &str, &str, u32, bool); 6] = [
    (1, 99, "/", "overlay", 17, false),
    (2, 1, "/proc", "proc", 1, false),
    (3, 1, "/sys", "sysfs", 2, false),
    (4, 1, "/dev", "tmpfs", 5, true),
    (5, 4, "/dev/shm", "tmpfs", 5, true),
    (6, 1, "/run", "tmpfs", 5, false),
];

/// `root` is a directory with the container's files.
pub(crate) fn fresh(root: Option<&Path>) -> Fresh {
    let mount = |(_, _, point, file_system, _, is_external): (u32, u32, &str, &str, u32, bool)| FreshMount {
        point: point.into(),
        file_system: file_system.to_owned(),
        root: b"/".to_vec(),
        flags: if point == "/sys" { 0xf } else { 0 },
        key: is_external.then(|| format!("godwit{point}")),
        files: root.map(|root| root.join(&point[1..])),
    };
    Fresh {
        capabilities: CAPABILITIES.into(),
        groups: vec![0],
        limits: vec![1 << 16; 13],
        lowest_address: 4096,
        page_size: 4096,
        mounts: MOUNTS.map(mount).into(),
        ..Fresh::default()
    }
}

pub(super) fn member(kind: EntryType, path: &str, link: &str) -> Member {
    let (path, link) = (path.into(), link.into());
    Member { kind, path, link, mode: 0o755, numbers: [0; 3], extended: BTreeMap::new(), data: Vec::new() }
}

fn one<T>(number: u64, image: T) -> BTreeMap<u64, T> {
    [(number, image)].into()
}

pub(crate) fn checkpoint() -> Checkpoint {
    let own = Ids { pid_ns: Some(1), net_ns: Some(2), mnt_ns: Some(3), ..Ids::default() };
    let mount = |(id, parent, point, _, file_system, is_external): (u32, u32, &str, &str, u32, bool)| Mount {
        id,
        parent,
        file_system,
        device: id,
        flags: (point == "/sys").into(),
        superblock_flags: Some(0),
        root: b"/".to_vec(),
        point: point.into(),
        key: is_external.then(|| format!("godwit{point}").into()),
        ..Mount::default()
    };
    let mapping = Mapping { start: 1 << 20, end: 2 << 20, flags: 0x22, status: 0x201, ..Mapping::default() };
    let run = PageRun { start: 1 << 20, old_count: 1, count: Some(1), flags: Some(PRESENT) };
    let members = [(EntryType::Directory, "./", ""), (EntryType::Regular, "./a", ""), (EntryType::Symlink, "./b", "/")];
    let ghost = Ghost { mode: 0o100_644, ..Ghost::default() };
    Checkpoint {
        inventory: Inventory {
            version: 2,
            fdinfo_per_id: Some(true),
            ns_per_id: Some(true),
            root_ids: Some(Box::new(own.clone())),
            ..Inventory::default()
        },
        processes: one(0, vec![Process { pid: 1, threads: vec![1], ..Process::default() }]),
        ids: one(1, Ids { pid_ns: Some(4), mnt_ns: Some(5), ..own }),
        cores: one(1, core()),
        filters: one(0, Filters { filters: vec![Filter { program: vec![0; 8], ..Filter::default() }] }),
        memories: one(1, Memory { program: 2, mappings: vec![mapping], ..Memory::default() }),
        pagemaps: one(1, Pagemap { head: PagemapHead { pages_id: 1 }, runs: vec![run] }),
        directories: one(1, Directories { cwd: 1, root: 1, umask: None }),
        descriptors: one(2, vec![Descriptor { id: 3, kind: 1, ..Descriptor::default() }]),
        files: one(0, files()),
        remaps: one(0, vec![Remap { file: 3, stand_in: 1, kind: Some(1) }]),
        deleted: one(1, DeletedFile { ghost, chunks: Vec::new(), whole: b"content".to_vec() }),
        mounts: one(5, MOUNTS.map(mount).into()),
        archives: one(6, Archive { members: members.map(|(kind, path, link)| member(kind, path, link)).into() }),
        segments: one(6, vec![Segment { size: 56, in_pagemaps: Some(true), ..Segment::default() }]),
        ..Checkpoint::default()
    }
}

fn core() -> Core {
    let set = vec![CAPABILITIES, 0];
    let credentials = Credentials {
        inheritable: vec![0; 2],
        permitted: set.clone(),
        effective: set.clone(),
        bounding: set,
        ..Credentials::default()
    };
    let limits = Limits { limits: vec![ResourceLimit { soft: 8, hard: 1 << 16 }; 8] };
    let thread = Thread { credentials: Some(Box::new(credentials)), seccomp_mode: Some(2), ..Thread::default() };
    Core {
        task: Some(Box::new(Task { state: 1, limits: Some(Box::new(limits)), ..Task::default() })),
        thread: Some(Box::new(thread)),
        x86: Some(Box::default()),
        ..Core::default()
    }
}

fn files() -> Vec<File> {
    let regular = |(id, path): (u32, &str)| {
        let regular = Regular { id, path: path.into(), mount: Some(1), ..Regular::default() };
        File { kind: 1, id, regular: Some(Box::new(regular)), ..File::default() }
    };
    let (address, peer_address) = (vec![0], vec![0]);
    let inet = InetSocket { id: 4, family: 2, kind: 1, protocol: 6, address, peer_address, ..InetSocket::default() };
    let unix = UnixSocket { id: 5, kind: 1, name: b"/run/b/tmp/socket\0".to_vec(), ..UnixSocket::default() };
    let handle = Handle { path: Some(b"/tmp".to_vec()), words: vec![0; 16], ..Handle::default() };
    let inotify = Inotify { id: 6, watches: vec![Watch { handle, ..Watch::default() }], ..Inotify::default() };
    let others = [
        File { kind: 4, id: 4, inet: Some(Box::new(inet)), ..File::default() },
        File { kind: 5, id: 5, unix: Some(Box::new(unix)), ..File::default() },
        File { kind: 8, id: 6, inotify: Some(Box::new(inotify)), ..File::default() },
    ];
    [(1, "/"), (2, "/bin/app"), (3, "/tmp/deleted")].map(regular).into_iter().chain(others).collect()
}
