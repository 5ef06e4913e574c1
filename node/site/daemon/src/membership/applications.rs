//! Answers the holder of an invitation, and proposes the admission of its site.
//!
//! Invariant: a site's use of an invitation is on disk before that site's admission is proposed.

use std::time::Duration;

use godwit_api::acting;
use godwit_api::error::{ApiProblem, Code, Kind};
use godwit_api::view::{InvitationState, ProposalState, ProposedChange};
use godwit_config::storage::genesis;
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::recover::recovery_of;
use godwit_ledger::state::State;
use godwit_net::identity::peer_of;
use godwit_options::clock::now;
use godwit_protocol::bounded::Text;
use godwit_protocol::record::membership::{Change, Member, Role};
use godwit_protocol::{Signed, SiteId};
use tracing::info;

use super::invitations::{find, spent};
use super::issued::{Issued, Use};
use super::wire::{Admission, Application, Welcome};
use super::{Governance, conflict};

/// Delay before each answer to a join request. With at most two streams for an invitation, it limits the holder's request rate.
const PACE: Duration = Duration::from_millis(200);

/// Maximum number of peer addresses that are sent to a new member.
const PEERS_MAX: usize = 16;

impl Governance {
    /// Answers a join request from the holder of the invitation with this key.
    pub(super) async fn apply(&self, key: SiteId, application: Signed<Application>) -> Admission {
        tokio::time::sleep(PACE).await;
        self.consider_application(key, application).await.unwrap_or_else(Admission::Refused)
    }

    async fn consider_application(&self, key: SiteId, signed: Signed<Application>) -> Result<Admission, ApiProblem> {
        let state = self.state();
        let signed = signed
            .verify(&state.mesh())
            .ok()
            .filter(|it| it.author == it.body.member.site && it.body.invitation == key);
        let signed =
            signed.ok_or_else(|| ApiProblem::new(Kind::Invalid, "the application is not signed by the new site"))?;
        let (application, mut issued) = (signed.into_signed().body, find(&mut self.invitations.lock(), &key)?.clone());
        let Some(used) = issued.use_of(&application.member.site).cloned() else {
            return self.propose_admission(&issued, self.claim(key, application)?).await;
        };
        let entry = used.proposal.and_then(|id| self.with_entry(&id, |entry| entry.clone()));
        if self.state().member(&application.member.site).is_some() {
            let mut welcome = welcome(&state, self.me(), entry.and_then(|entry| entry.mandate), issued.ephemeral)?;
            if state.last_recovery().is_some() {
                let links = self.lineage().await.into_iter().flat_map(|chain| chain.links.into_inner());
                let recoveries = links.filter(|link| recovery_of(&link.record.body.message).is_some());
                welcome.recoveries = recoveries.map(|link| link.header.hash()).collect();
            }
            return Ok(Admission::Admitted(Box::new(welcome)));
        }
        let application = match entry.as_ref().map(|entry| (entry, entry.state)) {
            Some((entry, ProposalState::Pending)) => return Ok(Admission::Pending(Box::new(self.view(&state, entry)))),
            Some((_, ProposalState::Rejected)) => return Err(spent("the validators have rejected the admission")),
            Some((_, ProposalState::Expired)) => return Err(spent("the admission was not approved in time")),
            Some((_, ProposalState::Superseded)) if now() < issued.expires && !issued.revoked => used.used_by,
            None if used.proposal.is_none() && !issued.revoked => used.used_by,
            // A site that was removed needs a further use.
            _ => self.claim(key, application)?,
        };
        self.propose_admission(&issued, application).await
    }

    async fn propose_admission(&self, issued: &Issued, application: Application) -> Result<Admission, ApiProblem> {
        let site = application.member.site;
        let is_ours = !application.independent && application.member.role != Role::Observer;
        let operator =
            self.context.own_operator().or(self.context.config.operators.first().copied()).filter(|_| is_ours);
        let action = ProposedChange::Membership(Change::Put(application.member));
        let proposing = self.propose(action, false, operator.map(|operator| (operator, issued.commands)));
        let proposal = acting::scope(issued.by.clone(), proposing).await?;
        self.change_invitations(|all| {
            if let Some(used) = find(all, &issued.key)?.use_of(&site) {
                used.proposal = Some(proposal.proposal);
            }
            Ok(())
        })?;
        Ok(Admission::Pending(Box::new(proposal)))
    }

    /// Spends one use of an invitation on the applicant. Returns the application with the name that the site gets.
    fn claim(&self, key: SiteId, mut application: Application) -> Result<Application, ApiProblem> {
        self.change_invitations(|all| {
            let issued = find(all, &key)?.clone();
            match issued.state() {
                InvitationState::Open => {}
                InvitationState::Used => return Err(spent("the invitation was used already")),
                InvitationState::Expired => return Err(spent("the invitation has expired")),
                InvitationState::Revoked => return Err(spent("the invitation was revoked")),
            }
            let member = &mut application.member;
            // The machines of one disk image often have the same host name.
            if issued.allowed_uses > 1 && self.is_name_taken(all, member) {
                let stem = Text::<56>::clipped(member.name.as_str());
                member.name = Text::clipped(&format!("{stem}-{}", &member.site.to_string()[..6]));
            }
            check_applicant(&self.state(), &issued, member, self.is_name_taken(all, member))?;
            if !self.book.lock().has_room_for_admission(self.me()) {
                return Err(ApiProblem::new(Kind::Unavailable, "too many admissions are pending at the inviting site")
                    .remedy("`godwit member pending` shows there what they wait for"));
            }
            info!(name = %member.name, site = %member.site, invitation = %key.short(), "an invitation was used");
            find(all, &key)?.add_use(Use { used_by: application.clone(), proposal: None });
            Ok(application)
        })
    }

    /// Whether a member, or another site whose admission is under way, has an applicant's name.
    fn is_name_taken(&self, all: &[Issued], applicant: &Member) -> bool {
        let is_namesake = |other: &Member| other.name == applicant.name && other.site != applicant.site;
        let is_under_way = |issued: &Issued, used: &Use| match used.proposal {
            Some(id) => self.with_entry(&id, |entry| entry.is_pending()) == Some(true),
            None => now() < issued.expires && !issued.revoked,
        };
        all.iter()
            .any(|issued| issued.uses().any(|used| is_namesake(&used.used_by.member) && is_under_way(issued, used)))
            || self.state().members().any(is_namesake)
    }
}

fn check_applicant(state: &State, issued: &Issued, member: &Member, is_name_taken: bool) -> Result<(), ApiProblem> {
    if state.is_banned(&member.site) {
        return Err(
            conflict("a recovery has banned this site's key").remedy("join with a new key and an empty data directory")
        );
    }
    if state.member(&member.site).is_some() {
        return Err(conflict("this site is a member of the mesh already")
            .code(Code::AlreadyMember)
            .remedy("start it with `godwit up`"));
    }
    if member.role != issued.role && (member.role != Role::Observer || issued.ephemeral) {
        return Err(conflict("the invitation does not give that role").remedy("leave `--role` out"));
    }
    if is_name_taken || member.name.as_str().trim().is_empty() {
        return Err(conflict(format!("the name `{}` is empty, or taken by another site", member.name))
            .remedy("join with another `--name`; the invitation is still open"));
    }
    Ok(())
}

fn welcome(
    state: &State,
    inviter: SiteId,
    mandate: Option<Signed<godwit_protocol::operator::Mandate>>,
    ephemeral: bool,
) -> Result<Welcome, ApiProblem> {
    let founding = VersionedGenesis::of_mesh(state.founding(), &state.mesh());
    let founding =
        founding.ok_or_else(|| ApiProblem::new(Kind::Failed, "the ledger's genesis does not give its mesh id"))?;
    let others = state.validators().iter().filter(|site| **site != inviter);
    let members =
        std::iter::once(&inviter).chain(others).filter_map(|site| Some((state.member(site)?, peer_of(site).ok()?)));
    let peers =
        members.flat_map(|(member, peer)| member.addresses.iter().map(move |address| format!("{address}/p2p/{peer}")));
    Ok(Welcome {
        genesis: genesis::to_text(&founding),
        mandate,
        peers: peers.take(PEERS_MAX).collect(),
        recoveries: Vec::new(),
        ephemeral,
    })
}
