//! Removes the ephemeral sites that have been away for too long, by the steps that [`Removal`] decides.
//!
//! Invariant: a validator approves such a step only after a silence that it has seen itself, while it heard a quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::error::ApiProblem;
use godwit_api::view::{ProposalState, ProposedChange};
use godwit_daemon_core::keeper::{Next, Outcome, changes};
use godwit_daemon_core::loop_core::LoopCore;
use godwit_ledger::ephemeral::Removal;
use godwit_ledger::state::State;
use godwit_options::clock::now;
use godwit_os::deadline::scaled;
use godwit_protocol::SiteId;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::membership::Change;
use tracing::info;

use super::book::Entry;
use super::seats::{TURN, turns_ahead};
use super::wire::{Answer, Request};
use super::{Governance, conflict};

const POLL: Duration = Duration::from_secs(2);

/// The time since which each watched site has been away.
pub(super) type Absences = BTreeMap<SiteId, Instant>;

/// The change that takes a site's removal one step further, unless the site must stay.
fn next_change(state: &State, site: SiteId) -> Option<ProposedChange> {
    match Removal::of(state, &site) {
        Removal::Owns(_) | Removal::KeepsData => None,
        Removal::Abandon => Some(ProposedChange::Mesh(MeshChange::Abandon { site, restart: false })),
        Removal::Remove => Some(ProposedChange::Membership(Change::Remove(site))),
    }
}

/// Whether a site is neither heard nor connected, although this site hears a quorum. A reboot in turn is no absence.
fn is_absent(core: &LoopCore, site: &SiteId) -> bool {
    core.is_away(site)
        && !core.context.net.is_connected(site)
        && !core.contact.silence(site, Instant::now()).is_zero()
        && core.ledger.committed().reboot_turn(now()) != Some(*site)
}

impl Governance {
    pub(super) fn remove_ephemeral_sites(self: Arc<Self>) {
        let keeper = self.context.keepers.define("ephemeral-sites", "remove the ephemeral sites that are away");
        keeper.woken_by(changes(&self.context.ledger)).paced(POLL).spawn(self, |this| Box::pin(this.remove_absent()));
    }

    async fn remove_absent(&self) -> Outcome {
        let state = self.state();
        let mut watched = self.unstarted_ephemeral_sites(&state);
        if state.validators().contains(&self.me()) {
            watched.extend(state.ephemeral_sites());
        }
        if watched.is_empty() {
            self.absences.lock().clear();
            return Ok(Next::Idle);
        }
        let look = move |core: &mut LoopCore| {
            watched.retain(|site| is_absent(core, site));
            (watched, turns_ahead(core))
        };
        let (absent, ahead) = self.validator.0.core(look).await?;
        self.note_absences(&absent);
        let mut outcome = Ok(());
        for site in absent.into_iter().filter(|site| self.is_overdue(site, scaled(TURN) * ahead)) {
            outcome = outcome.and(self.take_removal_step(site).await);
        }
        outcome?;
        Ok(Next::After(POLL))
    }

    fn note_absences(&self, absent: &[SiteId]) {
        let (mut known, at) = (self.absences.lock(), Instant::now());
        *known = absent.iter().map(|site| (*site, known.get(site).copied().unwrap_or(at))).collect();
    }

    /// Whether a site has been away for the mesh's limit plus `margin`.
    fn is_overdue(&self, site: &SiteId, margin: Duration) -> bool {
        let limit = Duration::from_millis(self.context.ledger.borrow().ephemeral_silence().0) + margin;
        self.absences.lock().get(site).is_some_and(|since| since.elapsed() >= limit)
    }

    async fn take_removal_step(&self, site: SiteId) -> Result<(), ApiProblem> {
        let (state, name) = (self.state(), self.context.name_of(&site));
        let Some(change) = state.member(&site).and_then(|_| next_change(&state, site)) else { return Ok(()) };
        if state.is_ephemeral(&site) {
            self.enact(&state, &change, Request::Expire { epoch: state.membership_epoch(), site }).await?;
            info!(site = name, ?change, "the mesh removes an ephemeral site that is away");
            return Ok(());
        }
        // Only its inviter knows that a site which has never started is ephemeral, so this takes a usual proposal.
        let is_rejected = |entry: &Entry| entry.petition.action == change && entry.state == ProposalState::Rejected;
        let was_rejected = self.book.lock().entries.iter().any(is_rejected);
        if was_rejected { Ok(()) } else { self.propose(change, false, None).await.map(drop) }
    }

    /// Approves the next step in the removal of an ephemeral site, if this validator would take that step too.
    pub(super) async fn approve_expiry(&self, from: SiteId, epoch: u64, site: SiteId) -> Result<Answer, ApiProblem> {
        let state = self.state();
        if !state.validators().contains(&from) || !state.is_ephemeral(&site) {
            return Err(conflict("only a validator may propose this removal, and only for an ephemeral site"));
        }
        if !self.is_overdue(&site, Duration::ZERO) || !self.validator.0.core(move |core| is_absent(core, &site)).await?
        {
            return Err(conflict("the site has not been away for long enough"));
        }
        let change = next_change(&state, site).ok_or_else(|| conflict("the site still has containers or data"))?;
        Ok(Answer::Approved(Box::new(self.sign(change, epoch, false).await?), None))
    }
}
