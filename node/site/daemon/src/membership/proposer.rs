//! The proposer's side: asks the validators until enough have approved, and has one of them append the record.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use godwit_api::acting;
use godwit_api::error::ApiProblem;
use godwit_api::view::{ProposalView, ProposedChange, SiteView};
use godwit_daemon_core::advice;
use godwit_daemon_core::advice::ENOUGH_VALIDATORS;
use godwit_daemon_core::history::describe::mesh_change;
use godwit_daemon_core::keeper::{Next, Outcome, notifications};
use godwit_ledger::state::State;
use godwit_net::{OpenError, Protocol};
use godwit_options::clock::now;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::operator::Mandate;
use godwit_protocol::record::amendment::{Amendment, MeshProposal};
use godwit_protocol::record::membership::{Change, Member, Membership, Proposal, Role};
use godwit_protocol::{Hash, Message, Millis, OperatorId, Signable, Signed, SiteId};

use super::book::Entry;
use super::preview::ChangePreview;
use super::wire::{self, Answer, Approval, Ask, OperatorApproval, Petition, Request};
use super::{Governance, conflict};

/// Interval between rounds of approval requests: `EAGER` during a proposal's first `EAGER_FOR`, while a command waits
/// for the outcome, then `SLOW`, while admins decide.
const EAGER: Duration = Duration::from_millis(200);
const EAGER_FOR: Millis = Millis(20_000);
const SLOW: Duration = Duration::from_secs(2);

/// The longest time for which a validator's departure waits until the mesh has taken its seat.
const HANDOVER: Millis = Millis(60_000);

impl Governance {
    async fn preview(&self, change: &Change) -> Result<ChangePreview, ApiProblem> {
        let snapshot = self.snapshots.latest().await?;
        Ok(ChangePreview::of(change, &snapshot.members(), &snapshot.sites(now(), &self.context.net)))
    }

    /// Describes a proposal for the admin, from this site's own view of the mesh.
    pub(super) async fn describe(&self, petition: &Petition) -> Result<String, ApiProblem> {
        let what = match &petition.action {
            ProposedChange::Membership(change) => self.preview(change).await?.what,
            ProposedChange::Mesh(change) => mesh_change(change),
        };
        let mandate = petition.mandate.map(|(operator, commands)| {
            format!(", for operator {}{}", operator.short(), if commands { ", whose sites it may command" } else { "" })
        });
        Ok([what.as_str(), mandate.as_deref().unwrap_or_default(), if petition.force { " (forced)" } else { "" }]
            .concat())
    }

    /// Creates a proposal that this site's admin has approved, or returns an identical pending one.
    pub(super) async fn propose(
        &self,
        action: ProposedChange,
        force: bool,
        mandate: Option<(OperatorId, bool)>,
    ) -> Result<ProposalView, ApiProblem> {
        let state = self.state();
        if state.member(&self.me()).is_none() {
            return Err(conflict("this site is not a member of the mesh"));
        }
        let refusal = match &action {
            ProposedChange::Membership(change) => advice::check_change(&state, change),
            ProposedChange::Mesh(change) => state
                .check_mesh_change(change)
                .map_err(|why| conflict(format!("the ledger would refuse the change: {why}"))),
        };
        if let Err(problem) = refusal
            && !self.hands_seat_on(&action).await
        {
            return Err(problem);
        }
        let petition = Petition { nonce: Hash(rand::random()), action, force, mandate };
        let what = self.describe(&petition).await?;
        let mut book = self.book.lock();
        book.expire(now());
        let is_same = |entry: &&Entry| {
            entry.is_pending()
                && entry.proposer == self.me()
                && entry.petition == Petition { nonce: entry.petition.nonce, ..petition.clone() }
        };
        if let Some(pending) = book.entries.iter().find(is_same) {
            return Ok(self.view(&state, pending));
        }
        let entry =
            Entry { decision: Some(true), approver: acting::current(), ..Entry::new(now(), self.me(), petition, what) };
        book.add(entry.clone())?;
        self.save(&book).inspect_err(|_| drop(book.entries.pop()))?;
        self.proposed.notify_one();
        Ok(self.view(&state, &entry))
    }

    /// Whether a change is this site's departure, and the mesh would first take its seat.
    async fn hands_seat_on(&self, action: &ProposedChange) -> bool {
        *action == ProposedChange::Membership(Change::Remove(self.me()))
            && self.validator.0.core(|core| super::seats::would_hand_on(core)).await == Ok(true)
    }

    /// The connected members whose promotion would give the mesh four validators.
    pub(super) async fn validator_candidates(&self) -> Result<Vec<SiteView>, ApiProblem> {
        let snapshot = self.snapshots.latest().await?;
        let (state, sites) = (snapshot.state.clone(), snapshot.sites(now(), &self.context.net));
        let lacking = ENOUGH_VALIDATORS.saturating_sub(state.validators().len());
        let chosen = candidates(&state, &sites, self.context.own_operator(), lacking);
        let after: Vec<SiteId> = state.validators().iter().copied().chain(chosen.iter().map(|it| it.site)).collect();
        if chosen.len() < lacking && state.quorum_of(&after).spare() == 0 {
            let error = format!(
                "four validators need {} more connected site(s); two or three validators are less \
                 available than one",
                lacking - chosen.len()
            );
            return Err(
                conflict(error).remedy("add sites with `godwit invite`; `godwit sites` shows which are connected")
            );
        }
        Ok(chosen)
    }

    /// Proposes the candidates as validators. They are promoted one after the other.
    pub(super) async fn promote(&self) -> Result<Vec<ProposalView>, ApiProblem> {
        let (chosen, state, mut proposals) = (self.validator_candidates().await?, self.state(), Vec::new());
        for site in chosen {
            let Some(member) = state.member(&site.site).cloned() else { continue };
            let change = Change::Put(Member { role: Role::Validator, ..member });
            proposals.push(self.propose(ProposedChange::Membership(change), false, None).await?);
        }
        Ok(proposals)
    }

    pub(super) fn collect_approvals(self: Arc<Self>) {
        let keeper =
            self.context.keepers.define("proposals", "collect the approvals of proposals").also_during_rebuild();
        keeper.woken_by(notifications(&self.proposed)).spawn(self, |this| Box::pin(this.poll_validators()));
    }

    /// Polls the validators for approvals of this site's pending proposals, oldest first.
    async fn poll_validators(&self) -> Outcome {
        let own: Vec<Entry> = {
            let mut book = self.book.lock();
            book.expire(now());
            book.entries.iter().filter(|entry| entry.is_pending() && entry.proposer == self.me()).cloned().collect()
        };
        for (index, entry) in own.iter().enumerate() {
            let blocked = if self.would_overtake(entry, &own[..index]) {
                Some("the promotion of one of this operator's sites comes first".to_owned())
            } else if now().since(entry.created) < HANDOVER && self.hands_seat_on(&entry.petition.action).await {
                Some("this site's seat passes on first".to_owned())
            } else {
                self.round(entry).await.err()
            };
            self.with_entry(&entry.id, |entry| entry.blocked = blocked);
        }
        let pause = |newest: &Entry| if now().since(newest.created) < EAGER_FOR { EAGER } else { SLOW };
        Ok(own.last().map(pause).map_or(Next::Idle, Next::After))
    }

    /// Whether a proposal would give another operator a vote on the pending promotion of one of this operator's sites.
    fn would_overtake(&self, entry: &Entry, earlier: &[Entry]) -> bool {
        let (state, own) = (self.state(), self.context.own_operator());
        let promotes_own = |entry: &Entry| match &entry.petition.action {
            ProposedChange::Membership(Change::Put(member))
                if member.role == Role::Validator && !state.validators().contains(&member.site) =>
            {
                Some(own.is_some() && state.operator_of(&member.site) == own)
            }
            _ => None,
        };
        promotes_own(entry) == Some(false) && earlier.iter().any(|one| promotes_own(one) == Some(true))
    }

    /// Asks all validators once, and appends the record if a quorum approves. The error says what blocks the proposal.
    async fn round(&self, entry: &Entry) -> Result<(), String> {
        let state = self.state();
        if self.with_entry(&entry.id, |entry| entry.is_pending()) != Some(true) {
            return Ok(());
        }
        let (validators, epoch) = (state.validators(), state.membership_epoch());
        let mut operators: Vec<OperatorApproval> = self.endorse(entry, epoch).into_iter().collect();
        let mut answers = self.ask_all(&state, entry, &operators).await;
        let known = operators.len();
        operators.extend(answers.iter().filter_map(|(site, answer)| match answer {
            Answer::Approved(_, Some(operator)) if *site != self.me() => Some((**operator).clone()),
            _ => None,
        }));
        if operators.len() > known {
            answers = self.ask_all(&state, entry, &operators).await;
        }
        let (message, approvers) = record(&state, &entry.petition.action, &answers);
        self.keep(entry, &approvers, &operators)?;
        let what = self.describe(&entry.petition).await.map_err(|problem| problem.error)?;
        self.with_entry(&entry.id, |entry| entry.redescribe(what));
        let rejections = answers.values().filter(|answer| matches!(answer, Answer::Rejected)).count();
        if !state.quorum().is_met(validators.len() - rejections) {
            self.withdraw(&entry.id).await;
            return Ok(());
        }
        let obstacle = |(site, answer): (&SiteId, &Answer)| match answer {
            Answer::Blocked(why) => Some(format!("{}: {why}", self.context.name_of(site))),
            Answer::Rejected => Some(format!("{} has rejected it", self.context.name_of(site))),
            _ => None,
        };
        let Some(appender) =
            approvers.iter().min_by_key(|site| **site != self.me()).filter(|_| state.quorum().is_met(approvers.len()))
        else {
            // A validator that is down blocks nothing while enough admins can still approve.
            let waiting = answers.values().filter(|answer| matches!(answer, Answer::Waiting)).count();
            let is_blocked = !state.quorum().is_met(approvers.len() + waiting);
            return answers.iter().find_map(obstacle).filter(|_| is_blocked).map_or(Ok(()), Err);
        };
        if let (ProposedChange::Membership(change), false) = (&entry.petition.action, entry.petition.force) {
            let preview = self.preview(change).await.map_err(|problem| problem.error)?;
            preview.fatal.or(preview.lagging).map_or(Ok(()), Err)?;
        }
        // The admin may have withdrawn the proposal while the validators were asked.
        if self.with_entry(&entry.id, |entry| entry.is_pending()) != Some(true) {
            return Ok(());
        }
        let answer =
            self.ask(*appender, Request::Append { message: Box::new(message), force: entry.petition.force }).await;
        obstacle((appender, &answer)).map_or(Ok(()), Err)
    }

    /// Records the approving validators, and saves the new member's mandate before its admission commits.
    fn keep(&self, entry: &Entry, approvers: &[SiteId], operators: &[OperatorApproval]) -> Result<(), String> {
        let mut book = self.book.lock();
        let Some(kept) = book.entry(&entry.id) else { return Ok(()) };
        kept.approved_by = approvers.to_vec();
        let is_wanted = |mandate: &Signed<Mandate>| {
            entry.petition.mandate.is_some_and(|(operator, _)| operator == mandate.author)
                && mandate.clone().verify(&self.context.net.mesh()).is_ok()
        };
        let mandate = operators.iter().filter_map(|operator| operator.mandate.clone()).find(is_wanted);
        if kept.mandate.is_some() || mandate.is_none() {
            return Ok(());
        }
        kept.mandate = mandate;
        self.save(&book).map_err(|problem| problem.error)
    }

    /// Ends a proposal of this site, here and at the validators that can be reached.
    pub(super) async fn withdraw(&self, id: &Hash) {
        self.answer(self.me(), Request::Withdraw(*id)).await;
        join_all(self.state().validators().iter().map(|site| self.ask(*site, Request::Withdraw(*id)))).await;
    }

    /// Makes a change that the validators approve without their admins, in answer to `request`.
    pub(super) async fn enact(
        &self,
        state: &State,
        action: &ProposedChange,
        request: Request,
    ) -> Result<(), ApiProblem> {
        let is_heard = |site: &SiteId| !self.context.net.is_silent(site) || *site == self.me();
        let heard: Vec<SiteId> = state.validators().iter().copied().filter(is_heard).collect();
        let answers = join_all(heard.iter().map(|site| self.ask(*site, request.clone()))).await;
        let (message, approvers) = record(state, action, &heard.into_iter().zip(answers).collect());
        if !state.quorum().is_met(approvers.len()) {
            return Err(conflict(format!("{} of {} validators approve", approvers.len(), state.quorum().needed())));
        }
        self.append(message, false).await
    }

    async fn ask_all(&self, state: &State, entry: &Entry, operators: &[OperatorApproval]) -> BTreeMap<SiteId, Answer> {
        let request = Request::Approve(Box::new(Ask {
            petition: entry.petition.clone(),
            epoch: state.membership_epoch(),
            endorsements: List::first(operators.iter().map(|operator| operator.endorsement.clone())),
            mandate: self.context.mandate(),
            approved_by: List::first(entry.approved_by.iter().copied()),
        }));
        let answers = join_all(state.validators().iter().map(|site| self.ask(*site, request.clone()))).await;
        state.validators().iter().copied().zip(answers).collect()
    }

    pub(super) async fn ask(&self, site: SiteId, request: Request) -> Answer {
        if site == self.me() {
            return self.answer(site, request).await;
        }
        let why = match self.context.net.open(site, Protocol::Proposal).await {
            Ok(mut stream) => match wire::ask(&mut stream, wire::PROPOSAL_MAX, &request).await {
                Ok(answer) => return answer,
                Err(_) => "it does not answer",
            },
            Err(OpenError::Unsupported { .. }) => {
                "its godwit is too old for this: upgrade it, or carry files with `--print`"
            }
            Err(_) => "it is not connected",
        };
        Answer::Blocked(Text::clipped(why))
    }
}

/// Picks at most `count` connected members to promote. Prefers those of the operator `own`, then those without a relay,
/// then clusters and networks without a validator.
fn candidates(state: &State, sites: &[SiteView], own: Option<OperatorId>, count: usize) -> Vec<SiteView> {
    let network = |site: &SiteView| site.capacity.as_ref().map(|capacity| capacity.network.clone());
    let mut networks: Vec<_> = sites.iter().filter(|site| site.role == Role::Validator).map(network).collect();
    let cluster = |site: &SiteView| site.announced.as_ref()?.cluster.clone();
    let mut clusters: Vec<_> = sites.iter().filter(|site| site.role == Role::Validator).filter_map(cluster).collect();
    let mut left: Vec<&SiteView> =
        sites.iter().filter(|site| site.connected && advice::is_promotable(state, &site.site)).collect();
    let mut chosen = Vec::new();
    while chosen.len() < count
        && let Some(next) = left.iter().copied().min_by_key(|site| {
            let has_vote = cluster(site).is_some_and(|name| clusters.contains(&name));
            (site.operator != own, site.relay.is_some(), has_vote, networks.contains(&network(site)), &site.name)
        })
    {
        left.retain(|site| site.site != next.site);
        networks.push(network(next));
        clusters.extend(cluster(next));
        chosen.push(next.clone());
    }
    chosen
}

/// Builds the record from the valid approvals, and lists their authors. One bad approval would make the ledger refuse the record.
fn record(state: &State, action: &ProposedChange, answers: &BTreeMap<SiteId, Answer>) -> (Message, Vec<SiteId>) {
    fn valid<T: Signable<Author = SiteId> + Clone + PartialEq>(
        state: &State,
        proposal: &T,
        answers: &BTreeMap<SiteId, Answer>,
        of_kind: fn(&Approval) -> Option<&Signed<T>>,
    ) -> (Vec<Signed<T>>, Vec<SiteId>) {
        let valid = |(site, answer): (&SiteId, &Answer)| {
            let Answer::Approved(approval, _) = answer else { return None };
            let signed = of_kind(approval).filter(|signed| signed.author == *site && signed.body == *proposal)?;
            Some((signed.clone().verify(&state.mesh()).ok()?.into_signed(), *site))
        };
        answers.iter().filter_map(valid).unzip()
    }
    let epoch = state.membership_epoch();
    match action.clone() {
        ProposedChange::Membership(change) => {
            let proposal = Proposal { epoch, change };
            let (approvals, sites) = valid(state, &proposal, answers, |one| {
                if let Approval::Membership(signed) = one { Some(signed) } else { None }
            });
            (Message::Membership(Membership { proposal, approvals: List::first(approvals) }), sites)
        }
        ProposedChange::Mesh(change) => {
            let proposal = MeshProposal { epoch, change, attributes: Attributes::default() };
            let (approvals, sites) =
                valid(
                    state,
                    &proposal,
                    answers,
                    |one| if let Approval::Mesh(signed) = one { Some(signed) } else { None },
                );
            (Message::Amend(Amendment { proposal, approvals: List::first(approvals) }), sites)
        }
    }
}
