//! Changes of one field of an honest checkpoint, each with the rule that refuses it.

use tar::EntryType;

use super::Files;
use super::sample::member;
use crate::Rule;
use crate::archive::{Archive, Member};
use crate::checkpoint::Checkpoint;
use crate::schema::{Credentials, File, InetSocket, Mapping, Mount, Plugins, Regular, Task, Thread, UnixSocket};

/// A change that a dishonest source could make.
pub struct Forgery {
    /// The rule that refuses it.
    pub rule: Rule,
    /// What it would achieve.
    pub aim: &'static str,
    change: Change,
}

enum Change {
    Field(fn(&mut Checkpoint)),
    Bytes(fn(&mut Files)),
}

impl Forgery {
    pub(crate) fn apply(&self, mut checkpoint: Checkpoint) -> Files {
        if let Change::Field(change) = self.change {
            change(&mut checkpoint);
        }
        let mut files = checkpoint.encode().expect("memory for the images");
        if let Change::Bytes(change) = self.change {
            change(&mut files);
        }
        files
    }
}

const fn field(rule: Rule, aim: &'static str, change: fn(&mut Checkpoint)) -> Forgery {
    Forgery { rule, aim, change: Change::Field(change) }
}

const fn bytes(rule: Rule, aim: &'static str, change: fn(&mut Files)) -> Forgery {
    Forgery { rule, aim, change: Change::Bytes(change) }
}

/// At least one for each rule but [`Rule::Privileges`], which judges the container alone.
pub const FORGERIES: &[Forgery] = &[
    bytes(Rule::Images, "load firewall rules", |all| all.push(("iptables-2.img".to_owned(), b"*filter".to_vec()))),
    bytes(Rule::Images, "load an AppArmor policy", |all| all.push(("apparmor.img".to_owned(), Vec::new()))),
    bytes(Rule::Images, "give credentials in a legacy image", |all| all.push(("creds-1.img".to_owned(), Vec::new()))),
    bytes(Rule::Format, "hide a field from the checks", |all| append(all, "core-1.img", b"\xf8\x07\x01")),
    bytes(Rule::Format, "override a field by a second one", |all| append(all, "fs-1.img", b"\x08\x01")),
    field(Rule::Inventory, "frame the images differently", |it| it.inventory.version = 1),
    field(Rule::Inventory, "load a plugin", |it| {
        it.inventory.plugins = Some(Box::new(Plugins { names: vec![b"cuda".to_vec()] }))
    }),
    field(Rule::Processes, "start without an init process", |it| first(it.processes.values_mut().flatten()).ppid = 7),
    field(Rule::Processes, "name a thread without an image", |it| {
        first(it.processes.values_mut().flatten()).threads.push(999)
    }),
    field(Rule::Namespaces, "bring a network", |it| first(it.ids.values_mut()).net_ns = Some(777)),
    field(Rule::Namespaces, "bring a user namespace", |it| first(it.ids.values_mut()).user_ns = Some(777)),
    field(Rule::Namespaces, "share the host's mounts", |it| {
        first(it.ids.values_mut()).mnt_ns = first(&it.inventory.root_ids).mnt_ns
    }),
    field(Rule::Credentials, "get SYS_ADMIN", |it| credentials(it).permitted[0] |= 1 << 21),
    field(Rule::Credentials, "get an ambient SYS_ADMIN", |it| credentials(it).ambient = vec![1 << 21, 0]),
    field(Rule::Seccomp, "turn the filter off by a legacy field", |it| task(it).old_seccomp_mode = Some(0)),
    field(Rule::Seccomp, "name a filter past the end", |it| thread(it).seccomp_filter = Some(500)),
    field(Rule::Seccomp, "make a loop of filters", |it| {
        first(&mut first(it.filters.values_mut()).filters).previous = Some(0)
    }),
    field(Rule::Scheduling, "run in real time", |it| thread(it).policy = Some(1)),
    field(Rule::Scheduling, "run before the host's processes", |it| thread(it).nice = Some(-20)),
    field(Rule::Mounts, "mount debugfs", |it| mount(it, "/sys").file_system = 11),
    field(Rule::Mounts, "write to sysfs", |it| {
        (mount(it, "/sys").flags, mount(it, "/sys").superblock_flags) = (0, Some(0))
    }),
    field(Rule::Mounts, "bind by a superblock's flag", |it| mount(it, "/proc").superblock_flags = Some(0x1000)),
    field(Rule::Mounts, "bind the parent of a mount", |it| mount(it, "/proc").root = b"/../..".to_vec()),
    field(Rule::Mounts, "mount at a path of its choice", |it| mount(it, "/sys").point = b"/mnt".to_vec()),
    field(Rule::Mounts, "take another external mount", |it| mount(it, "/dev/shm").key = Some(b"godwit/dev".to_vec())),
    field(Rule::Mounts, "pass an option to the kernel", |it| {
        mount(it, "/proc").options = b"pidns=/proc/1/ns/pid".to_vec()
    }),
    field(Rule::Archives, "unpack a device", |it| archive(it, &[member(EntryType::Char, "./mem", "")])),
    field(Rule::Archives, "unpack above the tmpfs", |it| archive(it, &[member(EntryType::Regular, "./../x", "")])),
    field(Rule::Archives, "link a host's file", |it| archive(it, &[member(EntryType::Link, "./x", "/etc/shadow")])),
    field(Rule::Archives, "unpack through a link", |it| {
        archive(it, &[member(EntryType::Symlink, "./x", "/etc"), member(EntryType::Regular, "./x/y", "")]);
    }),
    field(Rule::Archives, "set a trusted attribute", |it| {
        let extended = [("SCHILY.xattr.trusted.x".to_owned(), Vec::new())].into();
        archive(it, &[Member { extended, ..member(EntryType::Regular, "./x", "") }]);
    }),
    field(Rule::Paths, "leave the root", |it| kept(it).path = b"/../../etc/shadow".to_vec()),
    field(Rule::Paths, "truncate a file", |it| kept(it).flags |= 0o1000),
    field(Rule::Paths, "read the kernel's addresses", |it| kept(it).path = b"/proc/kallsyms".to_vec()),
    field(Rule::Paths, "reach CRIU's descriptors", |it| kept(it).path = b"/proc/1/fd/1000/1/root".to_vec()),
    field(Rule::Paths, "read a device's registers", |it| kept(it).path = b"/sys/bus/pci/devices/0/config".to_vec()),
    field(Rule::Links, "open a file through a link", |it| kept(it).path = b"/dev/fd/1000".to_vec()),
    field(Rule::Links, "unlink a socket through a link", |it| unix(it).name = b"/dev/fd/1000/socket".to_vec()),
    field(Rule::Descriptors, "watch the host with fanotify", |it| first(files(it)).fanotify = Some(Vec::new())),
    field(Rule::Descriptors, "confuse two kinds of file", |it| first(files(it)).kind = 18),
    field(Rule::Descriptors, "name a file that is absent", |it| first(it.descriptors.values_mut().flatten()).id = 9999),
    field(Rule::DeletedFiles, "create a device", |it| first(it.deleted.values_mut()).ghost.mode = 0o060_600),
    field(Rule::DeletedFiles, "create a symbolic link", |it| first(it.deleted.values_mut()).ghost.mode = 0o120_777),
    field(Rule::Watches, "open a file by its handle", |it| {
        first(files(it).filter_map(|file| file.inotify.as_mut()?.watches.first_mut())).handle.path = None;
    }),
    field(Rule::Sockets, "mark packets", |it| inet(it).options.mark = Some(1)),
    field(Rule::Sockets, "force a huge buffer", |it| inet(it).options.receive_buffer = 1 << 30),
    field(Rule::Sockets, "load the module for SCTP", |it| inet(it).protocol = 132),
    field(Rule::Sockets, "connect to an outside socket", |it| unix(it).outside_flags = 1),
    field(Rule::Memory, "map the address zero", |it| mapping(it).start = 0),
    field(Rule::Memory, "take huge pages", |it| mapping(it).flags |= 0x4_0000),
    field(Rule::Memory, "set one of CRIU's own bits", |it| mapping(it).status |= 1 << 30),
    field(Rule::Memory, "punch a hole by an advice", |it| mapping(it).advice = Some(1 << 9)),
    field(Rule::Ipc, "take huge pages", |it| first(it.segments.values_mut().flatten()).hugetlb = Some(21 << 26)),
];

fn first<T>(all: impl IntoIterator<Item = T>) -> T {
    all.into_iter().next().expect("the honest checkpoint has what the forgery changes")
}

/// Appends a field to the only record of an image.
fn append(all: &mut Files, name: &str, field: &[u8]) {
    let (_, image) = first(all.iter_mut().filter(|(its, _)| its == name));
    image.extend(field);
    let length = u32::try_from(image.len() - 12).expect("a small image");
    image[8..12].copy_from_slice(&length.to_le_bytes());
}

fn task(checkpoint: &mut Checkpoint) -> &mut Task {
    first(&mut first(checkpoint.cores.values_mut()).task)
}

fn thread(checkpoint: &mut Checkpoint) -> &mut Thread {
    first(&mut first(checkpoint.cores.values_mut()).thread)
}

fn credentials(checkpoint: &mut Checkpoint) -> &mut Credentials {
    first(&mut thread(checkpoint).credentials)
}

fn mapping(checkpoint: &mut Checkpoint) -> &mut Mapping {
    first(&mut first(checkpoint.memories.values_mut()).mappings)
}

fn mount<'a>(checkpoint: &'a mut Checkpoint, point: &str) -> &'a mut Mount {
    first(checkpoint.mounts.values_mut().flatten().filter(|mount| mount.point == point.as_bytes()))
}

fn files(checkpoint: &mut Checkpoint) -> impl Iterator<Item = &mut File> {
    checkpoint.files.values_mut().flatten()
}

/// The entry of the first process's program.
fn kept(checkpoint: &mut Checkpoint) -> &mut Regular {
    let program = first(checkpoint.memories.values()).program;
    first(files(checkpoint).filter_map(|file| file.regular.as_deref_mut()).filter(|file| file.id == program))
}

fn inet(checkpoint: &mut Checkpoint) -> &mut InetSocket {
    first(files(checkpoint).filter_map(|file| file.inet.as_deref_mut()))
}

fn unix(checkpoint: &mut Checkpoint) -> &mut UnixSocket {
    first(files(checkpoint).filter_map(|file| file.unix.as_deref_mut()))
}

/// Has `/dev/shm` come from an archive with these members.
fn archive(checkpoint: &mut Checkpoint, members: &[Member]) {
    let mount = mount(checkpoint, "/dev/shm");
    (mount.key, mount.device) = (None, 9999);
    let members = [&[member(EntryType::Directory, "./", "")], members].concat();
    checkpoint.archives.insert(9999, Archive { members });
}
