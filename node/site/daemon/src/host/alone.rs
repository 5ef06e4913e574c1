//! Follows this site's contact with the ledger, and applies its pending changes to routes, names and reads.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use godwit_config::storage::lost_journal;
use godwit_daemon_core::loop_core::{Fatal, Step};
use godwit_options::clock::now;
use godwit_os::deadline::scaled;
use godwit_protocol::ContainerId;
use godwit_protocol::effect::Effect;
use godwit_protocol::handoff::JournalEntry;
use godwit_protocol::record::quorum_recovery::LastRecovery;
use tracing::{info, warn};

use super::Host;

/// For how long a cut-off site keeps an offer whose winner is pulling. Restart policies wait for the offer's end.
const TRANSFER_GRACE: Duration = Duration::from_secs(30);

impl Host {
    /// Judges at each tick whether this site is cut off, and acts on that.
    pub(super) fn review_contact(&mut self) {
        let (core, at) = (&mut self.core, Instant::now());
        let state = core.ledger.committed();
        // In a large mesh most members send this site nothing but their rare summaries.
        for site in state.validators().iter().filter(|_| state.neighbourhood_bound().is_some()) {
            let net = &self.context.net;
            if core.site.is_heard(now(), site) && net.is_reachable(site) && !net.is_silent(site) {
                core.contact.heard(*site, at);
            }
        }
        core.contact.review(state, at);
        let (is_cut_off, unfollowed) = (core.is_cut_off(), core.ledger.replica().unfollowed());
        let (pledged, before) = (core.ledger.pledge().and(core.ledger.pledged_plan()), &core.alone.standing);
        match (before.is_cut_off, is_cut_off) {
            (false, true) => {
                warn!("this site is cut off from the ledger: its own containers go on, and can be changed")
            }
            (true, false) => info!("this site hears a quorum again"),
            _ => {}
        }
        if (before.is_cut_off, before.unfollowed, before.pledged) != (is_cut_off, unfollowed, pledged) {
            let standing = core.alone.edit();
            (standing.is_cut_off, standing.unfollowed, standing.pledged) = (is_cut_off, unfollowed, pledged);
        }
        core.alone.cut_off_since = is_cut_off.then(|| core.alone.cut_off_since.unwrap_or(at));
        if let Some(since) = core.alone.cut_off_since {
            core.give_up_waiting();
            let mut effects = core.site.renounce_offers(now());
            if at - since > scaled(TRANSFER_GRACE) {
                for (offer, _) in core.ledger.committed().offers_of(&self.context.me) {
                    effects.extend(core.site.renounce_offer(now(), *offer));
                }
            }
            core.queue.push_back(Step::Effects(effects));
        }
        core.ledger.forget_clashes();
        self.follow_pledge();
        self.lifecycle.resolve_clashes(&self.core);
    }

    /// Lets a pledged site fetch the blocks up to its recovery's, once another site has that.
    fn follow_pledge(&mut self) {
        let Some(plan) = self.core.alone.standing.pledged else { return };
        let announced = |site| self.core.site.announced(now(), &site)?.get::<LastRecovery>();
        let mut last = self.core.ledger.committed().members().filter_map(|member| announced(member.site));
        let parent = last.find(|last| last.plan == plan).map(|last| last.height.0.saturating_sub(1));
        drop(last);
        if let Some(parent) = parent {
            self.core.ledger.follow_until(godwit_ledger::block::Height(parent));
        }
    }

    /// Keeps the site state machine from acting on the offers whose journal entries were lost.
    pub(super) fn hold_unjournaled(&mut self) -> Result<(), Fatal> {
        let state = self.core.ledger.committed();
        let own = state.offers_of(&self.context.me).map(|(offer, _)| *offer).collect();
        let lost = lost_journal::offers(&self.context.config.data_dir, own).map_err(Fatal::LostJournal)?;
        let mut entries = self.core.site.hold_offers(state.open().iter().filter(|open| lost.contains(&open.id)));
        // The lost entries may have included a resume, so a reclaim must set the copy aside.
        let taken = lost.iter().filter(|offer| state.taker(offer) == Some(self.context.me));
        entries.extend(taken.map(|&offer| JournalEntry::Resume { offer }));
        entries.retain(|entry| !self.core.journaled.contains(entry));
        self.apply_effects(entries.into_iter().map(Effect::Journal).collect()).map(drop)
    }

    /// Does the work that waits until the loop's queue is empty, and so until all events of the last block are stepped.
    pub(super) fn settle_alone(&mut self) -> Result<(), Fatal> {
        if self.core.site.has_deferred_arrivals() && self.core.ledger.replica().is_current() {
            let effects = self.core.site.confirm_arrivals(now(), &self.core.journaled);
            self.core.queue.push_back(Step::Effects(effects));
        }
        let released = self.core.site.release_held(now(), &self.core.journaled);
        if !released.is_empty() {
            self.core.queue.push_back(Step::Effects(released));
        }
        if !self.core.site.held().eq(self.core.alone.standing.held.iter().copied()) {
            self.core.alone.edit().held = self.core.site.held().collect();
        }
        self.core.ledger.set_renounced(self.core.site.renounced().collect());
        self.follow_provisional()?;
        Ok(self.core.submit_pending()?)
    }

    /// Stores and publishes a change of the provisional state.
    pub(super) fn follow_provisional(&mut self) -> Result<(), Fatal> {
        self.core.ledger.save()?;
        self.core.keep_claimed_here();
        let Some(touched) = self.core.ledger.provisional_mut().take_touched() else { return Ok(()) };
        self.shared_state.send_replace(self.core.ledger.state().clone());
        // A removed container's successor may have its address.
        let (present, gone): (Vec<_>, Vec<_>) = touched.into_iter().partition(|id| self.core.owns(id));
        for container in gone.into_iter().filter(|id| self.core.ledger.state().container(id).is_none()) {
            self.core.routes.gone(container);
        }
        present.into_iter().for_each(|container| self.route_pending(container));
        self.core.tenants.changed();
        let provisional = self.core.ledger.provisional();
        let pending: BTreeMap<_, _> = provisional.changes().iter().rev().collect();
        let standing = self.core.alone.edit();
        (standing.pending, standing.clashes) = (pending, provisional.clashes().to_vec());
        self.measure();
        self.publish();
        Ok(())
    }

    fn route_pending(&mut self, container: ContainerId) {
        let state = self.core.ledger.state();
        let Some(known) = state.container(&container) else { return };
        self.core.history.name_container(container, known.register.name.as_str());
        if state.network_provider(&container).is_none() {
            self.core.routes.container_at(container, known.register.address, known.owner);
        }
    }
}
