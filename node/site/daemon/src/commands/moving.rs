//! Commands that meet a container's move: its progress, and its end at a site that is cut off.

use std::time::Instant;

use godwit_api::error::ApiProblem;
use godwit_api::view::TransferView;
use godwit_containers::traits::MigrationOps;
use godwit_daemon_core::loop_core::Step;
use godwit_options::clock::now;
use godwit_protocol::site::FileBytes;
use godwit_protocol::{ContainerId, Millis};

use super::Commands;

/// Keep-alives and empty rounds stay below this many bytes a second, and give no time left.
const IDLE_RATE: u64 = 1_000;

impl Commands {
    /// Ends a move that waits for a cut to heal, so that a command can act on its container.
    pub(super) async fn give_way(&self, container: ContainerId) -> Result<(), ApiProblem> {
        let Some(offer) = self.context.ledger.borrow().container(&container).and_then(|known| known.open) else {
            return Ok(());
        };
        self.event_loop
            .core(move |core| {
                if core.is_cut_off() {
                    let effects = core.site.renounce_offer(now(), offer);
                    core.queue.push_back(Step::Effects(effects));
                }
            })
            .await
    }

    /// The progress of the move of a container that this site owns; none if it does not move.
    pub(super) async fn transfer_here(&self, container: ContainerId) -> Result<Option<TransferView>, ApiProblem> {
        let state = self.context.ledger.borrow().clone();
        let open = state.container(&container).and_then(|known| known.open);
        let Some((offer, auction)) = open.and_then(|offer| Some((offer, state.offer(&offer)?))) else {
            return Ok(None);
        };
        let sent = self.event_loop.core(move |core| core.check_owned(&container).map(|()| core.tasks.sent(offer)));
        let (images, files, frames) = sent.await??;
        let (mut memory, mut throttled_cpu_m) = (None, None);
        for member in state.group_members(&container) {
            if let Ok(Some((done, left))) = self.context.runtime.memory_progress(member).await {
                let sum: &mut (u64, u64) = memory.get_or_insert_default();
                *sum = (sum.0 + done, sum.1 + left);
            }
            throttled_cpu_m = throttled_cpu_m.or(self.context.runtime.cpu_throttle(member).await.ok().flatten());
        }
        let is_postcopy = auction.source != self.context.me;
        let offered = state.offer_attributes(&offer).and_then(|tagged| tagged.offer.get());
        let FileBytes(all_files) = offered.filter(|_| !is_postcopy).unwrap_or_default();
        // Pre-copy counts shared memory only as it sends it.
        let offered_memory = if is_postcopy { 0 } else { auction.body.size.minus(all_files).0 };
        // The source of a frozen container knows only the frames that it has sent.
        let (done, left) = memory.unwrap_or((frames, 0));
        let total_bytes = images.total + files.max(all_files.0) + offered_memory.max(done + left);
        let done_bytes = images.done + files + done;
        let bytes_per_s = self.rates.lock().sample(offer, Instant::now(), done_bytes);
        let time_at = |rate| Millis(total_bytes.saturating_sub(done_bytes).saturating_mul(1_000) / rate);
        let left_ms = bytes_per_s.filter(|rate| *rate >= IDLE_RATE).map(time_at);
        Ok(Some(TransferView { offer, is_postcopy, done_bytes, total_bytes, bytes_per_s, left_ms, throttled_cpu_m }))
    }
}
