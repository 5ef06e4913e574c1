//! Provisions volumes, notes where their data moves, and deletes the data of deleted claims. Each step is idempotent, and each
//! node runs them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::Kind;
use godwit_daemon_core::keeper::{Outcome, Retry, notifications};
use godwit_kube::claims::ClaimVolume;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::locate::CopyUser;
use crate::kubernetes::{ANSWER, Controller, Failure, PACE, repeat_after};

/// The time between two rounds while nothing changes.
const IDLE: Duration = Duration::from_secs(120);

/// The pause after a round that has failed.
const RETRY: Retry = Retry::up_to(Duration::from_secs(15));

/// A deleted claim's data counts as gone after it has been missing for this long. A site finishes an interrupted removal within
/// about a minute.
const GONE: Duration = Duration::from_secs(180);

/// The time since which each released volume's data has been missing.
type MissingSince = BTreeMap<String, Instant>;

impl Controller {
    /// Starts the keeper of claims, and watches for its events. Never returns.
    pub(in crate::kubernetes) async fn keep_claims(self: &Arc<Self>) {
        let changed = Arc::new(Notify::new());
        let keeper = self.context.keepers.define("kubernetes-claims", "provision and delete the claims' volumes");
        let keeper = keeper.woken_by(notifications(&changed)).paced(PACE).retrying(RETRY);
        keeper.spawn((Arc::clone(self), MissingSince::new()), |(this, missing)| Box::pin(this.check_claims(missing)));
        tokio::join!(self.cluster.watch_claims(&changed), self.watch_copies(&changed));
    }

    async fn check_claims(&self, missing: &mut MissingSince) -> Outcome {
        let (provisioned, kept) = tokio::join!(self.cluster.provision(), self.keep_volumes(missing));
        repeat_after(IDLE, kept.and(provisioned.map_err(Failure::from)))
    }

    /// Notifies whenever a copy gets or loses a container, or moves with one.
    async fn watch_copies(&self, changed: &Notify) {
        let (mut ledger, mut last) = (self.context.ledger.clone(), BTreeMap::new());
        while ledger.changed().await.is_ok() {
            let state = ledger.borrow_and_update().clone();
            let used = self.copies_in_use(&state);
            if used != last {
                last = used;
                changed.notify_one();
            }
            sleep(PACE).await;
        }
    }

    async fn keep_volumes(&self, missing: &mut MissingSince) -> Result<(), Failure> {
        let (mut volumes, mut done) = (self.cluster.claim_volumes().await?, Ok(()));
        missing.retain(|name, _| volumes.iter().any(|volume| volume.name() == name));
        let state = self.context.ledger.borrow().clone();
        let used = self.copies_in_use(&state);
        for volume in &mut volumes {
            done = self.follow_copy(volume, &used, state.height().0).await.and(done);
        }
        volumes.retain(ClaimVolume::is_to_delete);
        for volume in &mut volumes {
            if let Err(cause) = self.reclaim(volume, missing).await {
                drop(self.cluster.report_undeleted(volume, &cause.to_string()).await);
                done = Err(cause);
            }
        }
        done
    }

    /// Records the site of the container that has a volume, unless this site's ledger is older than the record.
    async fn follow_copy(
        &self,
        volume: &mut ClaimVolume,
        used: &BTreeMap<String, CopyUser>,
        height: u64,
    ) -> Result<(), Failure> {
        let mut record = volume.record();
        // If a node that was taken for lost deploys the Pod after all, the ledger decides whose copy lives on.
        let rival = || used.iter().find(|(copy, user)| user.is_pod && volume.has_copy(copy));
        let found = record.copy.as_ref().and_then(|copy| used.get_key_value(copy)).or_else(rival);
        let Some((copy, user)) = found.filter(|_| height > record.height) else { return Ok(()) };
        (record.copy, record.site) = (Some(copy.clone()), user.site.to_string());
        if record != volume.record() {
            record.height = height;
            self.cluster.set_volume_record(volume, &record).await?;
        }
        Ok(())
    }

    /// Deletes all copies of a released volume, and then its object.
    async fn reclaim(&self, volume: &mut ClaimVolume, missing: &mut MissingSince) -> Result<(), Failure> {
        self.check_unused(volume)?;
        let mut present = None;
        if let Some(copy) = volume.record().copy {
            match self.locate(volume).await {
                Ok(site) => present = Some((site, copy)),
                Err(problem) if problem.kind != Kind::NotFound => return Err(problem.into()),
                Err(_) if missing.entry(volume.name().to_owned()).or_insert_with(Instant::now).elapsed() > GONE => {}
                Err(_) => return Ok(()),
            }
        }
        let all = self.site.volumes.list(None).within(ANSWER).await?;
        // An administrator may have chosen to retain it meanwhile.
        self.cluster.refresh_volume(volume).await?;
        if !volume.is_to_delete() {
            return Ok(());
        }
        if let Some((site, copy)) = present {
            self.delete_copy(site, &copy).await?;
        }
        for former in all.volumes {
            if volume.has_copy(&former.name) {
                drop(self.delete_copy(former.site, &former.name).await);
            }
        }
        Ok(self.cluster.delete_volume(volume).await?)
    }
}
