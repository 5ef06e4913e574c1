//! Gives the ledger its reserve slice by slice when the disk is full, and pauses the containers that take a slice.
//!
//! The reserve is allocated, so no writer is fast enough to take it. Before each write the ledger waits for room. If the disk
//! fills between that check and the write, the daemon re-executes, and recovers as from a crash.

use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::Problem;
use godwit_config::Config;
use godwit_config::storage::layout::RESERVE;
use godwit_containers::containers::{ContainerFiles, ProcessTable};
use godwit_os::deadline::scaled;
use godwit_os::disk::Reserve;
use tracing::warn;

use super::account::fastest_growing;
use super::measure::{POLL, Sizes, growth};
use super::{DiskKeeper, FULL_REMEDY};
use crate::keeper::{Keepers, Next, Outcome, notifications};

/// The longest wait of a write for containers to be measured and paused. It then takes a slice without that.
const ROOM_WAIT: Duration = Duration::from_secs(10);

/// The interval at which the reserve is refilled.
const REFILL: Duration = Duration::from_secs(2);

/// A container that has grown by less has not taken a slice.
const GROWTH_MIN: u64 = 1 << 20;

/// Allocates the reserve or, on a full disk, releases a slice so that the ledger can be opened.
pub fn open_reserve(config: &Config) -> Reserve {
    let reserve = Reserve::new(config.data_dir.join(RESERVE), config.ledger_reserve);
    if reserve.is_needed() {
        reserve.release();
    } else if let Err(error) = reserve.refill() {
        warn!(%error, "cannot allocate the ledger's reserve of disk space");
    }
    reserve
}

impl DiskKeeper {
    /// Blocks until the disk has room for a write of the ledger or the journal, or the reserve is spent.
    pub fn await_room(&self) {
        let (reserve, began) = (&self.parts.reserve, Instant::now());
        while reserve.is_needed() && reserve.held() > 0 {
            if began.elapsed() > scaled(ROOM_WAIT) {
                self.draw();
                return;
            }
            self.is_full.notify_one();
            // The pause is as long as the watch's, in which a writer that takes the new slice at once shows.
            std::thread::sleep(POLL);
            if !reserve.is_needed() {
                std::thread::sleep(POLL);
            }
        }
    }

    /// Whether a fatal error is a full disk's, and there is room again for a new process. Blocks.
    pub fn can_recover_from(&self, error: &anyhow::Error) -> bool {
        // RocksDB gives its cause only as text.
        let is_full = error.chain().any(|cause| cause.to_string().contains("No space left on device"));
        is_full && self.parts.reserve.held() > 0 && {
            self.await_room();
            !self.parts.reserve.is_needed()
        }
    }

    pub(super) fn watch_reserve(self: &Arc<Self>, keepers: &Keepers) {
        if self.reserve_bytes > 0 {
            let keeper = keepers.define("ledger-reserve", "keep disk space for the ledger").also_during_rebuild();
            let keeper = keeper.woken_by(notifications(&self.is_full)).paced(POLL);
            keeper.spawn((Arc::clone(self), Instant::now(), None), |(this, refill_due, baseline)| {
                Box::pin(this.tend_reserve(refill_due, baseline))
            });
        }
    }

    async fn tend_reserve(self: &Arc<Self>, refill_due: &mut Instant, baseline: &mut Option<Sizes>) -> Outcome {
        let reserve = &self.parts.reserve;
        if reserve.is_needed() && reserve.held() > 0 {
            self.make_room(baseline).await;
        } else if Instant::now() >= *refill_due {
            self.blocking(|keeper| drop(keeper.parts.reserve.refill())).await;
            *refill_due = Instant::now() + REFILL;
            let held = reserve.held();
            self.parts.metrics.ledger_reserve_bytes.set(held.cast_signed());
            if held >= self.reserve_bytes {
                (self.shared().is_drawn, *baseline) = (false, None);
            }
        }
        let is_drawn = self.shared().is_drawn;
        Ok(Next::After(if is_drawn || reserve.is_needed() || self.is_data_disk_short() { POLL } else { REFILL }))
    }

    /// Collects the site's leftovers. If that is not enough, pauses the containers that fill the disk, and then releases a slice.
    /// `baseline` has their sizes at the last release.
    async fn make_room(self: &Arc<Self>, baseline: &mut Option<Sizes>) {
        self.collect_leftovers().await;
        self.measure_guests(None).await;
        if !self.parts.reserve.is_needed() {
            return;
        }
        let _turn = self.sizes.lock().await;
        if let Some(mut all) = self.containers().await {
            all.retain(|files| !files.stands_still && !files.lacks_room);
            let sizes = self.measure_containers(all.clone()).await;
            let growing = baseline
                .as_ref()
                .map(|before| fastest_growing(&growth(before, &sizes), GROWTH_MIN))
                .unwrap_or_default();
            // A guest can hide a deleted file from the measurement, for example in a socket's queue.
            let suspects_guests = growing.is_empty() && self.is_half_spent();
            let is_suspect = |files: &ContainerFiles| suspects_guests && self.account_of(&files.container).is_some();
            all.retain(|files| files.init.is_some() && (growing.contains(&files.container) || is_suspect(files)));
            self.pause(&all).await;
            *baseline = Some(sizes);
        }
        if self.parts.reserve.is_needed() {
            self.blocking(Self::draw).await;
            // Pruning the ledger needs the room of a slice.
            self.collect_leftovers().await;
        }
        self.save().await;
    }

    async fn measure_containers(self: &Arc<Self>, all: Vec<ContainerFiles>) -> Sizes {
        self.blocking(move |_| {
            let processes = ProcessTable::read();
            all.iter().map(|files| (files.container, files.measure_data(&processes) + files.measure_logs())).collect()
        })
        .await
    }

    fn draw(&self) {
        self.shared().is_drawn = true;
        self.parts.reserve.release();
        let left = self.parts.reserve.held() >> 20;
        self.alert(format!("the disk is full: the ledger uses its reserve, of which {left} MiB are left"), FULL_REMEDY);
    }

    pub(super) fn is_half_spent(&self) -> bool {
        self.parts.reserve.held() <= self.reserve_bytes / 2
    }

    /// Refuses new work while the ledger lives on its reserve.
    pub fn check_reserve(&self) -> Result<(), ApiProblem> {
        if self.shared().is_drawn {
            return Err(ApiProblem::new(Kind::Unavailable, "the site's disk is full").remedy(FULL_REMEDY));
        }
        Ok(())
    }

    pub(super) fn reserve_problem(&self) -> Option<Problem> {
        let (held, wanted) = (self.parts.reserve.held(), self.reserve_bytes);
        (held < wanted).then(|| Problem {
            problem: format!("the ledger's reserve of disk space has {} of its {} MiB", held >> 20, wanted >> 20),
            remedy: Some(
                "free space on the disk of the data directory; its file system must support fallocate".to_owned(),
            ),
        })
    }
}
