//! Charges an image to the account for which it came to the site, and removes it once that account needs the space.
//!
//! An image that the site had before is free. One that only others use passes to their accounts.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use godwit_api::error::ApiProblem;
use godwit_api::view::ImageView;
use godwit_containers::containers::DiskOps;
use godwit_containers::traits::{ImageOps, LifecycleOps, ProtectionOps};
use godwit_containers::{Error, NamedImage};
use godwit_os::disk::free_space;
use godwit_protocol::ImageId;
use tokio::sync::OwnedMutexGuard;
use tracing::{info, warn};

use super::account::ChargedImage;
use super::measure::POLL;
use super::{Account, DiskKeeper, GuestDisk, over_limit};
use crate::problem::{engine, stopping};

/// An arriving image is on the disk up to three times: as it came, unpacked, and packed again.
const COPIES: u64 = 3;

/// An engine may complete a pull that was ended. The image is looked for so many times, at this interval.
const AFTERMATH: (u32, Duration) = (120, Duration::from_secs(5));

impl GuestDisk {
    /// Pulls an image unless the site has it. A caller that disconnects does not cancel the charge.
    pub async fn pull(&self, reference: String) -> Result<ImageId, ApiProblem> {
        self.obtain(reference, false).await
    }

    /// As [`Self::pull`], without the host's logins.
    pub async fn pull_anonymously(&self, reference: String) -> Result<ImageId, ApiProblem> {
        self.obtain(reference, true).await
    }

    async fn obtain(&self, reference: String, is_anonymous: bool) -> Result<ImageId, ApiProblem> {
        if let Some(image) = self.keeper.parts.runtime.image_named(reference.clone()).await.map_err(engine)? {
            let checked = self
                .keeper
                .shared()
                .books
                .accounts
                .get_mut(&Account::unused_pulls())
                .and_then(|pulls| pulls.images.remove(&image));
            if let Some(checked) = checked {
                self.keeper.balance(&self.account, |balance| {
                    balance.images.entry(image).or_insert(checked);
                });
                self.keep_if_it_fits(image).await?;
            }
            return Ok(image);
        }
        // Checks take no turns: one tenant's slow registry would delay those of all others.
        let turn = if self.account == Account::unused_pulls() { None } else { Some(self.turn().await) };
        let this = self.clone();
        let pull = async move {
            let _turn = turn;
            this.pull_absent(reference, is_anonymous).await
        };
        tokio::spawn(pull).await.map_err(|_| stopping())?
    }

    async fn pull_absent(&self, reference: String, is_anonymous: bool) -> Result<ImageId, ApiProblem> {
        self.admit(0).await?;
        let runtime = &self.keeper.parts.runtime;
        let present: Vec<_> = runtime.images().await.map_err(engine)?.iter().map(|known| known.image).collect();
        let name = reference.clone();
        let pull = if is_anonymous { runtime.obtain_anonymously(name) } else { runtime.obtain_image(name) };
        tokio::select! {
            pulled = pull => self.charge_pull(pulled.map_err(engine)?, &present).await,
            Err(refusal) = self.watch_arrival() => {
                tokio::spawn(self.clone().charge_late_pull(reference, present));
                Err(refusal)
            }
        }
    }

    async fn charge_pull(&self, image: ImageId, present: &[ImageId]) -> Result<ImageId, ApiProblem> {
        if !present.contains(&image) {
            let names = names_of(&self.keeper.parts.runtime.named_images().await.unwrap_or_default(), image);
            self.charge(image, |charged| charged.pulled_as = names).await;
            self.keep_if_it_fits(image).await?;
        }
        Ok(image)
    }

    async fn charge_late_pull(self, reference: String, present: Vec<ImageId>) {
        for _ in 0..AFTERMATH.0 {
            tokio::time::sleep(AFTERMATH.1).await;
            if let Ok(Some(image)) = self.keeper.parts.runtime.image_named(reference.clone()).await {
                return drop(self.charge_pull(image, &present).await);
            }
        }
    }

    /// Runs the transfer of an image from another site, within the account's limit if there is one.
    pub async fn receive<E: From<ApiProblem>>(
        guest: Option<&Self>,
        image: ImageId,
        transfer: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let Some(this) = guest else { return transfer.await };
        this.admit(0).await?;
        if this.keeper.parts.runtime.image_present(image).await.map_err(engine)? {
            return transfer.await;
        }
        let _turn = this.turn().await;
        // The charge comes first, because the engine may complete a load that was cancelled.
        this.charge(image, |_| ()).await;
        tokio::select! {
            received = transfer => received?,
            Err(refusal) = this.watch_arrival() => return Err(refusal.into()),
        }
        Ok(this.keep_if_it_fits(image).await?)
    }

    /// Runs an upload, which is told the account's room in bytes.
    pub async fn upload<F>(guest: Option<Self>, upload: impl FnOnce(u64) -> F) -> Result<ImageView, ApiProblem>
    where
        F: Future<Output = Result<ImageView, ApiProblem>>,
    {
        let Some(this) = guest else { return upload(u64::MAX).await };
        let _turn = this.turn().await;
        this.measure().await;
        this.keeper.remove_unused_images(&this.account, None).await;
        this.check(0)?;
        let loaded = upload(this.keeper.limit.saturating_sub(this.used().bytes)).await?;
        this.charge(loaded.image, |charged| charged.uploaded_as.extend(loaded.names.clone())).await;
        Ok(loaded)
    }

    async fn turn(&self) -> OwnedMutexGuard<()> {
        let turn = Arc::clone(self.keeper.shared().image_turns.entry(self.account.clone()).or_default());
        turn.lock_owned().await
    }

    async fn charge(&self, image: ImageId, note: impl FnOnce(&mut ChargedImage)) {
        self.keeper.balance(&self.account, |balance| note(balance.images.entry(image).or_default()));
        self.keeper.size_new_images(&self.account).await;
        self.keeper.save().await;
    }

    async fn keep_if_it_fits(&self, image: ImageId) -> Result<(), ApiProblem> {
        self.measure().await;
        if self.check(0).is_err() {
            self.keeper.remove_unused_images(&self.account, Some(image)).await;
        }
        // A check may be for the operator's own deployment, which has no limit.
        let Some(refusal) = self.check(0).err().filter(|_| self.account != Account::unused_pulls()) else {
            return Ok(());
        };
        self.keeper.shed_images(&self.account, None, Some(image)).await;
        Err(ApiProblem { error: format!("with the image, {refusal}"), ..refusal })
    }

    /// Fails once the disks have lost more space than an image within the limit takes. No engine tells a size in advance.
    async fn watch_arrival(&self) -> Result<Infallible, ApiProblem> {
        let mut disks = self.keeper.parts.runtime.storage().await.map_err(engine)?;
        disks.push(self.keeper.data_dir.clone());
        let free = || disks.iter().map(|disk| free_space(disk).map_or(0, |free| free.bytes)).collect::<Vec<_>>();
        let (before, limit) = (free(), self.keeper.limit);
        while before.iter().zip(free()).all(|(before, now)| before.saturating_sub(now) <= limit.saturating_mul(COPIES))
        {
            self.keeper.check_reserve()?;
            tokio::time::sleep(POLL).await;
        }
        Err(over_limit(format!("the image is larger than the {} MiB that {} may use", limit >> 20, self.account)))
    }
}

impl DiskKeeper {
    /// Pulls an image to check a deployment, whose tenant the command does not name.
    pub async fn pull_for_check(self: &Arc<Self>, reference: String) -> Result<ImageId, ApiProblem> {
        match self.guest(Account::unused_pulls()) {
            Some(guest) => guest.pull(reference).await,
            None => self.parts.runtime.obtain_image(reference).await.map_err(engine),
        }
    }

    pub(super) async fn size_new_images(&self, account: &Account) {
        for (image, charged) in self.balance(account, |balance| balance.images.clone()) {
            if charged.bytes == 0
                && let Ok(bytes) = self.parts.runtime.image_disk_size(image).await
            {
                self.balance(account, |balance| {
                    balance.images.get_mut(&image).map(|charged| charged.bytes = bytes.max(1))
                });
            }
        }
    }

    /// Takes the images that an account neither runs nor has uploaded off it, and removes those that nobody else needs.
    pub(super) async fn remove_unused_images(&self, account: &Account, spared: Option<ImageId>) {
        self.shed_images(account, spared, None).await;
    }

    /// As [`Self::remove_unused_images`]. The image that was `refused` goes although the operation that brought it needs it.
    async fn shed_images(&self, account: &Account, spared: Option<ImageId>, refused: Option<ImageId>) {
        let images = self.balance(account, |balance| balance.images.clone());
        let runtime = &self.parts.runtime;
        if images.is_empty() {
            return;
        }
        // An image that a collection is removing would count as one in use, and stay in the account.
        let _turn = self.collector.turn.lock().await;
        let (Ok(survey), Ok(containers)) = (self.survey().await, runtime.container_files().await) else { return };
        for (image, charged) in
            images.into_iter().filter(|(image, charged)| Some(*image) != spared && charged.bytes > 0)
        {
            let users = containers.iter().filter(|files| files.image == image);
            let users: Vec<_> = users.map(|files| self.account_of(&files.container)).collect();
            let surveyed = survey.images.iter().find(|one| one.id == image);
            let names = surveyed.map(|one| one.names.clone()).unwrap_or_default();
            if users.contains(&Some(account.clone())) || names.iter().any(|name| charged.uploaded_as.contains(name)) {
                continue;
            }
            if users.is_empty() && names.iter().all(|name| charged.pulled_as.contains(name)) {
                let removed = match surveyed.filter(|_| Some(image) != refused) {
                    Some(needed) if !needed.needs.is_empty() => continue,
                    Some(unneeded) => self.remove_surveyed(unneeded, "guest").await,
                    None => self.delete_image(image, names).await.map_err(engine),
                };
                if let Err(error) = removed {
                    warn!(%account, %error, "cannot remove an unused image");
                    continue;
                }
            }
            self.balance(account, |balance| balance.images.remove(&image));
            for user in users.iter().flatten().filter(|_| !users.contains(&None)) {
                self.balance(user, |balance| {
                    balance.images.entry(image).or_insert_with(|| charged.clone());
                });
            }
        }
    }

    async fn delete_image(&self, image: ImageId, names: Vec<String>) -> Result<(), Error> {
        for name in names.into_iter().map(Some).chain([None]) {
            self.parts.runtime.remove_image(image, name).await?;
        }
        self.parts.runtime.image_book.images().remove(&image);
        info!(%image, "removed a guest's unused image");
        Ok(())
    }
}

pub(super) fn names_of(named: &[NamedImage], image: ImageId) -> Vec<String> {
    named.iter().filter(|one| one.image == image).flat_map(|one| one.names.clone()).collect()
}
