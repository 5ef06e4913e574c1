//! Appends the head of the log of actions to the ledger, and exports the log up to such a head.

use std::io::{BufWriter, Seek};
use std::sync::Arc;
use std::time::Duration;

use godwit_api::acting;
use godwit_api::download::Download;
use godwit_api::error::ApiProblem;
use godwit_api::users::PinnedHead;
use godwit_daemon_core::backups::blocking;
use godwit_daemon_core::keeper::{Next, Outcome, Retry, changes};
use godwit_daemon_core::problem::unsaved;
use godwit_protocol::record::user::{LogHead, UserChange};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use super::Commands;

/// The least time between two heads.
const INTERVAL: Duration = Duration::from_secs(60);

impl Commands {
    pub fn keep_log_committed(self: Arc<Self>) {
        let entries = futures::stream::unfold(self.users.clone(), |users| async move {
            users.log_has_grown().await;
            Some(((), users))
        });
        let keeper = self.context.keepers.define("action-log", "append the head of the log of actions");
        // Each run has its own pause.
        let keeper =
            keeper.woken_by(entries).woken_by(changes(&self.context.ledger)).retrying(Retry::every(Duration::ZERO));
        keeper
            .not_while(&self.context.ledger, godwit_daemon_core::gate::is_shut)
            .spawn(self, |this| Box::pin(this.commit_grown_log()));
    }

    /// Appends a head one interval after the log has grown. An export meanwhile has the next turn.
    async fn commit_grown_log(&self) -> Outcome {
        if self.users.is_log_covered() || !self.context.ledger.borrow().is_eligible(&self.context.me) {
            return Ok(Next::Idle);
        }
        sleep(INTERVAL).await;
        if let Some(mut next) = self.next_head.try_lock().ok().filter(|next| **next <= Instant::now()) {
            self.commit_head(self.log_head().await?.head, &mut next).await?;
        }
        Ok(Next::After(Duration::ZERO))
    }

    async fn log_head(&self) -> Result<PinnedHead, ApiProblem> {
        let users = self.users.clone();
        blocking(move || users.log_head()).await
    }

    async fn commit_head(&self, head: LogHead, next: &mut Instant) -> Result<(), ApiProblem> {
        if self.users.is_committed(&head) {
            return Ok(());
        }
        self.event_loop.core(|core| core.check_ledger("the log's head")).await??;
        sleep_until(*next).await;
        *next = Instant::now() + INTERVAL;
        acting::scope(None, self.event_loop.append(UserChange::LogHead(head).into())).await?;
        self.users.note_committed(&head)
    }

    /// A site that cannot append the head exports its log all the same, and the file says so.
    pub async fn export_actions(self: Arc<Self>) -> Result<Download, ApiProblem> {
        let mut next = self.next_head.lock().await;
        // The file then has the requests that end during the wait.
        if !self.users.is_log_covered() {
            sleep_until(*next).await;
        }
        let pinned = self.log_head().await?;
        let committed = self.commit_head(pinned.head, &mut next).await;
        let committed = committed.inspect_err(|problem| warn!(%problem, "exporting a log whose head the ledger lacks"));
        let height = committed.ok().map(|()| self.context.ledger.borrow().height().0);
        let (context, users) = (Arc::clone(&self.context), self.users.clone());
        blocking(move || {
            let mut file = tempfile::tempfile_in(&context.config.data_dir).map_err(unsaved)?;
            users.export_log((context.net.mesh(), &context.key), (&pinned, height), BufWriter::new(&file))?;
            file.rewind().map_err(unsaved)?;
            Ok(Download { file, charge: Box::new(()) })
        })
        .await
    }
}
