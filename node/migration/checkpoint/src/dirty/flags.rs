//! Caches the `VmFlags` of a process's mappings, to answer a read of `/proc/PID/smaps` without its page table walk.
//!
//! For `smaps` the kernel counts every page of every mapping: 15 ms per gigabyte. So it is read while the process runs.
//! Once the process is frozen, the cheap `maps` lists the mappings, and the cache supplies their flags.
//!
//! A mapping keeps its cached flags if it is unchanged or has grown, since the kernel merges only mappings with equal
//! flags. Locked memory shows in `status`. Limit: an `madvise` on a whole mapping between the two reads is missed,
//! which may lose hints and `MADV_DONTFORK`.

use std::ops::Range;

use super::Error;
use super::mappings::{addresses, has_special};
use super::target::Target;

/// The cached `VmFlags` of a process's mappings.
#[derive(Debug)]
pub(crate) struct Flags {
    target: Target,
    /// The cached mappings, by ascending address.
    known: Vec<CachedMapping>,
}

#[derive(Debug, PartialEq, Eq)]
struct CachedMapping {
    range: Range<u64>,
    /// The mapping's line in `maps` after the addresses: permissions, offset and file.
    what: Vec<u8>,
    flags: Vec<u8>,
}

impl Flags {
    /// Reads the flags of a running process. `None` if it has locked or hugetlb memory.
    pub fn of(pid: i32) -> Result<Option<Self>, Error> {
        let target = Target::open(pid)?;
        if !is_plain(&target)? {
            return Ok(None);
        }
        let known = parse(&target.read_text("smaps")?);
        Ok(known.map(|known| Self { target, known }))
    }

    /// Builds the current `smaps` text, without page counts, from `maps` and the cache. `None` if a mapping's flags are unknown.
    pub fn tell(&self) -> Result<Option<Vec<u8>>, Error> {
        if !is_plain(&self.target)? {
            return Ok(None);
        }
        Ok(tell(&self.known, &self.target.read_text("maps")?))
    }
}

fn is_plain(target: &Target) -> Result<bool, Error> {
    Ok(!has_special(&target.read_text("status")?))
}

fn parse(smaps: &[u8]) -> Option<Vec<CachedMapping>> {
    let mut known: Vec<CachedMapping> = Vec::new();
    for line in lines(smaps) {
        if let Some(flags) = line.strip_prefix(b"VmFlags:") {
            known.last_mut()?.flags = flags.to_vec();
        } else if !line.first()?.is_ascii_uppercase() {
            let (range, what) = mapping(line)?;
            known.push(CachedMapping { range, what: what.to_vec(), flags: Vec::new() });
        }
    }
    Some(known)
}

fn tell(known: &[CachedMapping], maps: &[u8]) -> Option<Vec<u8>> {
    let mut told = Vec::with_capacity(maps.len() * 2);
    for line in lines(maps) {
        let (range, what) = mapping(line)?;
        let from = known.partition_point(|known| known.range.start < range.start);
        let mut within = known[from..].iter().take_while(|known| known.range.end <= range.end);
        let before = within.find(|known| known.what == what && (known.range == range || is_anonymous(what)))?;
        told.extend_from_slice(line);
        told.extend_from_slice(b"\nVmFlags:");
        told.extend_from_slice(&before.flags);
        told.push(b'\n');
    }
    Some(told)
}

fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|&byte| byte == b'\n').filter(|line| !line.is_empty())
}

/// Splits a line of `maps` into its address range and the rest.
fn mapping(line: &[u8]) -> Option<(Range<u64>, &[u8])> {
    let space = line.iter().position(|&byte| byte == b' ')?;
    Some((addresses(&line[..space])?, &line[space..]))
}

/// Whether the rest of a `maps` line describes a private anonymous mapping, such as ` rw-p 00000000 00:00 0`.
fn is_anonymous(what: &[u8]) -> bool {
    let mut fields = what.split(|&byte| byte == b' ').skip(1);
    fields.next().is_some_and(|permissions| permissions.ends_with(b"p")) && fields.nth(2) == Some(b"0")
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::process::{Command, Stdio};

    use super::*;

    const BEFORE: &[u8] = b"1000-5000 r-xp 00001000 fe:00 7 /bin/a b\nSize: 16 kB\nVmFlags: rd ex mr mw me \n\
        8000-9000 rw-p 00000000 00:00 0 \nRss: 4 kB\nVmFlags: rd wr dc \n\
        a000-b000 rw-p 00000000 00:00 0 [heap]\nVmFlags: rd wr ac \n\
        c000-d000 rw-s 00000000 00:01 9 /dev/zero (deleted)\nVmFlags: rd wr sh \n";

    fn told(maps: &str) -> Option<String> {
        tell(&parse(BEFORE).expect("is as documented"), maps.as_bytes()).map(|told| String::from_utf8(told).unwrap())
    }

    #[test]
    fn what_is_as_it_was_or_has_grown_has_the_flags_that_it_had() {
        let now = "1000-5000 r-xp 00001000 fe:00 7 /bin/a b\n7000-9000 rw-p 00000000 00:00 0 \n\
            a000-c000 rw-p 00000000 00:00 0 [heap]\nc000-d000 rw-s 00000000 00:01 9 /dev/zero (deleted)\n";
        let flags = ["rd ex mr mw me", "rd wr dc", "rd wr ac", "rd wr sh"];
        let expected: String =
            now.lines().zip(flags).map(|(line, flags)| format!("{line}\nVmFlags: {flags} \n")).collect();
        assert_eq!(told(now), Some(expected));
    }

    #[test]
    fn the_kernel_is_asked_about_what_is_new_or_was_cut() {
        for new in [
            "e000-f000 rw-p 00000000 00:00 0 ",
            // Mappings that have shrunk: a change of flags may have split them.
            "1000-3000 r-xp 00001000 fe:00 7 /bin/a b",
            "a000-a800 rw-p 00000000 00:00 0 [heap]",
            // Another permission, another file, a file mapping that has grown.
            "8000-9000 r--p 00000000 00:00 0 ",
            "1000-5000 r-xp 00001000 fe:00 8 /bin/a b",
            "1000-6000 r-xp 00001000 fe:00 7 /bin/a b",
            "c000-e000 rw-s 00000000 00:01 9 /dev/zero (deleted)",
            "nonsense",
        ] {
            assert_eq!(told(new), None, "{new}");
        }
    }

    #[test]
    fn what_is_told_of_a_process_is_what_the_kernel_says() {
        let mut cat = Command::new("cat").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // Once `cat` echoes a byte, it has loaded its libraries and its mappings are stable.
        cat.stdin.as_mut().unwrap().write_all(b"?").unwrap();
        cat.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let flags = Flags::of(i32::try_from(cat.id()).unwrap()).unwrap().expect("nothing is locked");
        let told = flags.tell().unwrap().expect("nothing is new");
        assert_eq!(parse(&told), parse(&flags.target.read_text("smaps").unwrap()));
        drop(cat.stdin.take());
        assert!(cat.wait().unwrap().success());
    }
}
