//! Takes a backup of one volume: from a checkpoint of its containers, or from its directory if it is kept.

use std::sync::Arc;

use godwit_api::caller::Caller;
use godwit_api::error::ApiProblem;
use godwit_api::operation::{Operation, Target, VolumeScope};
use godwit_api::view::{BackupView, CreatedBackup, VolumeView};
use godwit_containers::blocking::in_background;
use godwit_containers::tree_move::copy_whole;
use godwit_daemon_core::admission::Principal;
use godwit_daemon_core::backups::manifest::{LoneVolume, MANIFEST, Manifest, VOLUMES};
use godwit_daemon_core::backups::{LocalCopy, Progress, blocking, local};
use godwit_daemon_core::loop_core::Completion;
use godwit_daemon_core::remote::wire::Frame;
use godwit_daemon_core::volumes::not_kept;
use godwit_options::clock::now;
use godwit_protocol::operator::TenantName;
use godwit_protocol::volume::VolumeId;
use godwit_protocol::{Millis, SiteId};
use tokio::sync::mpsc;
use tracing::info;

use super::BackupCommands;
use super::caller::progress_to;
use super::restore_checks::{guard_of, guard_of_kept};

impl BackupCommands {
    /// The caller's side.
    pub async fn back_up_volume(
        self: Arc<Self>,
        tenant: Option<TenantName>,
        VolumeView { name, site, .. }: VolumeView,
        store: Option<String>,
        caller: Caller,
    ) -> Result<CreatedBackup, ApiProblem> {
        let operation = Operation::BackUpVolume(self.volumes.scope(tenant), name.clone(), store);
        self.ask_with_progress(Target::Site(site), &caller, operation, (&name, "send to the store")).await
    }

    /// The side of the volume's site. It goes on if the caller is cut off.
    pub async fn back_up_volume_here(
        self: &Arc<Self>,
        volume: (VolumeScope, String),
        store: Option<String>,
        (sender, by): (SiteId, Principal),
        out: &mpsc::Sender<Frame>,
    ) -> Result<CreatedBackup, ApiProblem> {
        self.backups.check_shares_with(&sender)?;
        let (this, progress) = (Arc::clone(self), progress_to(out));
        Completion::spawn(async move { Box::pin(this.take_volume(volume, store, &by, &progress)).await }).wait().await
    }

    async fn take_volume(
        &self,
        (of, name): (VolumeScope, String),
        store: Option<String>,
        by: &Principal,
        progress: Progress<'_>,
    ) -> Result<CreatedBackup, ApiProblem> {
        let store = self.backups.store(store.as_deref())?;
        let mut writer = self.backups.writer(&store.name).await;
        let (id, tree) = (VolumeId::new(of.scope, &name), format!("{VOLUMES}/{name}"));
        let (mut notes, mut guards) = (Vec::new(), Vec::new());
        let users = Vec::from_iter(self.context.ledger.borrow().volume_users(&id));
        let (copy, taken_ms, frozen_ms) = if let Some(&user) = users.first() {
            users.iter().try_for_each(|user| self.check_may_enter(user, by))?;
            let captured = Box::pin(self.backups.capture(user, false)).await?;
            if !captured.copy.files().join(&tree).exists() {
                return Err(not_kept(&name));
            }
            guards.extend(
                captured
                    .state
                    .group_members(&user)
                    .iter()
                    .map(|member| guard_of(&captured.state, member, &self.context.me)),
            );
            let unflushed = "the volume's container is asleep, and only its own backup has what it has yet to write";
            notes.extend(captured.sleep.map(|_| unflushed.to_owned()));
            let frozen_ms = Millis(captured.saved.frozen.as_millis().try_into().unwrap_or(u64::MAX));
            (captured.copy, captured.saved.taken, frozen_ms)
        } else {
            let _lock = self.volumes.lock(&of, &name).await?;
            let kept = self.context.volume_store().directory(&id);
            if !kept.exists() {
                return Err(not_kept(&name));
            }
            let copy = LocalCopy::new(&self.context, None)?;
            let to = copy.files().join(&tree);
            blocking(move || in_background(|| copy_whole(&kept, &to).map_err(local))).await?;
            guards.extend(guard_of_kept(&self.context.ledger.borrow(), &id, &self.context.me));
            (copy, now(), Millis(0))
        };
        let manifest =
            Manifest { volume: Some(LoneVolume { name, tenant: of.tenant, guards }), ..Manifest::new(Vec::new()) };
        let (view, directory) = (BackupView { taken_ms, ..manifest.describe(&copy.files()) }, copy.files());
        blocking(move || manifest.write(&directory).map_err(local)).await?;
        let (backup, added_bytes) =
            self.backups.send((&store, &mut writer), (copy, &[MANIFEST, &tree]), view, (None, ""), progress).await?;
        info!(volume = %id.name, store = store.name, backup = backup.backup, added_bytes, "took a backup");
        Ok(CreatedBackup { backup, added_bytes, frozen_ms, notes })
    }
}
