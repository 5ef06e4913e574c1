//! Starts an arriving container from its files when a power cut has taken its memory, and has the handoff report that loss.
//!
//! | the cut hit | what is lost |
//! | --- | --- |
//! | the target, after the [release](super::release_mark) | all memory. The source's frozen copy is older than the files here, so it must not resume |
//! | the source, during post-copy | the pages that had not arrived |

use std::path::PathBuf;

use godwit_protocol::ContainerId;

use super::Containers;
use super::postcopy::{cgroups_of, thaw};
use crate::blocking::on_thread;
use crate::engine::Container;
use crate::migration::restore::Completion;
use crate::{ErrorKind, Filled, State};

impl Containers {
    /// Waits until a restored container's files are on disk, and marks it as one that may have run.
    pub(super) async fn mark_release(&self, container: ContainerId, found: &Container) -> Result<(), ErrorKind> {
        let (start, found, mark) = (self.pending_starts.get(container), found.clone(), self.release_mark(container));
        on_thread(move || start.ok_or(ErrorKind::NotRunning)?.await_files(&found).and_then(|()| mark.set())).await
    }

    /// As [`Self::complete_postcopy`], for a container that has come by a handoff.
    pub(super) async fn complete_arrival(
        &self,
        container: ContainerId,
        dir: PathBuf,
        pages: PathBuf,
        completion: Completion,
    ) -> Result<Filled, ErrorKind> {
        let filled = match self.complete_postcopy(container, dir, pages, completion).await {
            Err(ErrorKind::PagesLost) if self.target_work_dir(container).is_source_lost() => {
                self.give_up_pages(container).await?;
                Filled::default()
            }
            filled => filled?,
        };
        if !self.release_mark(container).is_of_earlier_boot() {
            return Ok(filled);
        }
        let is_cut_short = |found: &Container| matches!(found.state, State::Ended { code } if code != 0);
        if let Some(found) = self.find(container).await?.filter(is_cut_short) {
            tracing::warn!(%container, "the container has lost its memory in its move: starting it from its files");
            self.start_fenced(container, &found).await?;
            self.mark_running(&found.spec()?).await?;
        }
        Ok(Filled { has_lost_memory: true, ..filled })
    }

    /// Waits for the end of a container that was killed for pages which no site has any more, and records the loss.
    async fn give_up_pages(&self, container: ContainerId) -> Result<(), ErrorKind> {
        if let Some(found) = self.find(container).await?.filter(|found| found.state == State::Running) {
            // With cgroups v1, a paused process does not die.
            drop(self.engine.pause(&found.id, false).await);
            thaw(&cgroups_of(&found));
            self.await_exit_code(&found).await?.ok_or(ErrorKind::PagesLost)?;
        }
        if let Some(start) = self.pending_starts.remove(container) {
            self.await_engine(container, &start).await;
        }
        if let Some(found) = self.find(container).await? {
            self.engine.settle(&found.id).await?;
        }
        self.release_mark(container).set_for_earlier_boot()?;
        self.target_work_dir(container).clear();
        Ok(())
    }
}
