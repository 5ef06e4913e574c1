//! Puts an archive's old blocks into a store, and reads them back for audits.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::BackupStore;
use godwit_space::retention::segment::{self, Segment, Segments};

use super::create::upload;
use super::download::restore;
use super::location::Location;
use super::restic::Restic;
use super::{Backups, Scratch, blocking, local};
use crate::keeper::{Next, Outcome, Retry, changes};

/// The shortest time between two looks at the ledger's size.
const PACE: Duration = Duration::from_secs(2);

/// The time after which an archive that lacks blocks looks again whether another has put them into the store.
const LOOK_AGAIN: Duration = Duration::from_secs(3600);

/// The segment that was read last.
pub(super) type Fetched = Option<(Segment, Scratch)>;

impl Backups {
    /// Starts two keepers, so that a silent store does not hold pruning up.
    pub(super) fn keep_blocks(self: Arc<Self>) {
        let (keepers, pruned) = (&self.context.keepers, tokio::sync::watch::Sender::new(None));
        let keeper = keepers.define("ledger-store", "put old blocks into the backup store").also_during_rebuild();
        let keeper = keeper.woken_by(changes(&pruned.subscribe())).retrying(Retry::up_to(LOOK_AGAIN));
        keeper.spawn((Arc::clone(&self), pruned.subscribe(), None), |(this, pruned, tried)| {
            let chosen = pruned.borrow().clone();
            Box::pin(this.store_blocks(chosen, tried))
        });
        let keeper = keepers.define("ledger-pruning", "delete old blocks").also_during_rebuild().paced(PACE);
        let keeper = keeper.woken_by(changes(&self.context.ledger)).woken_by(changes(&self.changed.subscribe()));
        keeper.spawn((Arc::clone(&self), pruned), |(this, pruned)| {
            Box::pin(async move {
                pruned.send_replace(this.prune_blocks().await?);
                Ok(Next::Idle)
            })
        });
    }

    /// Prunes the ledger, and returns the store for its blocks.
    async fn prune_blocks(&self) -> Result<Option<BackupStore>, ApiProblem> {
        let (retention, mut stores) = (Arc::clone(&self.context.retention), self.stores());
        let data = self.context.config.data_dir.clone();
        blocking(move || {
            if retention.has_duty() && stores.len() > 1 {
                // A store on the ledger's own disk is the last choice.
                stores.sort_by_cached_key(|store| shares_disk(store, &data));
            }
            let names: Vec<_> = stores.iter().map(|store| store.name.as_str()).collect();
            let chosen = retention.choose_store(&names).map_err(|error| ApiProblem::failed(&error))?;
            retention.prune().map_err(|error| ApiProblem::failed(&error))?;
            Ok(stores.iter().find(|store| chosen == Some(store.name.as_str())).cloned())
        })
        .await
    }

    /// `tried` has the last attempt. Every block is an event, which must not end the pause after a failure.
    async fn store_blocks(&self, chosen: Option<BackupStore>, tried: &mut Option<Attempt>) -> Outcome {
        let (retention, stores) = (&self.context.retention, self.stores());
        if let Some(store) = chosen.filter(|_| retention.has_duty()) {
            let data = self.context.config.data_dir.clone();
            retention.note_store_on_own_disk(blocking(move || Ok(shares_disk(&store, &data))).await?);
        }
        if stores.is_empty() || !retention.has_duty() || retention.is_whole() && !retention.wants_store() {
            *tried = None;
            return Ok(Next::Idle);
        }
        let same = tried.as_ref().filter(|last| last.stores == stores);
        let rests =
            |last: &&Attempt| last.at.elapsed() < last.pause && (last.outcome.is_err() || !retention.wants_store());
        if let Some(last) = same.filter(rests) {
            return last.outcome.clone();
        }
        let doubled = same.filter(|last| last.outcome.is_err()).map_or(PACE, |last| (last.pause * 2).min(LOOK_AGAIN));
        let outcome = Box::pin(self.upload_blocks()).await.map(|()| Next::After(LOOK_AGAIN));
        let pause = if outcome.is_ok() { LOOK_AGAIN } else { doubled };
        *tried = Some(Attempt { stores, at: Instant::now(), pause, outcome: outcome.clone() });
        outcome
    }

    async fn upload_blocks(&self) -> Result<(), ApiProblem> {
        let (retention, site) = (&self.context.retention, self.context.name_of(&self.context.me));
        while let Some(store) = self.prune_blocks().await? {
            let (restic, mut writer) = (Restic::new(self, &store)?, self.writer(&store.name).await);
            let segments = self.segments(&restic).await?;
            retention.note_stored(&store.name, &segments).map_err(local)?;
            self.prune_blocks().await?;
            if !retention.wants_store() {
                break;
            }
            writer.clean_up(&restic).await?;
            let scratch = Scratch::new(&self.context)?;
            let (source, directory) = (Arc::clone(retention), scratch.0.clone());
            if let Some(segment) = segments.find(retention.first_unread()).cloned() {
                Box::pin(restore(&restic, &segment.id, &scratch.0)).await?;
                let (name, remedy) = (store.name.clone(), format!("run `restic forget {}`", segment.id));
                let read = move || source.read_back(&name, &segment, &directory);
                blocking(move || read().map_err(|error| ApiProblem::failed(&error).remedy(remedy))).await?;
                continue;
            }
            let write = move || source.write_segment(&directory).map_err(|error| ApiProblem::failed(&error));
            let (first, last) = blocking(write).await?;
            writer.is_clean = false;
            let tags = segment::tags(&self.mesh_tag(), first, last);
            upload(&restic, (&scratch.0, &["."]), None, (&site, &tags), &|_, _| ()).await?;
            writer.is_clean = true;
        }
        Ok(())
    }

    async fn segments(&self, restic: &Restic<'_>) -> Result<Segments, ApiProblem> {
        let listed = restic.read(&["snapshots", "--json", "--tag", &segment::filter(&self.mesh_tag())]).await?;
        Segments::parse(&listed).map_err(|error| ApiProblem::failed(&error))
    }

    /// Reads between one and `most` blocks from a store.
    pub async fn stored_blocks(&self, store: &str, from: u64, most: u16) -> Result<Vec<Vec<u8>>, ApiProblem> {
        let mut fetched = self.fetched.lock().await;
        let (segment, scratch) = match fetched.take().filter(|(it, _)| (it.first..=it.last).contains(&from)) {
            Some(cached) => cached,
            None => Box::pin(self.fetch_segment(&self.store(Some(store))?, from)).await?,
        };
        let directory = scratch.0.clone();
        let read = move || segment::read(&directory, from, most.into()).map_err(|error| ApiProblem::failed(&error));
        let blocks = blocking(read).await?;
        *fetched = (from + blocks.len() as u64 <= segment.last).then_some((segment, scratch));
        Ok(blocks)
    }

    async fn fetch_segment(&self, store: &BackupStore, height: u64) -> Result<(Segment, Scratch), ApiProblem> {
        let (restic, scratch) = (Restic::new(self, store)?, Scratch::new(&self.context)?);
        let segments = self.segments(&restic).await?;
        let Some(segment) = segments.find(height) else {
            self.context.retention.note_stored(&store.name, &segments).map_err(local)?;
            return Err(ApiProblem::new(Kind::NotFound, format!("the store `{}` has lost block {height}", store.name))
                .remedy("audit at another archive, or run `restic check`"));
        };
        restore(&restic, &segment.id, &scratch.0).await?;
        Ok((segment.clone(), scratch))
    }
}

/// Whether a store is a directory on the disk of `data`. It blocks for as long as the store's mount hangs.
fn shares_disk(store: &BackupStore, data: &Path) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
    matches!(Location::of(store), Ok(Location::Directory(path)) if device(path) == device(data))
}

/// An attempt to reach the store, and the pause after it. A change of the stores ends the pause.
struct Attempt {
    stores: Vec<BackupStore>,
    at: Instant,
    pause: Duration,
    outcome: Outcome,
}
