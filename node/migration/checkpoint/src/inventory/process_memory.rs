//! Searches and changes the memory of another process, for the repairs of what a program remembers of its files.

use std::io::{self, IoSlice, IoSliceMut};
use std::ops::Range;

use nix::sys::uio::{RemoteIoVec, process_vm_readv, process_vm_writev};
use nix::unistd::Pid;
use procfs::process::{MMPermissions, MemoryMap, Process};

use crate::dirty::memory::Memory;

/// Bytes of process memory that a search reads at a time.
const CHUNK: u64 = 1 << 20;

/// Without `PAGEMAP_SCAN`, a mapping larger than this is assumed to be unused address space, and is not searched.
const MAPPING_MAX: u64 = 16 << 30;

/// A file's device and inode.
pub(super) type Identity = [u64; 2];

/// The pages of those private, writable mappings of a process that `counts` accepts.
pub(super) fn writable(pid: u32, counts: impl Fn(&MemoryMap) -> bool) -> Vec<Range<u64>> {
    let memory = Memory::open(pid.cast_signed()).ok();
    let maps =
        Process::new(pid.cast_signed()).and_then(|process| process.maps()).map(|maps| maps.0).unwrap_or_default();
    let own = maps.into_iter().filter(|map| map.perms.contains(MMPermissions::WRITE | MMPermissions::PRIVATE));
    let pages = |map: MemoryMap| {
        let range = map.address.0..map.address.1;
        match memory.as_ref().filter(|_| map.inode == 0).and_then(|memory| memory.resident(&range).ok()) {
            Some(resident) => resident,
            None => Vec::from_iter((range.end - range.start <= MAPPING_MAX).then_some(range)),
        }
    };
    own.filter(counts).flat_map(pages).collect()
}

/// Calls `found` with each aligned pair of words whose first is in `wanted`.
pub(super) fn scan(pid: u32, ranges: &[Range<u64>], wanted: Range<u64>, mut found: impl FnMut(u64, [u64; 2])) {
    let mut buffer = Vec::new();
    for range in ranges {
        for start in (range.start..range.end).step_by(usize::try_from(CHUNK).unwrap_or(1)) {
            // One word more, for the pair that begins with the last word.
            buffer.resize(usize::try_from((range.end - start).min(CHUNK) + 8).unwrap_or(0), 0);
            let length = read(pid, start, &mut buffer);
            let words = buffer[..length].as_chunks::<8>().0;
            for index in 1..words.len() {
                let first = u64::from_ne_bytes(words[index - 1]);
                if wanted.start <= first && first < wanted.end {
                    found(start + (index as u64 - 1) * 8, [first, u64::from_ne_bytes(words[index])]);
                }
            }
        }
    }
}

pub(super) fn words<const N: usize>(pid: u32, address: u64) -> Option<[u64; N]> {
    let mut bytes = [[0; 8]; N];
    (read(pid, address, bytes.as_flattened_mut()) == size_of_val(&bytes)).then(|| bytes.map(u64::from_ne_bytes))
}

/// Reads a process's memory at `address`, and returns the number of bytes read.
pub(crate) fn read(pid: u32, address: u64, buffer: &mut [u8]) -> usize {
    let remote = RemoteIoVec { base: usize::try_from(address).unwrap_or(0), len: buffer.len() };
    process_vm_readv(Pid::from_raw(pid.cast_signed()), &mut [IoSliceMut::new(buffer)], &[remote]).unwrap_or(0)
}

pub(super) fn write(pid: u32, address: u64, bytes: &[u8]) -> io::Result<()> {
    let remote = RemoteIoVec { base: usize::try_from(address).map_err(io::Error::other)?, len: bytes.len() };
    Ok(process_vm_writev(Pid::from_raw(pid.cast_signed()), &[IoSlice::new(bytes)], &[remote]).map(drop)?)
}

/// Replaces the former words at an address, such as a file's numbers, with new ones. Idempotent.
pub(crate) fn replace<const N: usize>(pid: u32, address: u64, former: [u64; N], new: [u64; N]) -> io::Result<()> {
    match words(pid, address) {
        Some(found) if found == new => Ok(()),
        Some(found) if found == former => write(pid, address, new.map(u64::to_ne_bytes).as_flattened()),
        _ => Err(io::Error::other("the memory does not hold the file's former inode")),
    }
}
