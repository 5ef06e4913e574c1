//! Lets packets follow an [early](godwit_protocol::handoff::early) handoff before its `Receipt` is committed.

use std::collections::BTreeSet;
use std::sync::Arc;

use godwit_access::gateway::Gateway;
use godwit_containers::traits::NetworkOps;
use godwit_daemon_core::failover::FailoverHost;
use godwit_daemon_core::loop_core::LoopCore;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::handoff::early::{ResumedEarly, may_have_run};
use godwit_protocol::handoff::yield_::Yield;
use godwit_protocol::handoff::{Action, Stage, Task};
use godwit_protocol::{Message, OfferId, Signed, SiteId, Verified};

use super::orders;

/// Source: sends the last dirty pages and the held packets behind a `Yield`.
pub(super) fn send_behind_yield(core: &LoopCore, offer: OfferId) {
    core.tasks.yielded(offer);
    for (address, sink) in core.routes.ways_ahead(&offer, &core.context.net) {
        let runtime = Arc::clone(&core.context.runtime);
        tokio::spawn(async move { runtime.send_ahead(address, sink).await });
    }
}

/// Target: tells the source and the sites of its clients about a container that runs here, with each early `Receipt`.
/// A restarted site submits its `Receipt` before it knows whether the container runs.
pub(super) fn announce_resume(core: &LoopCore, gateway: &Gateway, message: &Message) {
    let Message::Receipt(receipt) = message.untagged() else { return };
    let state = core.ledger.committed();
    let runs = message.attributes().has::<ResumedEarly>() && core.routes.is_taken(&receipt.offer);
    let Some(auction) = state.offer(&receipt.offer).filter(|_| runs) else { return };
    let members = state.group_members(&auction.body.container).into_iter().filter_map(|id| state.container(&id));
    let clients = members.flat_map(|known| known.register.clients.iter());
    let mut sites: BTreeSet<_> = clients.filter_map(|client| gateway.presence(client)).collect();
    sites.insert(auction.source);
    sites.remove(&core.context.me);
    sites.into_iter().for_each(|site| core.context.send(site, DirectMessage::Resumed(receipt.yielded.clone())));
}

/// Target, after a restart: serves the containers that run here without a committed `Receipt`. The state machine waits for that.
pub(super) fn continue_resumed(core: &mut LoopCore, failover: &mut FailoverHost) {
    for open in core.ledger.committed().open() {
        let (offer, container) = (open.id, open.body.container);
        let is_held = core.site.held().any(|held| held == container);
        if open.stage == Stage::Ready && !is_held && may_have_run(&core.journaled, offer) {
            let tasks =
                [Action::Resume, Action::Fill { source: open.source }].map(|action| Task { offer, container, action });
            let orders = tasks.map(|task| orders::of(core, &task, failover.guard_of(core, &task)));
            core.tasks.continue_resumed(orders);
        }
    }
}

/// Follows a target's word that it has resumed, if the source has yielded to it in the current attempt.
pub(super) fn follow_resume(core: &mut LoopCore, gateway: &Gateway, from: SiteId, yielded: Verified<Yield>) {
    let Signed { author, body: Yield { offer, attempt, target, .. }, .. } = yielded.into_signed();
    let state = core.ledger.committed();
    let is_current = state.offer(&offer).is_some_and(|its| (its.source, its.attempt) == (author, attempt));
    if is_current && target == from && state.taker(&offer) == Some(from) {
        route_to_winner(core, gateway, offer);
    }
}

pub(super) fn route_to_winner(core: &mut LoopCore, gateway: &Gateway, offer: OfferId) {
    core.routes.taken(&offer);
    gateway.taken(offer);
}
