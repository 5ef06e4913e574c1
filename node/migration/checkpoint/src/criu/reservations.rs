//! Hides the size of huge anonymous mappings from CRIU, whose tables take 16 bytes for each page of address space.
//!
//! MariaDB reserves 8 TiB, and runtimes for WebAssembly and Haskell reserve as much. CRIU is told that each such mapping has one
//! page. After the dump the images get its true end, and its resident pages join the other lazy ones.

use std::io;
use std::ops::Range;
use std::path::Path;

use super::protobuf::{map, number, rewrite, with_number};
use crate::dirty::mappings::addresses;

/// A process with less private anonymous address space than this is dumped as it is.
const TOTAL_MIN: u64 = 32 << 30;

/// Mappings with fewer bytes than this are not shortened.
const MAPPING_MIN: u64 = 64 << 20;

/// Fields of `mm.proto` and `vma.proto`.
const VMAS: usize = 14;
const START: usize = 1;
const END: usize = 2;
const FLAGS: usize = 6;

/// Whether a process with this private anonymous memory has mappings to shorten.
pub(super) fn is_huge(area: &[Range<u64>]) -> bool {
    area.iter().map(|range| range.end - range.start).sum::<u64>() >= TOTAL_MIN
}

/// Shortens the large unnamed mappings within `area` in the text of `smaps`. Returns the text, and their true ranges.
pub(super) fn shorten(smaps: &[u8], area: &[Range<u64>], page: u64) -> (Vec<u8>, Vec<Range<u64>>) {
    let (mut text, mut shortened) = (Vec::with_capacity(smaps.len()), Vec::new());
    let is_large = |range: &Range<u64>| {
        range.end - range.start >= MAPPING_MIN
            && area.iter().any(|all| all.start <= range.start && range.end <= all.end)
    };
    for line in smaps.split_inclusive(|byte| *byte == b'\n') {
        let space = line.iter().position(|byte| *byte == b' ').unwrap_or(0);
        let is_special = line.ends_with(b"[heap]\n") || line.ends_with(b"[stack]\n");
        match addresses(&line[..space]).filter(|range| !is_special && is_large(range)) {
            Some(range) => {
                text.extend(format!("{:x}-{:x}", range.start, range.start + page).bytes());
                text.extend(&line[space..]);
                shortened.push(range);
            }
            None => text.extend(line),
        }
    }
    (text, shortened)
}

/// Gives the shortened mappings in a task's image their true ends. CRIU maps each writable at first, and without `MAP_NORESERVE`
/// the kernel would refuse one that exceeds the machine's memory.
pub(super) fn lengthen(images: &Path, pid: u32, shortened: &[Range<u64>]) -> io::Result<()> {
    let lengthen = |vma: &[u8]| {
        let start = number(vma, START)? as u64;
        match shortened.binary_search_by_key(&start, |range| range.start) {
            Ok(index) => {
                let unreserved = with_number(vma, FLAGS, number(vma, FLAGS)? | libc::MAP_NORESERVE as usize)?;
                with_number(&unreserved, END, usize::try_from(shortened[index].end).ok()?)
            }
            Err(_) => Some(vma.to_vec()),
        }
    };
    rewrite(&images.join(format!("mm-{pid}.img")), |mm| map(mm, VMAS, lengthen))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_anonymous_mappings_are_shortened() {
        let smaps = "1000-2000 rw-p 0 00:00 0\nVmFlags: rd\n10000000-80010000000 ---p 0 00:00 0\nVmFlags: nr\n\
                     90000000000-a0000000000 r--p 0 08:01 7 /data\n";
        let area = [0x1000..0x2000, 0x1000_0000..0x800_1000_0000];
        let (text, shortened) = shorten(smaps.as_bytes(), &area, 4096);
        assert_eq!(String::from_utf8(text).unwrap(), smaps.replace("-80010000000", "-10001000"));
        assert_eq!(shortened, area[1..]);
        assert!(is_huge(&area) && !is_huge(&area[..1]));
    }
}
