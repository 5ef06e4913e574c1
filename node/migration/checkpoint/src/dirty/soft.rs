//! Tracking by the soft-dirty bit: [`Method::SoftDirty`](super::Method), for kernels built with `CONFIG_MEM_SOFT_DIRTY`
//! (kernel documentation, `admin-guide/mm/soft-dirty.rst`).
//!
//! The bits cannot be read and cleared atomically, so each round stops all threads, for about 10 ms per GiB.

use std::io::Write;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use nix::fcntl::OFlag;

use super::kernel::Pages;
use super::state::TrackingState;
use super::target::Target;
use super::{Error, Phase, Refusal, Round, inject, mappings, page_size, pagemap, ranges};

/// One process whose soft-dirty bits are read and cleared. Nobody else may clear them meanwhile.
#[derive(Debug)]
pub(super) struct SoftDirty {
    target: Arc<Target>,
    timeout: Duration,
    state: TrackingState,
    /// Each page's address with its page frame or swap location, as of the last round.
    places: Vec<(u64, u64)>,
}

impl SoftDirty {
    pub fn attach(target: &Arc<Target>, timeout: Duration) -> Result<Self, Error> {
        probe().map_err(|refusal| Error::Refused { pid: target.pid, refusal })?;
        mappings::check(target)?;
        Ok(Self { target: Arc::clone(target), timeout, state: TrackingState::default(), places: Vec::new() })
    }

    pub fn round(&mut self, phase: Phase) -> Result<Round, Error> {
        let target = Arc::clone(&self.target);
        let look = move |clear: bool| {
            let found = mappings::read(&target)?;
            if found.pinned {
                return Err(Error::Refused { pid: target.pid, refusal: Refusal::Pinned });
            }
            // Before Linux 6.5, an `O_DIRECT` read can fill a page after its soft-dirty bit was cleared.
            if clear && target.reads_directly()? {
                return Err(Error::Refused { pid: target.pid, refusal: Refusal::Direct });
            }
            let (pages, places) = pagemap::read(&target, mappings::tracked(&found.list))?;
            if clear {
                clear_bits(&target)?;
            }
            Ok((found.list, pages, places))
        };
        let (list, mut pages, places) = match phase {
            Phase::Running => inject::while_stopped(&self.target, self.timeout, move || look(true))?,
            Phase::Stopped => look(false)?,
        };
        // A page that `mremap` replaced, or that was discarded, may lack the soft-dirty bit, so compare page frames too.
        pages.written = ranges::union(&pages.written, &replaced(&self.places, &places));
        self.places = places;
        Ok(self.state.settle(list, pages))
    }
}

/// The pages whose frame or swap location has changed, and whose content may therefore differ.
fn replaced(before: &[(u64, u64)], now: &[(u64, u64)]) -> Vec<Range<u64>> {
    let (mut found, mut before) = (Vec::new(), before.iter().peekable());
    for &(address, place) in now {
        while before.next_if(|(earlier, _)| *earlier < address).is_some() {}
        if before.next_if(|(same, _)| *same == address).is_some_and(|(_, known)| *known != place) {
            ranges::push(&mut found, address..address + page_size());
        }
    }
    found
}

fn clear_bits(target: &Target) -> Result<(), Error> {
    let failed = |error| Error::io("write /proc/PID/clear_refs of", target.pid, error);
    let mut file = target.open_file("clear_refs", OFlag::O_WRONLY).map_err(|errno| failed(errno.into()))?;
    file.write_all(b"4").map_err(failed)
}

/// Checks that the kernel maintains soft-dirty bits: without them, a page that was just written looks clean.
pub(super) fn probe() -> Result<(), Refusal> {
    let none = |_| Refusal::NoSoftDirty;
    let page = crate::pages::page_bytes();
    let mut memory = vec![0_u8; 2 * page];
    let at = memory.as_ptr().addr().next_multiple_of(page);
    let within = at - memory.as_ptr().addr();
    // `black_box` keeps the compiler from removing the write that the probe looks for.
    std::hint::black_box(&mut memory)[within] = 1;
    let target = Target::open(i32::try_from(std::process::id()).expect("a process number")).map_err(none)?;
    let range = at as u64..at as u64 + page_size();
    let (pages, _) = pagemap::read(&target, std::iter::once(range.clone())).map_err(none)?;
    drop(memory);
    if pages == (Pages { populated: vec![range.clone()], written: vec![range] }) {
        Ok(())
    } else {
        Err(Refusal::NoSoftDirty)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_that_lies_elsewhere_is_another() {
        let before = [(0x1000, 5), (0x2000, 6), (0x4000, 8)];
        let now = [(0x1000, 9), (0x2000, 6), (0x3000, 7)];
        assert_eq!(replaced(&before, &now), [0x1000..0x2000], "what is new has the bit");
    }
}
