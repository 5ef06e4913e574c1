//! Tracking by write protection: [`Method::WriteProtect`](super::Method).

use std::ops::Range;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;

use super::inject::{self, Injected};
use super::kernel::{Pages, Protector, Scan, Scanner};
use super::mappings::{self, Kind, Mapping};
use super::state::TrackingState;
use super::target::Target;
use super::{Error, Phase, Refusal, Round, ranges};

/// One process whose private memory is write-protected. Invariant: a page is protected only if it is reported in the same
/// round, so that whatever fails, a page is reported once more rather than not at all.
#[derive(Debug)]
pub(super) struct WriteProtect {
    target: Arc<Target>,
    protector: Protector,
    /// The ranges that were registered with the userfaultfd and still mapped in the last round.
    registered: Vec<Range<u64>>,
    state: TrackingState,
    pub stopped: Duration,
}

/// The result of scanning and protecting one mapping.
enum Outcome {
    Scanned(Pages),
    /// The mapping cannot be protected, or was unmapped or replaced since it was listed.
    Refused,
}

impl WriteProtect {
    pub fn attach(target: &Arc<Target>, others: &[RawFd], timeout: Duration) -> Result<Self, Error> {
        let refused = |refusal| Error::Refused { pid: target.pid, refusal };
        mappings::check(target)?;
        let Injected { uffd, stopped } = inject::userfaultfd(target, others, timeout)?;
        let protector = Protector::new(uffd).map_err(refused)?;
        Ok(Self {
            target: Arc::clone(target),
            protector,
            registered: Vec::new(),
            state: TrackingState::default(),
            stopped,
        })
    }

    pub fn descriptor(&self) -> RawFd {
        self.protector.descriptor()
    }

    pub fn round(&mut self, phase: Phase) -> Result<Round, Error> {
        let mut mappings = mappings::read(&self.target)?;
        match phase {
            Phase::Running if mappings.pinned => Err(Error::Refused { pid: self.target.pid, refusal: Refusal::Pinned }),
            Phase::Running => {
                let pages = self.rearm(&mut mappings.list)?;
                // Check for `O_DIRECT` between protecting the pages and copying them: a read whose file is
                // closed by then has completed.
                if self.target.reads_directly()? {
                    self.registered.clear();
                    return Err(Error::Refused { pid: self.target.pid, refusal: Refusal::Direct });
                }
                Ok(self.state.settle(mappings.list, pages))
            }
            Phase::Stopped => {
                let known = if mappings.pinned { &[][..] } else { &self.registered };
                let pages = look(&self.target, &mappings.list, known)?;
                Ok(self.state.settle(mappings.list, pages))
            }
        }
    }

    fn rearm(&mut self, list: &mut [Mapping]) -> Result<Pages, Error> {
        let mut scanner = Scanner::open(&self.target)?;
        let mut pages = Pages::default();
        // An error may leave pages protected but unreported. `registered` then stays empty, so the next round reports all pages.
        let before = std::mem::take(&mut self.registered);
        let mut registered = Vec::new();
        let (mut scanned, mut refused) = (0_usize, 0_usize);
        for mapping in list.iter_mut().filter(|mapping| mapping.kind == Kind::Private) {
            let known = overlaps(&before, &mapping.range);
            match self.rearm_mapping(&mut scanner, &mapping.range, known)? {
                Outcome::Scanned(found) => {
                    found.populated.into_iter().for_each(|range| ranges::push(&mut pages.populated, range));
                    found.written.into_iter().for_each(|range| ranges::push(&mut pages.written, range));
                    ranges::push(&mut registered, mapping.range.clone());
                    scanned += 1;
                }
                Outcome::Refused => {
                    mapping.kind = Kind::Unprotectable;
                    refused += 1;
                }
            }
        }
        self.registered = registered;
        // Every process has at least a stack. If no mapping can be protected, the process has called `execve`, and the
        // userfaultfd's address space lives on in another process (`vfork`).
        if scanned == 0 && refused > 0 { Err(self.lost()) } else { Ok(pages) }
    }

    /// Scans and protects one mapping, and registers it if necessary. `known` means that it overlaps a registered range: it may
    /// have grown since, which the tracking state detects, or have been replaced.
    fn rearm_mapping(&self, scanner: &mut Scanner, range: &Range<u64>, known: bool) -> Result<Outcome, Error> {
        if known && let Some(pages) = self.scan(scanner, range)? {
            return Ok(Outcome::Scanned(pages));
        }
        match self.protector.register(range) {
            Ok(()) => {}
            Err(Errno::ESRCH) => return Err(self.lost()),
            Err(Errno::EBUSY | Errno::EINVAL | Errno::ENOENT | Errno::EPERM) => return Ok(Outcome::Refused),
            Err(errno) => return Err(self.failed("UFFDIO_REGISTER of", errno)),
        }
        let Some(mut pages) = self.scan(scanner, range)? else { return Ok(Outcome::Refused) };
        if pages.written != pages.populated {
            // Some pages are already marked as protected. Before Linux 6.14, `mremap` can carry that mark to pages that are
            // writable, so clear it and protect them again.
            match self.protector.unprotect(range) {
                Ok(()) => {}
                Err(Errno::ESRCH) => return Err(self.lost()),
                Err(Errno::ENOENT) => return Ok(Outcome::Refused),
                Err(errno) => return Err(self.failed("UFFDIO_WRITEPROTECT of", errno)),
            }
            let Some(again) = self.scan(scanner, range)? else { return Ok(Outcome::Refused) };
            pages = again;
        }
        // The mapping is newly registered, so all its populated pages count as written.
        Ok(Outcome::Scanned(Pages { written: pages.populated.clone(), populated: pages.populated }))
    }

    /// Scans a range, and protects its written pages again. `None` if any part of the range is not registered.
    fn scan(&self, scanner: &mut Scanner, range: &Range<u64>) -> Result<Option<Pages>, Error> {
        let mut pages = Pages::default();
        match scanner.scan(range, Scan::Rearm, &mut pages) {
            Ok(()) => Ok(Some(pages)),
            Err(Errno::EPERM) => Ok(None),
            Err(errno) => Err(self.failed("PAGEMAP_SCAN of", errno)),
        }
    }

    fn failed(&self, operation: &'static str, errno: Errno) -> Error {
        Error::os(operation, self.target.pid, errno)
    }

    /// The error for a userfaultfd that has lost the process's address space, through exit or `execve`.
    fn lost(&self) -> Error {
        let pid = self.target.pid;
        if self.target.is_gone() { Error::Gone { pid } } else { Error::Replaced { pid } }
    }
}

/// Scans a stopped process without protecting pages. In mappings outside `known`, all populated pages count as written.
pub(super) fn look(target: &Target, list: &[Mapping], known: &[Range<u64>]) -> Result<Pages, Error> {
    let failed = |errno| Error::os("PAGEMAP_SCAN of", target.pid, errno);
    let mut scanner = Scanner::open(target)?;
    let mut pages = Pages::default();
    for range in mappings::tracked(list) {
        let mut found = Pages::default();
        let looked =
            if overlaps(known, &range) { scanner.scan(&range, Scan::Look, &mut found) } else { Err(Errno::EPERM) };
        match looked {
            Ok(()) => {}
            Err(Errno::EPERM) => {
                found = Pages::default();
                scanner.scan(&range, Scan::LookAnywhere, &mut found).map_err(failed)?;
                found.written.clone_from(&found.populated);
            }
            Err(errno) => return Err(failed(errno)),
        }
        found.populated.into_iter().for_each(|range| ranges::push(&mut pages.populated, range));
        found.written.into_iter().for_each(|range| ranges::push(&mut pages.written, range));
    }
    Ok(pages)
}

fn overlaps(list: &[Range<u64>], range: &Range<u64>) -> bool {
    let at = list.partition_point(|known| known.end <= range.start);
    list.get(at).is_some_and(|known| known.start < range.end)
}
