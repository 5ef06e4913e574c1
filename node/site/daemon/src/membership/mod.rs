//! Carries proposals to the validators and their approvals back, and admits the holders of invitations.
//!
//! ```text
//! admin or invitation ─► proposer ══ `proposal` stream ══► each validator: its admin, or an operator key that it obeys
//!                           ▲                                   │
//!                           └── a quorum of approvals ─────────────────► a validator appends the record
//! ```
//!
//! This module runs outside the event loop, which only signs approvals and appends records.
//!
//! Invariant: a site signs an approval only after its admin's decision, an endorsement by an operator that it obeys, or a
//! member's request for its own removal. A change of [`seats`] and the removal of an [`ephemeral`] site are the exceptions:
//! they go by what the site has seen.

mod applications;
mod approver;
mod ban;
mod book;
mod ephemeral;
pub mod handle;
mod invitations;
mod issued;
mod pledge;
pub mod preview;
mod proposer;
mod recovery;
mod seats;
mod validator;
pub mod wire;

use std::sync::Arc;

use anyhow::Context;
use book::{Book, Entry};
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{ProposalView, ProposedChange};
use godwit_config::storage::layout::{INVITATIONS, PROPOSALS};
use godwit_config::storage::{damage, json};
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::problem::unsaved;
use godwit_daemon_core::snapshot::Snapshots;
use godwit_ledger::state::State;
use godwit_net::Protocol;
use godwit_options::clock::now;
use godwit_protocol::actor::Actor;
use godwit_protocol::record::quorum_recovery::RecoveryPlan;
use godwit_protocol::{Event, Hash, SiteId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::{debug, warn};
pub(super) use validator::Validator;

/// A site's proposals and invitations, shared by the tasks that serve them.
pub(super) struct Governance {
    context: Arc<SiteContext>,
    snapshots: Snapshots,
    validator: Validator,
    book: Mutex<Book>,
    invitations: Mutex<Vec<issued::Issued>>,
    absences: Mutex<ephemeral::Absences>,
    /// Notified when this site makes or withdraws a proposal.
    proposed: Arc<Notify>,
    /// Held by the one recovery that this site may lead at a time.
    recovering: tokio::sync::Mutex<()>,
    /// The last recovery that this site has led, with its actor.
    recoverer: Mutex<Option<(RecoveryPlan, Actor)>>,
    /// This site's users who have approved the change in the present block.
    deciders: Mutex<Vec<Actor>>,
}

impl Governance {
    /// Reads the site's proposals and invitations, and serves them until the site stops.
    pub fn start(context: Arc<SiteContext>, snapshots: Snapshots, validator: Validator) -> anyhow::Result<Arc<Self>> {
        let data = &context.config.data_dir;
        let unreadable = |name| format!("read {}", data.join(name).display());
        let mut book: Book = damage::read_json(data, PROPOSALS).with_context(|| unreadable(PROPOSALS))?;
        book.recover(&context.ledger.borrow());
        let issued = damage::read_json(data, INVITATIONS).with_context(|| unreadable(INVITATIONS))?;
        let (book, invitations, proposed) = (Mutex::new(book), Mutex::new(issued), Arc::default());
        let this = Arc::new(Self {
            context,
            snapshots,
            validator,
            book,
            invitations,
            absences: Mutex::default(),
            proposed,
            recovering: Default::default(),
            recoverer: Mutex::default(),
            deciders: Mutex::default(),
        });
        this.admit_invited(&this.invitations.lock());
        // A weak reference avoids a cycle: the network endpoint owns these closures, and `this` owns the endpoint.
        let weak = Arc::downgrade(&this);
        this.context.net.serve(Protocol::Proposal, move |from, stream| {
            let this = weak.upgrade();
            async move {
                let Some(this) = this else { return };
                let served = wire::answer(stream, wire::PROPOSAL_MAX, async |request| this.answer(from, request).await);
                served.await.unwrap_or_else(|error| debug!(from = %from.short(), %error, "a proposal's stream broke"));
            }
        });
        let weak = Arc::downgrade(&this);
        this.context.net.serve_invited(move |key, stream| {
            let this = weak.upgrade();
            async move {
                let Some(this) = this else { return };
                let served = if this.state().is_banned(&key) {
                    wire::answer(stream, wire::APPLICATION_MAX, async |()| this.lineage().await).await
                } else {
                    wire::answer(stream, wire::APPLICATION_MAX, async |asked| this.apply(key, asked).await).await
                };
                served.unwrap_or_else(|error| debug!(%error, "the stream of an invitation's holder broke"));
            }
        });
        Arc::clone(&this).collect_approvals();
        Arc::clone(&this).keep_seats();
        Arc::clone(&this).remove_ephemeral_sites();
        Arc::clone(&this).watch_for_ban();
        Ok(this)
    }

    /// The number of proposals that wait for approvals.
    pub fn pending(&self) -> usize {
        self.book.lock().entries.iter().filter(|entry| entry.is_pending()).count()
    }

    /// Applies a ledger event to the pending proposals. Returns the member that it removes at that member's own request, if any.
    pub fn committed(&self, event: &Event, epoch: u64) -> Option<SiteId> {
        let change = match event {
            Event::MembershipChanged { change } => ProposedChange::Membership(change.clone()),
            Event::Amended { change } => ProposedChange::Mesh(change.clone()),
            Event::QuorumRecovered { plan } => {
                let led = self.recoverer.lock().take().filter(|(led, _)| led == plan);
                self.deciders.lock().extend(led.map(|(_, actor)| actor));
                self.admit_invited(&self.invitations.lock());
                self.book.lock().epoch = epoch;
                return None;
            }
            _ => return None,
        };
        let mut book = self.book.lock();
        let decided = || book.entries.iter().filter(|entry| entry.is_pending() && entry.petition.action == change);
        let departed = decided().find(|entry| entry.is_departure()).map(|entry| entry.proposer);
        self.deciders
            .lock()
            .extend(decided().filter(|entry| entry.decision == Some(true)).filter_map(|entry| entry.approver.clone()));
        if book.committed(&change, epoch)
            && let Err(error) = self.save(&book)
        {
            warn!(%error, "cannot save the proposals: a restart ends those that are pending");
        }
        departed
    }

    /// The users who have approved the changes that [`Self::committed`] has seen since the last call.
    pub fn take_deciders(&self) -> Vec<Actor> {
        std::mem::take(&mut self.deciders.lock())
    }

    fn me(&self) -> SiteId {
        self.context.me
    }

    fn state(&self) -> State {
        self.context.ledger.borrow().clone()
    }

    fn save(&self, book: &Book) -> Result<(), ApiProblem> {
        json::write(&self.context.config.data_dir.join(PROPOSALS), book).map_err(unsaved)
    }

    /// Changes a proposal's entry without saving it; `None` if the id is unknown.
    fn with_entry<T>(&self, id: &Hash, change: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        self.book.lock().entry(id).map(change)
    }

    /// The proposals that this site knows, newest first.
    pub fn proposals(&self) -> Vec<ProposalView> {
        let (state, mut book) = (self.state(), self.book.lock());
        book.expire(now());
        book.entries.iter().rev().map(|entry| self.view(&state, entry)).collect()
    }

    fn view(&self, state: &State, entry: &Entry) -> ProposalView {
        let (validators, name) = (state.validators(), |site: &SiteId| self.context.name_of(site));
        let waiting = validators.iter().filter(|site| entry.is_pending() && !entry.approved_by.contains(site));
        let is_asked = validators.contains(&self.me()) && !entry.approved_by.contains(&self.me());
        ProposalView {
            proposal: entry.id,
            what: entry.what.clone(),
            action: entry.petition.action.clone(),
            proposer: entry.proposer,
            proposer_name: name(&entry.proposer),
            state: entry.state,
            created: entry.created,
            approved_by: entry.approved_by.iter().map(name).collect(),
            waiting_for: waiting.map(name).collect(),
            approvals_needed: state.quorum().needed(),
            blocked: entry.blocked.clone().filter(|_| entry.is_pending()),
            can_decide: entry.is_pending() && entry.decision.is_none() && is_asked,
        }
    }
}

fn conflict(error: impl Into<String>) -> ApiProblem {
    ApiProblem::new(Kind::Conflict, error)
}
