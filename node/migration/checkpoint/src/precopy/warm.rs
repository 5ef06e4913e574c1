//! Keeps memory pages of a process tree that runs elsewhere, so that a later pre-copy need not send them.
//!
//! The pages have no addresses and no stored hashes. The receiver hashes them right before it offers them to the source,
//! so a stale or damaged page matches nothing and is sent again.

use std::time::{Duration, Instant};

use super::arena::Arena;
use super::dedup::warm_page;
use super::{Error, shared_memory};
use crate::dirty::ranges::bytes as bytes_of;
use crate::dirty::{Phase, Tree, read_pages};
use crate::pages::{bytes, page_bytes, page_size, zero_page};
use crate::saved::SavedMemory;

/// The most pages in one read of a task's memory.
const READ_PAGES: u64 = 64;

/// Pages for [`Receiver::start_warm`](super::Receiver::start_warm), in this process's memory.
pub struct WarmPages(pub(super) Arena);

impl std::fmt::Debug for WarmPages {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WarmPages").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}

impl WarmPages {
    /// Copies the private and shared anonymous memory of the stopped tree of `root`, without touching its processes. Stops
    /// early at `most` bytes or at the deadline.
    ///
    /// # Errors
    /// [`Error::Track`] if the tree is gone or cannot be read.
    pub fn capture(root: i32, most: u64, deadline: Instant) -> Result<Self, Error> {
        let round = Tree::new(root, Duration::ZERO).round(Phase::Stopped)?;
        let shared = shared_memory::look(round.processes.keys().copied());
        let private = round.processes.into_iter().flat_map(|(pid, its)| its.written.into_iter().map(move |r| (pid, r)));
        let (mut arena, mut count, mut buffer) = (Arena::new(most), 0, vec![0; bytes(READ_PAGES)]);
        for (pid, range) in private.chain(shared) {
            for start in range.clone().step_by(bytes(READ_PAGES)) {
                if arena.held() + page_size() > most || Instant::now() >= deadline {
                    return Ok(Self(arena));
                }
                let wanted = start..range.end.min(start + READ_PAGES * page_size());
                let read = read_pages(pid, std::slice::from_ref(&wanted), &mut buffer)?;
                let content = &buffer[..bytes(bytes_of(&read) / page_size())];
                for page in content.chunks_exact(page_bytes()).filter(|page| *page != zero_page()) {
                    arena.put(warm_page(count), page);
                    count += 1;
                }
            }
        }
        Ok(Self(arena))
    }

    /// Copies the pages of a standby's checkpoint. Stops early at `most` bytes or at the deadline.
    #[must_use]
    pub fn of_saved(memory: &SavedMemory, most: u64, deadline: Instant) -> Self {
        let mut arena = Arena::new(most);
        for (count, page) in (0..).zip(memory.contents().filter(|page| page != zero_page())) {
            if arena.held() + page_size() > most || Instant::now() >= deadline {
                break;
            }
            arena.put(warm_page(count), &page);
        }
        Self(arena)
    }

    /// The resident size of the pages in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.0.resident()
    }
}

#[cfg(test)]
mod tests {
    use super::super::dedup::WARM_PID;
    use super::super::receiver::apply;
    use super::super::wire::{Encoder, Reader, WarmList, greet, target_greeted};
    use super::*;
    use crate::pages::{Store, WireError};

    const PID: i32 = 7;

    fn page(value: u8) -> Vec<u8> {
        vec![value; page_bytes()]
    }

    fn arena(pages: &[Vec<u8>]) -> Arena {
        let mut arena = Arena::new(u64::MAX);
        pages.iter().enumerate().for_each(|(index, page)| arena.put(warm_page(index), page));
        arena
    }

    /// Pre-copies `memory` to a target with these warm pages, and checks the result. Returns how many pages were sent.
    fn transfer(mut arena: Arena, memory: &[Vec<u8>]) -> (usize, Arena) {
        let (list, mut greeting) = (WarmList::of(&arena.index_as_warm(1 << 30)), Vec::new());
        list.greet(&mut greeting).unwrap();
        let (mut encoder, mut reader, mut frame) = (Encoder::new().unwrap(), Reader::new(), Vec::new());
        reader.offered(&list);
        encoder.reuse(target_greeted(&mut greeting.as_slice()).unwrap().index());
        encoder.pages(PID, page_size(), &memory.concat());
        encoder.settled();
        encoder.finish(&mut frame, false).unwrap();
        reader.read(&mut frame.as_slice()).unwrap();
        reader.entries.iter().for_each(|entry| apply(entry, reader.body(), &mut arena));
        arena.release_warm(1 << 30);

        assert_eq!(reader.transcript(), encoder.transcript());
        assert!(arena.ranges(WARM_PID).is_empty());
        let mut received = vec![0; memory.len() * page_bytes()];
        arena.read(PID, page_size(), &mut received).unwrap();
        assert!(received == memory.concat());
        (frame.len() / page_bytes(), arena)
    }

    #[test]
    fn only_pages_that_the_target_lacks_are_sent_wherever_the_others_were() {
        let memory = [page(3), page(1), page(9), page(1), page(0)];
        assert_eq!(transfer(arena(&[]), &memory).0, 3);
        let (sent, received) = transfer(arena(&[page(1), page(2), page(2), page(3)]), &memory);
        assert_eq!(sent, 1);
        assert_eq!(received.held() / page_size(), 3, "unused warm pages are freed");
        assert_eq!(transfer(received, &memory).0, 0, "received pages serve the next attempt");
    }

    #[test]
    fn a_damaged_warm_page_is_sent_again() {
        let memory = [page(1), page(2)];
        let mut damaged = memory.clone();
        damaged[1][100] ^= 1;
        assert_eq!(transfer(arena(&damaged), &memory).0, 1);
    }

    #[test]
    fn the_transcript_covers_the_list_of_hashes() {
        let mut reader = Reader::new();
        reader.offered(&WarmList::of(&[blake3::hash(b"page")]));
        assert_ne!(reader.transcript(), Reader::new().transcript());
    }

    #[test]
    fn a_target_without_warm_pages_greets_as_the_first_release() {
        let (mut ours, mut released) = (Vec::new(), Vec::new());
        WarmList::of(&[]).greet(&mut ours).unwrap();
        greet(&mut released).unwrap();
        assert_eq!(ours, released);
    }

    #[test]
    fn an_oversized_or_truncated_list_is_refused() {
        let claims =
            |count: u32| target_greeted(&mut &[&b"gwcopy\0\0\x02"[..], &count.to_le_bytes()].concat()[..]).map(drop);
        assert!(matches!(claims(u32::MAX), Err(WireError::Broken(_))));
        assert!(matches!(claims(1), Err(WireError::Lost(_))));
    }
}
