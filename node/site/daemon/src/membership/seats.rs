//! Keeps the mesh's validators: announces this site's candidacy, and proposes the changes of seats that [`Seats`] decides.
//!
//! Invariant: a validator approves such a change only by what it has seen itself.

use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::error::ApiProblem;
use godwit_api::view::ProposedChange;
use godwit_daemon_core::admission::AnnouncedGrants;
use godwit_daemon_core::gossip::Abstains;
use godwit_daemon_core::history::describe::mesh_change;
use godwit_daemon_core::keeper::{Next, Outcome, Retry, changes};
use godwit_daemon_core::loop_core::LoopCore;
use godwit_ledger::seats::{Seats, Sighting};
use godwit_options::clock::{self, now};
use godwit_os::deadline::scaled;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::membership::{Change, Role};
use godwit_protocol::seats::{Candidacy, Seating, Willingness};
use godwit_protocol::{Millis, SiteId};
use tracing::info;

use super::book::Entry;
use super::preview::LAG_MAX;
use super::wire::{Answer, Request};
use super::{Governance, conflict};

const POLL: Duration = Duration::from_millis(500);

/// The time that each validator leaves to the one before it, so that they rarely propose at once.
pub(super) const TURN: Duration = Duration::from_secs(3);

/// This site's view of a member.
fn sighting(core: &LoopCore, site: &SiteId) -> Sighting {
    let (state, net, at) = (core.ledger.committed(), &core.context.net, Instant::now());
    let (is_me, mut seen) = (*site == core.context.me, Sighting::default());
    let is_summarised = state.neighbourhood_bound().is_some() && core.site.is_heard(now(), site);
    seen.is_connected = is_me || (net.is_reachable(site) && (core.contact.hears(site, at) || is_summarised));
    seen.is_caught_up =
        is_me || core.site.last_heard(site).is_some_and(|has| has.height.0 + LAG_MAX >= state.height().0);
    seen.willingness = core.site.announced(now(), site).and_then(|its| its.get()).map(|Candidacy(it)| it);
    seen.silence = Millis(u64::try_from(core.contact.silence(site, at).as_millis()).unwrap_or(u64::MAX));
    seen.is_relayed = if is_me { !net.reach().hidden_behind().is_empty() } else { net.relay_of(site).is_some() };
    seen.failures = core.site.traits(site).map_or(0, |traits| traits.outlook.failures);
    seen
}

/// Checks that this site approves a change of seats.
pub(super) fn check(core: &LoopCore, seating: &Seating) -> Result<(), ApiProblem> {
    let seats = Seats::new(core.ledger.committed(), |site: &SiteId| sighting(core, site));
    seats.check(seating, now()).map_err(|why| conflict(why.to_string()))
}

/// Whether the mesh would take this site's seat by itself if the site left.
pub(super) fn would_hand_on(core: &LoopCore) -> bool {
    let see = |site: &SiteId| {
        let mut seen = sighting(core, site);
        seen.willingness = if *site == core.context.me { Some(Willingness::Leaving) } else { seen.willingness };
        seen
    };
    let change = Seats::new(core.ledger.committed(), see).next_change(now());
    change.is_some_and(|change| change.unseated.contains(&core.context.me))
}

/// The change that this validator would propose, with its [`turns_ahead`].
fn next_change(core: &LoopCore) -> Option<(Seating, u32)> {
    let (state, me) = (core.ledger.committed(), core.context.me);
    if !state.validators().contains(&me) || core.is_cut_off() {
        return None;
    }
    let change = Seats::new(state, |site: &SiteId| sighting(core, site)).next_change(now())?;
    Some((change, turns_ahead(core)))
}

/// The number of connected validators whose turn to propose comes before this site's.
pub(super) fn turns_ahead(core: &LoopCore) -> u32 {
    let validators = core.ledger.committed().validators().iter();
    let earlier = validators.filter(|site| **site < core.context.me && sighting(core, site).is_connected);
    u32::try_from(earlier.count()).unwrap_or(u32::MAX)
}

impl Governance {
    /// Sets this site's candidacy, its grants, its abstention and its last recovery in its announcements.
    pub fn announce(&self, core: &mut LoopCore) {
        let is_own_departure =
            |entry: &Entry| entry.is_pending() && entry.proposer == self.me() && entry.is_departure();
        let willingness = if self.book.lock().entries.iter().any(is_own_departure) {
            Willingness::Leaving
        } else if !self.context.config.vote {
            Willingness::Unwilling
        } else if clock::offset_ms() != 0 || core.site.is_draining() {
            Willingness::Unfit
        } else {
            Willingness::Willing
        };
        let state = core.ledger.committed();
        let candidacy = (state.wanted_validators() > 0).then_some(Candidacy(willingness));
        let attributes = candidacy.iter().fold(core.empty_slots.clone(), Attributes::with);
        let attributes = attributes.with(&AnnouncedGrants::of(self.context.gate.policy(), &self.context.inherited));
        let attributes = if core.withholds_votes() { attributes.with(&Abstains) } else { attributes };
        core.site.announce_also(state.last_recovery().iter().fold(attributes, Attributes::with));
    }

    pub(super) fn keep_seats(self: Arc<Self>) {
        let keeper = self.context.keepers.define("seats", "change the mesh's validators").delayed(POLL);
        let keeper = keeper.woken_by(changes(&self.context.ledger)).paced(POLL).retrying(Retry::every(POLL));
        keeper.spawn((self, None), |(this, wanted_since)| Box::pin(this.propose_seats(wanted_since)));
    }

    /// Proposes the next change of seats once it is this validator's turn.
    async fn propose_seats(&self, wanted_since: &mut Option<Instant>) -> Outcome {
        let is_kept = self.context.ledger.borrow().wanted_validators() > 0;
        let may_propose = is_kept && !self.has_pending_promotion();
        let next = if may_propose { self.validator.0.core(|core| next_change(core)).await? } else { None };
        *wanted_since = next.as_ref().map(|_| wanted_since.unwrap_or_else(Instant::now));
        if let Some(((seating, earlier), since)) = next.zip(*wanted_since)
            && since.elapsed() >= scaled(TURN) * earlier
        {
            self.change_seats(seating).await?;
        }
        Ok(Next::poll_if(is_kept, POLL))
    }

    /// Whether an admin is choosing a validator.
    fn has_pending_promotion(&self) -> bool {
        let is_promotion = |entry: &Entry| matches!(&entry.petition.action, ProposedChange::Membership(Change::Put(it)) if it.role == Role::Validator);
        let is_new = |entry: &Entry| now().since(entry.created) < Millis(60_000);
        self.book.lock().entries.iter().any(|entry| entry.is_pending() && is_promotion(entry) && is_new(entry))
    }

    async fn change_seats(&self, seating: Seating) -> Result<(), ApiProblem> {
        let (state, change) = (self.state(), MeshChange::Seats(seating.clone()));
        let request = Request::Seat { epoch: state.membership_epoch(), seating };
        self.enact(&state, &ProposedChange::Mesh(change.clone()), request).await?;
        info!(change = mesh_change(&change), "the mesh has changed its validators");
        Ok(())
    }

    /// Approves another validator's change of seats, if this one would make it too.
    pub(super) async fn approve_seats(&self, from: SiteId, epoch: u64, seating: Seating) -> Result<Answer, ApiProblem> {
        if !self.state().validators().contains(&from) {
            return Err(conflict("only a validator may propose a change of seats"));
        }
        let approval = self.sign(ProposedChange::Mesh(MeshChange::Seats(seating)), epoch, false).await?;
        Ok(Answer::Approved(Box::new(approval), None))
    }
}
