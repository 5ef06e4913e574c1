//! A validator's side of a proposal: shows it to the admin, signs it once it is authorized, and appends the record.

use godwit_api::acting;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{ProposalState, ProposalView, ProposedChange};
use godwit_ledger::state::State;
use godwit_options::clock::now;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::Text;
use godwit_protocol::operator::Mandate;
use godwit_protocol::record::amendment::MeshProposal;
use godwit_protocol::record::membership::{Change, Proposal};
use godwit_protocol::{Hash, Message, OperatorId, Signed, SiteId, Verified};
use tracing::info;

use super::book::Entry;
use super::wire::{Answer, Approval, Ask, Endorsement, OperatorApproval, Request};
use super::{Governance, conflict};

impl Governance {
    /// Answers a proposer, which may be this site.
    pub(super) async fn answer(&self, from: SiteId, request: Request) -> Answer {
        let answer = match request {
            Request::Approve(ask) => self.consider(from, *ask).await,
            Request::Append { message, force } => self.append(*message, force).await.map(|()| Answer::Done),
            Request::Seat { epoch, seating } => self.approve_seats(from, epoch, seating).await,
            Request::Expire { epoch, site } => self.approve_expiry(from, epoch, site).await,
            Request::Recover(step) => self.take_part(from, *step).await,
            Request::Withdraw(id) => self.withdrawn(from, &id).map(|()| Answer::Done),
        };
        answer.unwrap_or_else(|problem| Answer::Blocked(Text::clipped(&problem.error)))
    }

    async fn consider(&self, from: SiteId, ask: Ask) -> Result<Answer, ApiProblem> {
        let state = self.state();
        if !state.is_eligible(&from) && ask.petition.action != ProposedChange::Membership(Change::Remove(from)) {
            return Err(conflict("an observer or a suspended member may propose only its own removal"));
        }
        let entry = self.note(from, &ask).await?;
        let approves = match entry.decision {
            _ if !entry.is_pending() => return Err(conflict("the proposal has ended there")),
            Some(decision) => decision,
            None if self.is_endorsed(&state, &entry, &ask) => true,
            None => return Ok(Answer::Waiting),
        };
        if !approves {
            return Ok(Answer::Rejected);
        }
        let approval = self.sign(entry.petition.action.clone(), ask.epoch, entry.petition.force).await?;
        self.with_entry(&entry.id, |entry| {
            if !entry.approved_by.contains(&self.me()) {
                entry.approved_by.push(self.me());
            }
        });
        Ok(Answer::Approved(Box::new(approval), self.endorse(&entry, ask.epoch).map(Box::new)))
    }

    /// Stores a proposal unless it is already known, and returns its entry.
    async fn note(&self, from: SiteId, ask: &Ask) -> Result<Entry, ApiProblem> {
        let id = ask.petition.id(&from);
        let what = self.describe(&ask.petition).await?;
        let mut book = self.book.lock();
        // Require the same epoch: at a site that is catching up, an old membership change would supersede the new entry.
        if book.epoch != ask.epoch {
            return Err(conflict(format!("its ledger is at membership epoch {}, not {}", book.epoch, ask.epoch)));
        }
        book.expire(now());
        if book.entry(&id).is_none() {
            info!(proposal = %id.short(), from = self.context.name_of(&from), what, "a proposal has arrived");
            book.add(Entry::new(now(), from, ask.petition.clone(), what.clone()))?;
            self.save(&book)?;
        }
        let entry = book.entry(&id).ok_or_else(|| conflict("the proposal has ended there"))?;
        entry.redescribe(what);
        entry.approved_by = ask.approved_by.iter().copied().filter(|site| *site != self.me()).collect();
        Ok(entry.clone())
    }

    /// Whether a proposal is approved without this site's admin: a trusted operator endorsed it, or it is a permitted
    /// self-removal.
    fn is_endorsed(&self, state: &State, entry: &Entry, ask: &Ask) -> bool {
        let obeys = |operator: OperatorId| {
            (self.context.own_operator() == Some(operator) || self.context.config.operators.contains(&operator))
                && !state.is_replaced(operator)
        };
        let meant = Endorsement { proposal: entry.id, epoch: ask.epoch };
        let endorses = |one: &Signed<Endorsement>| {
            one.body == meant && obeys(one.author) && one.clone().verify(&state.mesh()).is_ok()
        };
        // A validator's departure lowers the mesh's fault tolerance, so the admins of other operators must approve it.
        let is_ours = |mandate: &Signed<Mandate>| {
            mandate.body.site == entry.proposer
                && obeys(mandate.author)
                && !state.is_void(mandate)
                && mandate.clone().verify(&state.mesh()).is_ok()
        };
        let may_leave = !state.validators().contains(&entry.proposer) || ask.mandate.as_ref().is_some_and(is_ours);
        ask.endorsements.iter().any(endorses) || (entry.is_departure() && may_leave)
    }

    /// Has the event loop check and sign the change, as for a proposal that came as a file.
    pub(super) async fn sign(&self, action: ProposedChange, epoch: u64, force: bool) -> Result<Approval, ApiProblem> {
        match action {
            ProposedChange::Membership(change) => {
                self.validator.clone().approve(Proposal { epoch, change }).await.map(Approval::Membership)
            }
            ProposedChange::Mesh(change) => {
                let proposal = MeshProposal { epoch, change, attributes: Attributes::default() };
                self.validator.clone().approve_amendment(proposal, force).await.map(Approval::Mesh)
            }
        }
    }

    /// Endorses a proposal with the operator key, if this site has that key and its admin has approved.
    pub(super) fn endorse(&self, entry: &Entry, epoch: u64) -> Option<OperatorApproval> {
        let (key, mesh) =
            (self.context.operator.key.as_ref().filter(|_| entry.decision == Some(true))?, self.context.net.mesh());
        let endorsement = Signed::sign(&mesh, key, Endorsement { proposal: entry.id, epoch }).ok()?.into_signed();
        let mandate = match (&entry.petition.action, entry.petition.mandate) {
            (ProposedChange::Membership(Change::Put(member)), Some((operator, commands)))
                if operator == endorsement.author =>
            {
                Signed::sign(&mesh, key, Mandate { site: member.site, commands }).ok().map(Verified::into_signed)
            }
            _ => None,
        };
        Some(OperatorApproval { endorsement, mandate })
    }

    /// Submits a membership change or an amendment. The ledger checks its approvals.
    pub(super) async fn append(&self, message: Message, force: bool) -> Result<(), ApiProblem> {
        let appended = match message {
            Message::Membership(_) => self.validator.clone().submit(message).await,
            Message::Amend(amendment) => self.validator.clone().amend(amendment, force).await,
            _ => Err(ApiProblem::new(Kind::Invalid, "the record is no approved change")),
        };
        appended.map(drop)
    }

    fn withdrawn(&self, from: SiteId, id: &Hash) -> Result<(), ApiProblem> {
        let mut book = self.book.lock();
        let Some(entry) = book.entry(id).filter(|entry| entry.proposer == from && entry.is_pending()) else {
            return Ok(());
        };
        entry.state = ProposalState::Rejected;
        self.save(&book)
    }

    /// Records the admin's decision, which the proposer collects with its next request.
    pub(super) async fn decide(&self, id: &Hash, approves: bool) -> Result<ProposalView, ApiProblem> {
        let decided = {
            let mut book = self.book.lock();
            book.expire(now());
            let entry = book.entry(id).filter(|entry| entry.is_pending());
            let entry = entry
                .ok_or_else(|| conflict("the proposal has ended").remedy("`godwit member pending --all` shows how"))?;
            let before = entry.decision.replace(approves);
            entry.approver = entry.approver.take().or_else(acting::current).filter(|_| approves);
            let decided = entry.clone();
            if let Err(problem) = self.save(&book) {
                book.entry(id).into_iter().for_each(|entry| entry.decision = before);
                return Err(problem);
            }
            decided
        };
        if !approves && decided.proposer == self.me() {
            self.withdraw(id).await;
        }
        Ok(self.view(&self.state(), &self.with_entry(id, |entry| entry.clone()).unwrap_or(decided)))
    }
}
