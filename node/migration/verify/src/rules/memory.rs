//! The rules for mappings and page maps.

use std::collections::BTreeSet;
use std::ops::Range;

use super::descriptors::{Files, MEMFD, REGULAR};
use super::paths::check_open_flags;
use crate::checkpoint::{Checkpoint, PRESENT};
use crate::framing::Pagemap;
use crate::fresh::{Capability, Fresh, Limit};
use crate::refusal::{Refusal, Rule};
use crate::schema::{Mapping, Memory};

const RULE: Rule = Rule::Memory;

/// Bits of a mapping's status, from `criu/include/image.h`. CRIU uses the bits above `GUARD` for itself.
const VSYSCALL: u32 = 1 << 2;
const OF_FILE: u32 = 0b11 << 6;
const OF_MEMFD: u32 = 1 << 14;
const GUARD: u32 = 1 << 16;

/// `MAP_SHARED`, `_PRIVATE`, `_DROPPABLE`, `_ANONYMOUS`, `_GROWSDOWN`, `_LOCKED` and `_NORESERVE`.
const FLAGS: u32 = 0x1 | 0x2 | 0x8 | 0x20 | 0x100 | LOCKED | 0x4000;
const LOCKED: u32 = 0x2000;

/// `PROT_READ`, `_WRITE` and `_EXEC`.
const PROTECTION: u32 = 0b111;

/// A bit for each of `MADV_RANDOM`, `_SEQUENTIAL`, `_DONTFORK`, `_MERGEABLE`, `_HUGEPAGE`, `_NOHUGEPAGE`, `_DONTDUMP` and `_WIPEONFORK`.
const ADVICE: u64 = 1 << 1 | 1 << 2 | 1 << 10 | 1 << 12 | 1 << 14 | 1 << 15 | 1 << 16 | 1 << 18;

/// `PE_LAZY`, `PE_PRESENT` and `PE_FORKED`. `PE_PARENT` would have CRIU read another directory of images.
const RUN_FLAGS: u32 = 1 << 1 | PRESENT | 1 << 16;

/// The end of user space with five levels of page tables.
const HIGHEST_ADDRESS: u64 = 1 << 56;

/// The most words of the auxiliary vector, and the most rings of native AIO.
const AUXV_MAX: usize = 64;
const RINGS_MAX: usize = 1024;

pub(super) fn check(checkpoint: &mut Checkpoint, fresh: &Fresh, files: &Files) -> Result<(), Refusal> {
    for (pid, memory) in &mut checkpoint.memories {
        let mapped = check_memory(memory, fresh, files)?;
        checkpoint.pagemaps.get(pid).map_or(Ok(()), |pagemap| check_pagemap(pagemap, &mapped, fresh))?;
    }
    let all = std::slice::from_ref(&(0..HIGHEST_ADDRESS));
    checkpoint.shared_pagemaps.values().try_for_each(|pagemap| check_pagemap(pagemap, all, fresh))?;
    let mut seen = BTreeSet::new();
    let are_distinct = checkpoint.pagemaps.keys().all(|pid| checkpoint.memories.contains_key(pid))
        && checkpoint.page_files().all(|(name, _)| seen.insert(name));
    RULE.require(are_distinct, "a page map has no process, or another's pages")?;
    RULE.require(checkpoint.memfds.values().flatten().all(|inode| inode.hugetlb() == 0), "a memfd has huge pages")
}

/// Returns the mapped ranges, sorted, and joined where they touch.
fn check_memory(memory: &mut Memory, fresh: &Fresh, files: &Files) -> Result<Vec<Range<u64>>, Refusal> {
    let has_program = files.has(REGULAR, memory.program) || files.has(MEMFD, memory.program);
    RULE.require(has_program && memory.auxv.len() <= AUXV_MAX, "a process has no program, or too long a vector")?;
    let (mut mapped, mut locked) = (Vec::<Range<u64>>::new(), 0);
    for mapping in &mut memory.mappings {
        mapping.fd = -1;
        check_mapping(mapping, fresh, files)?;
        // Guard regions follow the mappings, and lie inside them.
        if mapping.status & GUARD != 0 {
            RULE.require(
                mapping.status == GUARD && holds(&mapped, &(mapping.start..mapping.end)),
                "a guard is astray",
            )?;
            continue;
        }
        match mapped.last_mut() {
            Some(last) if last.end > mapping.start => return Err(RULE.broken("mappings overlap, or are not sorted")),
            Some(last) if last.end == mapping.start => last.end = mapping.end,
            _ => mapped.push(mapping.start..mapping.end),
        }
        locked += if mapping.flags & LOCKED == 0 { 0 } else { mapping.end - mapping.start };
    }
    let may_lock = locked <= fresh.limit(Limit::LockedMemory) || fresh.has(Capability::IpcLock);
    RULE.require(may_lock, "a process locks more memory than its limit")?;
    let is_mapped = |start: u64, length: u32| holds(&mapped, &(start..start.saturating_add(length.into())));
    let has_rings =
        memory.rings.len() <= RINGS_MAX && memory.rings.iter().all(|ring| is_mapped(ring.address, ring.length));
    RULE.require(has_rings, "an AIO ring is not mapped").map(|()| mapped)
}

fn check_mapping(mapping: &Mapping, fresh: &Fresh, files: &Files) -> Result<(), Refusal> {
    let Mapping { start, end, status, .. } = *mapping;
    // CRIU does not map the vsyscall page, if it has no other status than that and `VMA_ANON_PRIVATE`.
    let is_vsyscall = status & !(1 << 9) == VSYSCALL;
    let is_in_range = start >= fresh.lowest_address && start < end && (end <= HIGHEST_ADDRESS || is_vsyscall);
    RULE.require(is_in_range && (start | end).is_multiple_of(fresh.page_size), "a mapping is outside of user space")?;
    let is_plain = status < GUARD << 1
        && mapping.flags & !FLAGS == 0
        && mapping.protection & !PROTECTION == 0
        && mapping.advice() & !ADVICE == 0;
    RULE.require(is_plain, "a mapping has huge pages, or another unusual property")?;
    let kind = if status & OF_MEMFD == 0 { REGULAR } else { MEMFD };
    RULE.require(status & OF_FILE == 0 || files.has(kind, mapping.object), "a mapping has no file")?;
    check_open_flags(mapping.open_flags(), b"a mapped file")
}

fn holds(sorted: &[Range<u64>], inner: &Range<u64>) -> bool {
    let outer = sorted.get(sorted.partition_point(|range| range.end <= inner.start));
    outer.is_some_and(|outer| outer.start <= inner.start && inner.end <= outer.end)
}

fn check_pagemap(pagemap: &Pagemap, mapped: &[Range<u64>], fresh: &Fresh) -> Result<(), Refusal> {
    let mut previous_end = 0;
    pagemap.runs.iter().try_for_each(|run| {
        RULE.require(run.flags.is_some_and(|flags| flags & !RUN_FLAGS == 0), "pages come from another checkpoint")?;
        let range = run.start..run.start.saturating_add(run.pages().saturating_mul(fresh.page_size));
        let is_sorted = std::mem::replace(&mut previous_end, range.end) <= range.start;
        let is_placed = !range.is_empty() && run.start.is_multiple_of(fresh.page_size) && holds(mapped, &range);
        RULE.require(is_sorted && is_placed, "pages are outside of the mappings, or are not sorted")
    })
}
