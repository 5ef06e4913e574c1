//! Parses `/proc/PID/maps` and classifies which mappings can be tracked.

use std::ops::Range;

use super::target::{Target, status_line};
use super::{Error, Refusal, ranges};

/// One memory mapping of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mapping {
    /// The mapping's address range, in whole pages.
    pub range: Range<u64>,
    /// The mapping's kind, which decides whether it is tracked.
    pub kind: Kind,
}

/// The kind of a mapping. Only [`Kind::Private`] is tracked; the others are left to CRIU's dump.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// Private anonymous memory: heap, stacks, arenas. Tracked.
    Private,
    /// A shared mapping, anonymous or of a file. Writes by other processes would go unnoticed.
    Shared,
    /// A private file mapping, such as the data segment of a program or library.
    File,
    /// Pages of hugetlbfs (not transparent huge pages, which are tracked).
    HugePages,
    /// Memory locked by `mlock`, which CRIU writes to its images even in a lazy dump.
    Locked,
    /// A mapping that the kernel provides: vdso, vvar or vsyscall.
    Kernel,
    /// Private memory that cannot be write-protected: the process has registered it with its own userfaultfd, or the kernel may
    /// drop it at any time (`MAP_DROPPABLE`).
    Unprotectable,
}

/// A mapping of shared anonymous memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SharedMapping {
    pub range: Range<u64>,
    /// The mapping's offset into the shared memory object, in bytes.
    pub offset: u64,
    /// The inode that identifies the shared memory object.
    pub inode: u64,
}

impl SharedMapping {
    /// Whether `name` is the path that `/proc` shows for shared anonymous memory, or for the memfd that CRIU restores it as.
    pub fn is_named(name: &[u8]) -> bool {
        [&b"/dev/zero (deleted)"[..], b"/memfd:/dev/zero (deleted)"].contains(&name)
    }
}

/// All mappings of a process, ascending. The snapshot is not atomic if the process runs.
pub(super) struct Mappings {
    pub list: Vec<Mapping>,
    /// Whether the process has pinned pages, which devices or io_uring may write without going through its page tables.
    pub pinned: bool,
}

/// Refuses a process with pinned pages or `O_DIRECT` files, because device writes bypass its page tables.
pub(super) fn check(target: &Target) -> Result<(), Error> {
    let refused = |refusal| Err(Error::Refused { pid: target.pid, refusal });
    if read(target)?.pinned {
        return refused(Refusal::Pinned);
    }
    if target.reads_directly()? { refused(Refusal::Direct) } else { Ok(()) }
}

pub(super) fn read(target: &Target) -> Result<Mappings, Error> {
    // `smaps` walks all page tables: it is read only where it says more than `maps`.
    let status = target.read_text("status")?;
    let file = if has_special(&status) { "smaps" } else { "maps" };
    let list = parse(&target.read_text(file)?);
    let list = list.ok_or(Error::Malformed { pid: target.pid, what: "malformed line in /proc/PID/maps" })?;
    if list.is_empty() {
        return Err(Error::Gone { pid: target.pid });
    }
    Ok(Mappings { list, pinned: has(&status, "VmPin:") })
}

/// Whether a process's `status` shows locked or hugetlb memory. Only `smaps` identifies such mappings, not `maps`.
pub(super) fn has_special(status: &[u8]) -> bool {
    has(status, "VmLck:") || has(status, "HugetlbPages:")
}

fn has(status: &[u8], key: &str) -> bool {
    status_line(status, key).is_some_and(|line| !line.starts_with('0'))
}

/// Parses an address range of the form `start-end`, in hexadecimal.
pub(crate) fn addresses(text: &[u8]) -> Option<Range<u64>> {
    let (start, end) = str::from_utf8(text).ok()?.split_once('-')?;
    Some(u64::from_str_radix(start, 16).ok()?..u64::from_str_radix(end, 16).ok()?)
}

/// The address range of each tracked mapping.
pub(super) fn tracked(mappings: &[Mapping]) -> impl Iterator<Item = Range<u64>> {
    mappings.iter().filter(|mapping| mapping.kind == Kind::Private).map(|mapping| mapping.range.clone())
}

/// The address ranges of the tracked mappings, with adjacent ones merged.
pub(super) fn tracked_area(mappings: &[Mapping]) -> Vec<Range<u64>> {
    let mut area = Vec::new();
    tracked(mappings).for_each(|range| ranges::push(&mut area, range));
    area
}

/// Parses `maps` or `smaps`, as bytes because file names need not be UTF-8. If the process runs, a range that changes during the
/// read may be listed twice. The first entry wins, and the next round corrects it.
fn parse(text: &[u8]) -> Option<Vec<Mapping>> {
    let mut mappings: Vec<Mapping> = Vec::new();
    let mut told = 0;
    for line in text.split(|&byte| byte == b'\n').filter(|line| !line.is_empty()) {
        if let Some(flags) = line.strip_prefix(b"VmFlags:") {
            let last = mappings.last_mut()?;
            for flag in flags.split(u8::is_ascii_whitespace) {
                match flag {
                    b"ht" => last.kind = Kind::HugePages,
                    b"lo" if last.kind == Kind::Private => last.kind = Kind::Locked,
                    _ => {}
                }
            }
        } else if line.first().is_some_and(u8::is_ascii_uppercase) {
            // Ignore the other attributes of `smaps`.
        } else {
            let mut mapping = parse_mapping(line)?;
            mapping.range.start = mapping.range.start.max(told);
            told = told.max(mapping.range.end);
            mappings.push(mapping);
        }
    }
    mappings.retain(|mapping| !mapping.range.is_empty());
    Some(mappings)
}

/// Parses a line of the form `start-end perms offset dev inode path` (proc_pid_maps(5)).
fn parse_mapping(line: &[u8]) -> Option<Mapping> {
    let mut fields = line.splitn(6, |&byte| byte == b' ');
    let range = addresses(fields.next()?)?;
    let shared = *fields.next()?.get(3)? == b's';
    let inode = fields.nth(2)?;
    let name = fields.next().unwrap_or_default().trim_ascii();
    let kind = match name {
        _ if shared => Kind::Shared,
        _ if name.starts_with(b"/anon_hugepage") => Kind::HugePages,
        _ if inode != b"0" => Kind::File,
        b"" | b"[heap]" => Kind::Private,
        _ if name.starts_with(b"[stack") || name.starts_with(b"[anon:") => Kind::Private,
        _ => Kind::Kernel,
    };
    (range.start < range.end).then_some(Mapping { range, kind })
}

/// The shared anonymous mappings in `maps`, ascending. `None` if one of their lines is malformed.
pub(super) fn shared_anonymous(maps: &[u8]) -> Option<Vec<SharedMapping>> {
    let lines = maps.split(|&byte| byte == b'\n').filter(|line| line.ends_with(b"/dev/zero (deleted)"));
    let parsed = lines.map(|line| {
        let mut fields = line.splitn(6, |&byte| byte == b' ');
        let range = addresses(fields.next()?)?;
        let shared = *fields.next()?.get(3)? == b's';
        let offset = u64::from_str_radix(str::from_utf8(fields.next()?).ok()?, 16).ok()?;
        let inode = str::from_utf8(fields.nth(1)?).ok()?.parse().ok()?;
        let named = SharedMapping::is_named(fields.next()?.trim_ascii());
        Some((shared && named).then_some(SharedMapping { range, offset, inode }))
    });
    Some(parsed.collect::<Option<Vec<_>>>()?.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_that_is_shared_without_a_file_is_told_from_files() {
        let maps = b"1000-5000 rw-s 00000000 00:01 4999                       /dev/zero (deleted)\n\
            5000-6000 r--s 00004000 00:01 4999                       /memfd:/dev/zero (deleted)\n\
            7000-8000 rw-p 00000000 00:01 4999                       /dev/zero (deleted)\n\
            8000-9000 rw-s 00000000 fe:00 7                          /my/dev/zero (deleted)\n\
            9000-a000 rw-s 00000000 00:01 8                          /SYSV00000000 (deleted)\n";
        let expected = [(0x1000..0x5000, 0), (0x5000..0x6000, 0x4000)];
        let expected = expected.map(|(range, offset)| SharedMapping { range, offset, inode: 4999 });
        assert_eq!(shared_anonymous(maps), Some(expected.to_vec()));
        assert_eq!(shared_anonymous(b"1000-x rw-s 0 00:01 4999 /dev/zero (deleted)"), None);
    }

    #[test]
    fn each_kind_of_mapping_is_told_from_the_others() {
        for (line, kind) in [
            ("7f0000000000-7f0000001000 rw-p 00000000 00:00 0 ", Kind::Private),
            ("7f0000000000-7f0000001000 ---p 00000000 00:00 0", Kind::Private),
            ("55d000000000-55d000021000 rw-p 00000000 00:00 0                          [heap]", Kind::Private),
            ("7ffc00000000-7ffc00021000 rw-p 00000000 00:00 0                          [stack]", Kind::Private),
            (
                "7f0000000000-7f0000001000 rw-p 00000000 00:00 0                          [anon:glibc: malloc]",
                Kind::Private,
            ),
            (
                "7f0000000000-7f0000001000 rw-s 00000000 00:01 1024                       /dev/zero (deleted)",
                Kind::Shared,
            ),
            ("7f0000000000-7f0000001000 rw-s 00000000 00:01 1                          [anon_shmem:x]", Kind::Shared),
            ("7f0000000000-7f0000001000 rw-p 001c0000 fe:00 1187                       /usr/lib/libc.so.6", Kind::File),
            (
                "7f0000000000-7f0000200000 rw-p 00000000 00:0f 31                         /anon_hugepage (deleted)",
                Kind::HugePages,
            ),
            ("7ffc00100000-7ffc00102000 r-xp 00000000 00:00 0                          [vdso]", Kind::Kernel),
            ("ffffffffff600000-ffffffffff601000 --xp 00000000 00:00 0                  [vsyscall]", Kind::Kernel),
        ] {
            let mappings = parse(format!("{line}\n").as_bytes()).expect(line);
            assert_eq!(mappings.len(), 1);
            assert_eq!(mappings[0].kind, kind, "{line}");
        }
    }

    #[test]
    fn locked_and_huge_mappings_are_known_by_their_flags() {
        let text = b"7f0000000000-7f0000001000 rw-p 00000000 00:00 0 \nSize: 4 kB\nVmFlags: rd wr mr mw me lo ac sd \n\
            7f0000200000-7f0000400000 rw-p 00000000 00:10 5 /mnt/huge/a\nVmFlags: rd wr ht \n\
            7f0000500000-7f0000501000 rw-p 00000000 00:00 0 \nVmFlags: rd wr\n";
        let kinds: Vec<_> = parse(text).unwrap().iter().map(|mapping| mapping.kind).collect();
        assert_eq!(kinds, [Kind::Locked, Kind::HugePages, Kind::Private]);
    }

    #[test]
    fn what_is_told_twice_is_taken_once() {
        let text = b"1000-5000 rw-p 0 00:00 0 \n2000-3000 rw-s 0 00:01 7 \n4000-7000 rw-p 0 00:00 0 \n";
        let ranges: Vec<_> = parse(text).unwrap().into_iter().map(|mapping| (mapping.range, mapping.kind)).collect();
        assert_eq!(ranges, [(0x1000..0x5000, Kind::Private), (0x5000..0x7000, Kind::Private)]);
    }

    #[test]
    fn a_file_name_of_any_bytes_is_read_and_a_malformed_line_is_not() {
        assert!(parse(b"7f0000000000-7f0000001000 rw-p 00000000 fe:00 9 /tmp/\xff\xfe\n").is_some());
        for line in [
            "7f0000000000 rw-p 0 00:00 0",
            "2000-1000 rw-p 0 00:00 0 ",
            "1000-2000 rw",
            "x-y rw-p 0 00:00 0 ",
            "VmFlags: lo",
        ] {
            assert_eq!(parse(line.as_bytes()), None, "{line}");
        }
    }
}
