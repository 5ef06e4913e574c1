//! Commands that meet a container's move: its progress, and its end at a site that is cut off.

use godwit_api::error::ApiProblem;
use godwit_api::view::TransferView;
use godwit_containers::traits::MigrationOps;
use godwit_daemon_core::loop_core::Step;
use godwit_options::clock::now;
use godwit_protocol::ContainerId;
use godwit_protocol::site::FileBytes;

use super::Commands;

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
        let mut memory = None;
        for member in state.group_members(&container) {
            if let Ok(Some((done, left))) = self.context.runtime.memory_progress(member).await {
                let sum: &mut (u64, u64) = memory.get_or_insert_default();
                *sum = (sum.0 + done, sum.1 + left);
            }
        }
        let is_postcopy = auction.source != self.context.me;
        let offered = state.offer_attributes(&offer).and_then(|tagged| tagged.offer.get());
        let FileBytes(all_files) = offered.filter(|_| !is_postcopy).unwrap_or_default();
        // Pre-copy counts shared memory only as it sends it.
        let offered_memory = if is_postcopy { 0 } else { auction.body.size.minus(all_files).0 };
        // The source of a frozen container knows only the frames that it has sent.
        let (done, left) = memory.unwrap_or((frames, 0));
        let total_bytes = images.total + files.max(all_files.0) + offered_memory.max(done + left);
        Ok(Some(TransferView { offer, is_postcopy, done_bytes: images.done + files + done, total_bytes }))
    }
}
