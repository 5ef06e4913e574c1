//! Asks the table of activities on the event loop, where the state machines add their facts to those of the site's context.

use godwit_api::error::ApiProblem;
use godwit_options::clock::now;
use godwit_protocol::ContainerId;

use super::LoopCore;
use crate::activity::{Activity, Ask, Claim, Decision, Hindrance, Request};

impl LoopCore {
    /// Claims a container, if the request goes now. Work that is queued before the loop's next event precedes any new handoff.
    pub fn try_claim(&self, ask: &Ask) -> Result<Claim, Hindrance> {
        let members = self.ledger.state().group_members(&ask.container);
        self.context.claims.grant(ask, &members, &|id, activity| self.shows(id, activity))
    }

    /// As [`Self::try_claim`], with the error for a user.
    pub fn claim(&self, container: ContainerId, request: Request) -> Result<Claim, ApiProblem> {
        self.try_claim(&request.of(container)).map_err(|hindrance| hindrance.problem(self.ledger.state()))
    }

    /// The reason why a request would not go now.
    pub fn hindrance(&self, container: &ContainerId, request: Request) -> Option<Hindrance> {
        let members = self.ledger.state().group_members(container);
        self.context.claims.check(&request.of(*container), &members, &|id, activity| self.shows(id, activity)).err()
    }

    pub fn allows(&self, container: &ContainerId, request: Request) -> bool {
        self.hindrance(container, request).is_none()
    }

    /// Fails with the error for a user, unless a request would go now.
    pub fn check(&self, container: &ContainerId, request: Request) -> Result<(), ApiProblem> {
        self.hindrance(container, request).map_or(Ok(()), |hindrance| Err(hindrance.problem(self.ledger.state())))
    }

    /// Fails if a request is refused outright, so that a command can fail before its long preparations.
    pub fn check_ahead(&self, container: &ContainerId, request: Request) -> Result<(), ApiProblem> {
        let refusal = self.hindrance(container, request).filter(|hindrance| hindrance.decision == Decision::Refuse);
        refusal.map_or(Ok(()), |hindrance| Err(hindrance.problem(self.ledger.state())))
    }

    /// Whether a container has an activity. This is for reports and for choosing how to act: a guard makes a request.
    pub fn has(&self, container: &ContainerId, activity: Activity) -> bool {
        self.context.claims.has(container, activity) || self.shows(container, activity)
    }

    fn shows(&self, id: &ContainerId, activity: Activity) -> bool {
        let (state, site) = (self.ledger.state(), &self.site);
        match activity {
            Activity::Ban => self.alone.standing.has_accepted_ban(),
            Activity::Startup => !site.is_awake(),
            // The pending offer of a cut-off site is never committed.
            Activity::EarlyOffer => {
                site.is_offered_ahead(now(), id) && (self.shows(id, Activity::Handoff) || !self.is_cut_off())
            }
            Activity::Frozen => site.is_frozen(id) || site.is_busy(id) && self.is_activating(id),
            Activity::Takeover => self.is_activating(id),
            Activity::HandoffEnd => site.is_busy(&state.leader(id)),
            Activity::PendingChange => self.ledger.kept_here().contains(id),
            _ => self.context.shows(state, id, activity),
        }
    }

    /// Keeps the site's state machine from offering the containers that have a pending change, or a claim that hinders an offer.
    pub fn keep_claimed_here(&mut self) {
        let claimed = self.context.claims.hindering(Request::Offer);
        self.site.keep_here(self.ledger.kept_here().into_iter().chain(claimed.keys().copied()).collect());
        if self.alone.standing.claimed != claimed {
            self.alone.edit().claimed = claimed;
        }
    }
}
