//! Measures the accounts, and stops the containers that take one beyond its limit.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_config::storage::layout::{ENGINE, STANDBY};
use godwit_config::storage::markers::Markers;
use godwit_containers::containers::{ContainerFiles, DiskOps, ProcessTable, kept_volumes_dir};
use godwit_containers::traits::ProtectionOps;
use godwit_os::disk::{DiskUsage, free_space, measure_tree};
use godwit_protocol::ContainerId;
use tracing::debug;

use super::account::{Balance, SLACK_SHARE, fastest_growing};
use super::{Account, DiskKeeper};
use crate::keeper::{Keepers, Next, Outcome};

/// The interval at which free space is read, which takes one system call for each disk.
pub(super) const POLL: Duration = Duration::from_millis(100);
const POLL_WITHOUT_GUESTS: Duration = Duration::from_secs(1);

/// The least time between two measurements while the disks' free space is steady.
const QUIET_INTERVAL: Duration = Duration::from_secs(10);

/// The pause after a measurement, as a multiple of its duration: while free space changes, and while it is steady.
const BUSY_PAUSE: u32 = 2;
const QUIET_PAUSE: u32 = 50;

pub(super) type Sizes = BTreeMap<ContainerId, DiskUsage>;

/// The growth of each container in bytes. A new one has grown from nothing.
pub(super) fn growth(before: &Sizes, after: &Sizes) -> BTreeMap<ContainerId, u64> {
    after.iter().map(|(id, size)| (*id, (*size - before.get(id).copied().unwrap_or_default()).charge())).collect()
}

/// The keeper's memory of the engine's disks.
#[derive(Default)]
struct Disks {
    /// The engine's directories, once it has answered.
    paths: Option<Vec<PathBuf>>,
    /// Their free space before the last measurement, and the time at which the next is due.
    last: Option<(Vec<DiskUsage>, Instant)>,
}

impl DiskKeeper {
    pub(super) fn watch_guests(self: &Arc<Self>, keepers: &Keepers) {
        if self.limit > 0 || !self.shared().books.accounts.is_empty() {
            let keeper = keepers.define("guest-disks", "measure the guests' disk use");
            keeper.spawn((Arc::clone(self), Disks::default()), |(this, disks)| Box::pin(this.check_guests(disks)));
        }
    }

    async fn check_guests(self: &Arc<Self>, Disks { paths, last }: &mut Disks) -> Outcome {
        if paths.is_none() {
            *paths = self.parts.runtime.storage().await.ok();
        }
        // A site may have no engine on purpose.
        let Some(disks) = paths.as_deref() else { return Ok(Next::After(QUIET_INTERVAL)) };
        if self.limit == 0 {
            let accounts = std::mem::take(&mut self.shared().books.accounts);
            for project in accounts.keys().map(|account| account.project(None)) {
                disks.iter().for_each(|disk| drop(project.set_limit(disk)));
            }
            self.save().await;
            return Ok(Next::Idle);
        }
        let free = || disks.iter().map(|disk| free_space(disk).unwrap_or_default()).collect::<Vec<_>>();
        let differs = |(one, other): (&DiskUsage, DiskUsage)| {
            ((*one - other) + (other - *one)).charge() > self.limit / SLACK_SHARE
        };
        if last.as_ref().is_some_and(|(before, due)| Instant::now() < *due && !before.iter().zip(free()).any(differs)) {
            let has_guests = !self.shared().books.accounts.is_empty();
            return Ok(Next::After(if has_guests { POLL } else { POLL_WITHOUT_GUESTS }));
        }
        let before = free();
        let cost = self.measure_guests(None).await;
        *last = Some((before, Instant::now() + QUIET_INTERVAL.max(cost * QUIET_PAUSE)));
        Ok(Next::After(POLL.max(cost * BUSY_PAUSE)))
    }

    /// Lists the engine's containers, and forgets those that are gone.
    pub(super) async fn containers(&self) -> Option<Vec<ContainerFiles>> {
        let listed = self.parts.runtime.container_files().await;
        let mut all = listed.inspect_err(|error| debug!(%error, "cannot measure the containers' disk use")).ok()?;
        let books = &mut self.shared().books;
        for files in &mut all {
            files.upper = files.upper.take().or_else(|| books.layers.remove(&files.container));
        }
        books.layers = all.iter().filter_map(|files| Some((files.container, files.upper.clone()?))).collect();
        books.stopped.retain(|container, _| all.iter().any(|files| files.container == *container));
        books.guests.retain(|container, _| all.iter().any(|files| files.container == *container));
        Some(all)
    }

    /// Measures one account or all, and enforces the limit. Returns the time that the walks took.
    pub(super) async fn measure_guests(self: &Arc<Self>, only: Option<&Account>) -> Duration {
        let (mut sizes, mut cost) = (self.sizes.lock().await, Duration::ZERO);
        let Some(all) = self.containers().await.filter(|_| self.limit > 0) else { return cost };
        sizes.retain(|container, _| all.iter().any(|files| files.container == *container));
        let mut guests: BTreeMap<_, Vec<_>> =
            self.shared().books.accounts.keys().map(|account| (account.clone(), Vec::new())).collect();
        for (account, files) in all.into_iter().filter_map(|files| Some((self.account_of(&files.container)?, files))) {
            self.shared().books.guests.insert(files.container, account.clone());
            guests.entry(account).or_default().push(files);
        }
        for (account, containers) in guests.iter().filter(|(account, _)| only.is_none_or(|only| only == *account)) {
            self.size_new_images(account).await;
            let began = Instant::now();
            let measured = self.measure_account(account, containers).await;
            cost += began.elapsed();
            let growth = growth(&sizes, &measured);
            // The volumes of a container that is being removed may be on the disk twice, while they are copied.
            let is_leaving = |files: &&ContainerFiles| {
                files.init.is_none() && self.parts.ledger.borrow().container(&files.container).is_none()
            };
            let leaving: DiskUsage =
                containers.iter().filter(is_leaving).filter_map(|files| measured.get(&files.container).copied()).sum();
            let limit = self.limit + leaving.charge().min(self.limit);
            sizes.extend(measured);
            sizes.extend(self.enforce(account, containers, &growth, limit).await);
            self.parts.metrics.set_guest_disk(
                account.to_string(),
                self.balance(account, |balance| balance.used().charge()),
                self.limit,
            );
        }
        self.save().await;
        cost
    }

    /// Stops an account's growing containers if it is too large. Returns their sizes afterwards.
    async fn enforce(
        self: &Arc<Self>,
        account: &Account,
        containers: &[ContainerFiles],
        growth: &BTreeMap<ContainerId, u64>,
        limit: u64,
    ) -> Sizes {
        let is_over = || self.balance(account, |balance| balance.judge(limit));
        let growing = fastest_growing(growth, 1);
        let growing: Vec<_> =
            containers.iter().filter(|files| growing.contains(&files.container) && !files.stands_still).collect();
        if !is_over() || growing.is_empty() {
            return Sizes::new();
        }
        // Removing images takes time, in which the containers go on writing.
        if self.balance(account, |balance| (balance.data + balance.other).charge() <= self.limit) {
            self.remove_unused_images(account, None).await;
            if !is_over() {
                return Sizes::new();
            }
        }
        let why = self.describe(account, self.balance(account, |balance| balance.used()));
        let _stopping = self.stop(&growing, &why).await;
        let sizes = self.measure_account(account, containers).await;
        self.balance(account, Balance::note_stop);
        sizes
    }

    /// Updates an account's balance and its project quota, and returns the sizes of its containers.
    async fn measure_account(self: &Arc<Self>, account: &Account, containers: &[ContainerFiles]) -> Sizes {
        let (account, containers) = (account.clone(), containers.to_vec());
        self.blocking(move |keeper| {
            let (engine, standby) = (keeper.data_dir.join(ENGINE), Markers(keeper.data_dir.join(STANDBY)));
            // Kept volumes come first, so that the volume of a container that is removed meanwhile does not count twice.
            let scopes = keeper.balance(&account, |balance| balance.scopes.clone());
            let mut data: DiskUsage =
                scopes.into_iter().map(|scope| measure_tree(&kept_volumes_dir(&engine, scope))).sum();
            let is_here = |id: &ContainerId| containers.iter().any(|files| files.container == *id);
            let copies =
                standby.all().into_iter().filter(|id| !is_here(id) && keeper.account_of(id).as_ref() == Some(&account));
            let mut other: DiskUsage = copies.map(|id| measure_tree(&standby.0.join(id.to_string()))).sum();
            let (processes, mut sizes) = (std::cell::LazyCell::new(ProcessTable::read), Sizes::new());
            for files in &containers {
                let (own, logs) = (files.measure_data(&processes), files.measure_logs());
                (data, other) = (data + own, other + logs);
                sizes.insert(files.container, own + logs);
            }
            keeper.balance(&account, |balance| (balance.data, balance.other) = (data, other));
            let project = keeper.project(&account);
            // This fails where there are no project quotas.
            containers.iter().flat_map(ContainerFiles::trees).for_each(|tree| drop(project.set_limit(tree)));
            sizes
        })
        .await
    }
}
