//! Returns drained containers to their first sites, one at a time, once those have been healthy for a while.
//!
//! A return is offered like `migrate --to`: only the first site may win it, and that site may fill up as far as before its drain.
//!
//! Invariant: a return never costs a stateful container its memory.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Site;
use super::requested::Destination;
use crate::bounded::Text;
use crate::effect::Effect;
use crate::handoff::Open;
use crate::policy::mobility::Mobility;
use crate::record::bid::Reason;
use crate::record::offer::{Offer, OfferReason};
use crate::returns::{DueReturn, RETURN_AFTER, Returning, WantedBack};
use crate::{ContainerId, Millis, OfferId, SiteId, Time};

/// The head start of each owner over the next one, so that their offers to one site seldom collide.
const HEAD_START: Millis = Millis(2_000);

/// The bounds of the pause after a failed return, which doubles each time. Each attempt may freeze the container.
const PAUSES: (Millis, Millis) = (Millis(4_000), Millis(3_600_000));

#[derive(Clone, Debug, Default)]
pub(super) struct Returns {
    /// The operator's setting `return_after_drain`.
    wants_back: bool,
    due: Vec<DueReturn>,
    /// The healthy first sites, each with the time from which it takes the next return.
    open_from: BTreeMap<SiteId, Time>,
    /// The end of each local container's last attempt, and the pause after it.
    attempts: BTreeMap<ContainerId, (Time, Millis)>,
}

impl Site {
    /// Sets whether the containers that leave this site in a drain return to it.
    #[must_use]
    pub const fn with_returns(mut self, wants_back: bool) -> Self {
        self.returns.wants_back = wants_back;
        self
    }

    /// Takes the local containers that are away from their first sites. The host calls this before each tick.
    pub fn set_due_returns(&mut self, due: Vec<DueReturn>) {
        self.returns.due = due;
    }

    /// The attribute by which a drain's offer asks the ledger to remember this site.
    pub(super) fn wanted_back(&self, offer: &Offer) -> Option<WantedBack> {
        let may_return = self.named_only(&offer.container, &self.config.me).is_none();
        (self.returns.wants_back && may_return && offer.why == OfferReason::Drain).then_some(WantedBack)
    }

    /// Whether a local container's last offer was a return. Its failure delays no drain.
    pub(super) fn was_returning(&self, container: &ContainerId) -> bool {
        self.placement.stays.get(container).is_some_and(|stay| stay.is_returning)
    }

    /// Declines a return while this site takes part in another one.
    pub(super) fn check_single_return(&self, open: &Open) -> Result<(), Reason> {
        let collides = self.is_return(&open.id)
            && self.is_wanted_here(&open.body)
            && self.targets.keys().any(|other| self.is_return(other));
        if collides { Err(Reason::Failed(Text::clipped("another container is returning to it"))) } else { Ok(()) }
    }

    /// Offers the next container whose first site is ready for it. Runs on every tick.
    pub(super) fn send_back(&mut self, now: Time) -> Option<Effect> {
        self.watch_first_sites(now);
        self.watch_attempts(now);
        if self.returns.open_from.is_empty() || self.draining || self.is_selling(now) {
            return None;
        }
        let is_next = |due: &&DueReturn| self.is_ripe(now, due) && self.fits_first_site(now, due);
        let DueReturn { container, site, .. } = *self.returns.due.iter().find(is_next)?;
        let pause = self.returns.attempts.get(&container).map_or(PAUSES.0, |(_, last)| last.plus(*last).min(PAUSES.1));
        self.returns.attempts.insert(container, (now, pause));

        self.force_migration(container, false);
        let Effect::Append(offer) = self.offer_for_operator(now, container, Destination::Only(site))? else {
            unreachable!("an offer is appended")
        };
        self.placement.stays.entry(container).or_default().is_returning = true;
        let attributes = offer.attributes().clone().with(&Returning);
        Some(Effect::Append(offer.with_attributes(attributes)))
    }

    fn is_return(&self, offer: &OfferId) -> bool {
        self.offer_attributes(offer).has::<Returning>()
    }

    /// Restarts the wait for each first site that is unhealthy, and prolongs it while another container returns there.
    fn watch_first_sites(&mut self, now: Time) {
        let open_from = |site: SiteId| {
            let wait = || now.after(Millis(self.versions.ledger.parameters.number(&RETURN_AFTER)));
            let from = self.returns.open_from.get(&site).copied().unwrap_or_else(wait);
            let is_taken = self.offers.values().any(|it| it.body.preferred() == Some(site) && self.is_return(&it.id));
            (site, if is_taken { from.max(now) } else { from })
        };
        let healthy = self.returns.due.iter().map(|due| due.site).filter(|site| self.is_healthy(now, site));
        self.returns.open_from = healthy.map(open_from).collect();
    }

    /// Counts each pause from the end of its attempt. A handoff that is undone after its receipt keeps the pause growing.
    fn watch_attempts(&mut self, now: Time) {
        let (containers, me) = (&self.containers, self.config.me);
        self.returns.attempts.retain(|id, (ended, _)| {
            let Some(known) = containers.get(id) else { return false };
            if known.open.is_some() {
                *ended = now;
            }
            known.open.is_some() || known.owner == me
        });
    }

    /// Whether a peer is heard and accepts containers. Its overload counts unless this site is overloaded too.
    fn is_healthy(&self, now: Time, site: &SiteId) -> bool {
        let peer = self.view(now).peer(site);
        peer.is_some_and(|it| it.capacity.accepting && !it.traits.stopping && (!it.traits.red || self.gauge.is_red()))
    }

    /// Whether all waits of a return are over, and its container is free to move.
    fn is_ripe(&self, now: Time, due: &DueReturn) -> bool {
        let (id, head_start) = (&due.container, Millis(HEAD_START.0 * due.owners_ahead));
        !due.is_blocked
            && self.returns.open_from.get(&due.site).is_some_and(|from| now > from.after(head_start))
            && self.returns.attempts.get(id).is_none_or(|(ended, pause)| now.since(*ended) >= *pause)
            && self.epoch_of(id) == Some(due.epoch)
            && (self.runs(id) || self.moves_stopped(id))
            && self.may_offer(now, id)
            && !self.is_held_back(id)
    }

    /// Whether gossip shows that the first site can take the container unharmed, and the move takes it away from no client.
    fn fits_first_site(&self, now: Time, DueReturn { container, site, .. }: &DueReturn) -> bool {
        // The draft's reason subjects the move to the rule against one-way targets.
        let offer = self.draft(*container, OfferReason::Return).and_then(|draft| self.as_carried(draft));
        let Some((offer, peer)) = offer.zip(self.fresh_peer(now, site)) else { return false };
        let files = self.file_move(container, &OfferReason::Manual { prefer: Some(*site) });
        self.check_platform(&offer, site, &peer.capacity.platform).is_ok()
            && !self.is_unfit_for(now, site, &offer)
            && self.has_room_for(container, &self.counted(container), true, &peer.capacity).is_ok()
            && !(self.is_stateful(container) && files.is_some_and(|files| files.may_restart))
            && (self.mobility == Mobility::Off || self.whereabouts(now, container).iter().all(|it| it.serving == *site))
    }
}
