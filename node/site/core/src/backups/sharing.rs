//! Keeps the [`BackupBook`] on disk, and passes its changes on to the other sites that command for the operator.
//!
//! These sites form a ring by their ids. Each tells its next few reachable ones what it has not told them yet, so a site that
//! joins or returns hears from its predecessors, and a mesh without stores sends nothing. A site that has missed a store's removal
//! still tells of that store, and hears of the removal in answer.
//!
//! Invariant: sender and addressee each check the other's mandate in their own ledger.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::{BackupBook, BackupRecord, Operation, Target};
use godwit_config::storage::json;
use godwit_config::storage::layout::BACKUP_BOOK;
use godwit_config::storage::rebuild::create_aside;
use godwit_options::clock::now;
use godwit_os::file::WriteOptions;
use godwit_protocol::record::trust::KeyReplacement;
use godwit_protocol::{ContainerId, Millis, OperatorId, SiteId};
use serde::{Deserialize, Serialize};
use tracing::{debug, warn};

use super::download::PIN;
use super::restic::Restic;
use super::{Backups, blocking};
use crate::context::SiteContext;
use crate::keeper::{Backoffs, Next, Outcome, Retry, changes};
use crate::problem::unsaved;

/// The sites that each site tells.
const FANOUT: usize = 3;

const TICK: Duration = Duration::from_secs(1);

/// The pause before a site that did not take a message gets the next. Its successor takes its place meanwhile.
const RETRY: Retry = Retry::up_to(Duration::from_secs(10));

/// The interval at which a site is told everything again, in case it has lost its file.
const REPEAT: Duration = Duration::from_secs(600);

/// The time for which the record of an unknown container stays: this site's ledger may lag.
const UNKNOWN_KEPT: Millis = Millis(3_600_000);

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    operator: Option<OperatorId>,
    book: BackupBook,
}

pub(super) struct BookFile {
    path: PathBuf,
    operator: Option<OperatorId>,
}

impl BookFile {
    /// Reads the book. One that is damaged is set aside, and so is one of a former operator, whose secrets must not spread.
    pub fn open(context: &SiteContext) -> (Self, BackupBook) {
        let (path, own) = (context.config.data_dir.join(BACKUP_BOOK), context.own_operator());
        let is_ours = |stored: &Stored| {
            stored
                .operator
                .zip(own)
                .is_none_or(|(its, own)| KeyReplacement::follow(&context.operator.replaced, its) == own)
        };
        let stored = json::read(&path).ok().map(Option::unwrap_or_default).filter(is_ours).unwrap_or_else(|| {
            let moved = aside_path(&context.config.data_dir).and_then(|to| std::fs::rename(&path, &to).map(|()| to));
            warn!(?moved, "the list of backup stores is damaged or another operator's, and is set aside");
            Stored::default()
        });
        (Self { path, operator: own.or(stored.operator) }, stored.book)
    }
}

/// Creates a directory of set-aside data, and returns the path for a book in it. Only a user removes such an item.
fn aside_path(data: &Path) -> std::io::Result<PathBuf> {
    create_aside(data, now()).map(|aside| aside.join(BACKUP_BOOK))
}

impl Backups {
    /// Changes the book, and writes it. The change holds in memory even if the disk is full, which a failed backup must report.
    pub(super) async fn change(&self, edit: impl FnOnce(&mut BackupBook)) -> Result<(), ApiProblem> {
        let (file, state) = (self.file.lock().await, self.context.ledger.borrow().clone());
        let mut book = self.book.lock().clone();
        edit(&mut book);
        let is_removed = |name: &String| book.stores.get(name).is_none_or(|(_, store)| store.is_none());
        if let Some(name) =
            self.context.retention.needed_store().filter(|it| is_removed(it) && self.store(Some(it)).is_ok())
        {
            // Any site of the operator can remove the store, and no other file may have its password.
            let link = |to: PathBuf| std::fs::hard_link(&file.path, &to).map(|()| to);
            let kept =
                aside_path(&self.context.config.data_dir).and_then(link).map_err(|error| ApiProblem::failed(&error))?;
            warn!(store = name, kept = %kept.display(), "the store with the first blocks is removed: its password is set aside");
        }
        book.records.retain(|id, record| state.container(id).is_some() || now().since(record.changed) < UNKNOWN_KEPT);
        book.checks.retain(|name, _| book.stores.get(name).is_some_and(|(_, store)| store.is_some()));
        book.pins.retain(|_, at| now().0.abs_diff(at.0) < PIN.0.saturating_mul(2));
        if std::mem::replace(&mut *self.book.lock(), book.clone()) == book {
            return Ok(());
        }
        self.changed.send_replace(());
        let (path, stored) = (file.path.clone(), Stored { operator: file.operator, book });
        let write = move || {
            godwit_os::file::write(&path, serde_json::to_vec(&stored)?, WriteOptions::DURABLE.mode(0o600).concurrent())
        };
        blocking(move || write().map_err(unsaved)).await
    }

    /// Changes a container's record. An edit that changes nothing is neither written nor passed on.
    pub(super) async fn note(&self, container: ContainerId, edit: impl FnOnce(&mut BackupRecord)) {
        let changed = self.change(|book| {
            let before = book.records.get(&container).cloned().unwrap_or_default();
            let mut after = before.clone();
            edit(&mut after);
            if after != before {
                let record = book.change_record(container, now());
                *record = BackupRecord { changed: record.changed, ..after };
            }
        });
        if let Err(error) = changed.await {
            warn!(%container, %error, "cannot store the state of a container's backups");
        }
    }

    /// Whether a site is this one, or both command for the same operator.
    pub fn shares_with(&self, site: &SiteId) -> bool {
        let state = self.context.ledger.borrow();
        let commands = |site: &SiteId| {
            let mandate = state.declaration(site).and_then(|declared| declared.mandate.as_ref());
            state.is_eligible(site)
                && mandate.is_some_and(|it| {
                    it.body.commands && Some(it.author) == self.context.own_operator() && !state.is_void(it)
                })
        };
        *site == self.context.me
            || !self.context.keepers.is_rebuilding() && commands(site) && commands(&self.context.me)
    }

    pub fn check_shares_with(&self, site: &SiteId) -> Result<(), ApiProblem> {
        if self.shares_with(site) {
            return Ok(());
        }
        if self.context.keepers.is_rebuilding() {
            return Err(crate::problem::unaware());
        }
        let [its, own] = [site, &self.context.me].map(|site| self.context.name_of(site));
        Err(ApiProblem::new(
            Kind::Conflict,
            format!("{its} and {own} share no stores: both must command for the same operator"),
        )
        .remedy("use a site that does, and keep the container at such sites with `godwit update --sites`"))
    }

    /// The other sites that get the book, in the order of the ring.
    pub(super) fn peers(&self) -> Vec<SiteId> {
        let mut sites: Vec<_> = self.context.ledger.borrow().members().map(|member| member.site).collect();
        sites.retain(|site| *site != self.context.me && self.shares_with(site));
        sites.sort_by_key(|site| (*site < self.context.me, *site));
        sites
    }

    /// Takes a part of another site's book, and then opens the store `probe`.
    pub async fn hear(&self, sender: SiteId, news: BackupBook, probe: Option<String>) -> Result<(), ApiProblem> {
        self.check_shares_with(&sender)?;
        self.change(|book| book.merge(&news)).await?;
        let removals = self.book.lock().removals_of(&news);
        if let Some(removals) = removals {
            Box::pin(self.tell(sender, removals, None)).await?;
        }
        match probe {
            Some(name) => Restic::new(self, &self.store(Some(&name))?)?.probe().await,
            None => Ok(()),
        }
    }

    pub(super) async fn tell(&self, site: SiteId, news: BackupBook, probe: Option<String>) -> Result<(), ApiProblem> {
        self.check_shares_with(&site)?;
        self.remote.ask(Target::Site(site), &Caller::local(), Operation::ShareBackups(news, probe)).await
    }

    pub(super) fn keep_shared(self: Arc<Self>) {
        let keeper = self.context.keepers.define("backup-stores", "share the backup stores");
        let keeper = keeper.woken_by(changes(&self.changed.subscribe())).woken_by(changes(&self.context.ledger));
        let keeper = keeper.woken_by(changes(&self.context.connections.subscribe())).paced(TICK);
        keeper.spawn((self, BTreeMap::new(), Backoffs::default()), |(this, told, failed)| {
            Box::pin(this.share(told, failed))
        });
    }

    /// `told` has what each successor has been told, and since when.
    async fn share(
        &self,
        told: &mut BTreeMap<SiteId, (Instant, BackupBook)>,
        failed: &mut Backoffs<SiteId>,
    ) -> Outcome {
        if self.book.lock().stores.is_empty() {
            return Ok(Next::Idle);
        }
        let mut next = self.peers();
        next.retain(|site| self.context.net.is_reachable(site));
        failed.retain(|site| next.contains(site));
        let has_paused = next.extract_if(.., |site| failed.is_paused(site, Instant::now())).count() > 0;
        next.truncate(FANOUT);
        told.retain(|site, (since, _)| next.contains(site) && since.elapsed() < REPEAT);
        let mut messages = Vec::new();
        for site in next {
            let (_, known) = told.entry(site).or_insert_with(|| (Instant::now(), BackupBook::default()));
            let Some(news) = self.book.lock().news_for(known) else { continue };
            known.merge(&news);
            let telling = self.tell(site, news, None);
            messages.push(async move { (site, telling.await) });
        }
        let has_work = has_paused || !messages.is_empty();
        for (site, answer) in join_all(messages).await {
            if let Err(error) = answer {
                debug!(to = %site.short(), %error, "cannot share the backup stores");
                failed.fail(site, RETRY, Instant::now());
                told.remove(&site);
            } else {
                failed.reset(&site);
            }
        }
        Ok(Next::poll_if(has_work || !self.stores().is_empty(), TICK))
    }
}
