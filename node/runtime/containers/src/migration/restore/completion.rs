//! Gives a restored container its missing pages while CRIU holds it.

use std::time::Duration;

use godwit_checkpoint::pages;

use super::{PendingRestore, SOON};
use crate::ErrorKind;

/// How far a held container's pages must have come.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Completion {
    /// In its processes.
    InPlace,
    /// At this site, whose page service places them once it runs.
    Here,
}

impl PendingRestore {
    /// Gives the restored container, which is held, all that it lacks: from then on it depends on nobody.
    ///
    /// # Errors
    /// [`ErrorKind::Pages`]: why pages are missing still, or that the source has fallen silent.
    pub fn complete(&self) -> Result<(), ErrorKind> {
        self.complete_to(Completion::InPlace)
    }

    /// The bytes of pages that have come from the source since the restore, and those that must still come.
    pub fn progress(&self) -> Option<(u64, u64)> {
        let service = self.service();
        let (progress, left) = (service.as_ref()?.progress(), service.as_ref()?.remote_pages()?);
        Some(((progress.by_fault + progress.by_push) * pages::page_size(), left * pages::page_size()))
    }

    pub(crate) fn complete_to(&self, completion: Completion) -> Result<(), ErrorKind> {
        loop {
            let mut service = self.service();
            let Some(running) = service.as_ref() else {
                return Err(ErrorKind::Pages("the page service is not running".into(), None));
            };
            running.tasks_are_held();
            if completion == Completion::InPlace {
                running.place_all();
            }
            if running.progress().whole || completion == Completion::Here && running.remote_pages() == Some(0) {
                return Ok(());
            }
            if running.ended() {
                return service.take().map_or(Ok(()), |ended| ended.wait().map(drop).map_err(ErrorKind::from));
            }
            match running.event(Duration::ZERO) {
                // Its source takes it back.
                Some(pages::Event::SourceSilent) => {
                    return Err(ErrorKind::Pages("the source does not respond".into(), None));
                }
                Some(pages::Event::ConnectionLost(error)) => tracing::debug!(%error, "pages.reconnect"),
                Some(pages::Event::SourceBack) | None => {}
            }
            drop(service);
            std::thread::sleep(SOON);
        }
    }
}
