//! Issues invitations, and proposes the admission of the site that presents one.
//!
//! Invariant: an invitation is recorded on disk as used by one site before that site's admission is proposed.

use std::time::Duration;

use ed25519_dalek::SigningKey;
use godwit_api::acting;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{InvitationState, InvitationView, Invite, Invited, ProposalState, ProposedChange};
use godwit_config::storage::layout::INVITATIONS;
use godwit_config::storage::{genesis, json};
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::recover::recovery_of;
use godwit_ledger::state::State;
use godwit_net::identity::peer_of;
use godwit_options::clock::now;
use godwit_protocol::actor::Actor;
use godwit_protocol::record::membership::{Change, Member, Role};
use godwit_protocol::{Hash, Millis, Signed, SiteId, Time};
use serde::{Deserialize, Serialize};
use tracing::info;

use super::wire::{Admission, Application, Invitation, Token, Welcome};
use super::{Governance, conflict};
use crate::problem::unsaved;

const LIFETIME: Millis = Invite::LIFETIME;
const LONGEST: Millis = Millis(7 * 86_400_000);

/// An invitation's holder can connect for this long after the expiry, to be told why it is refused.
const REMEMBERED: Millis = Millis(30 * 86_400_000);

const ISSUED_MAX: usize = 1_024;

/// Delay before each answer to a join request. With at most two streams for an invitation, it limits the holder's request rate.
const PACE: Duration = Duration::from_millis(200);

/// Maximum number of peer addresses that are sent to a new member.
const PEERS_MAX: usize = 16;

/// An invitation without its secret.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Issued {
    key: SiteId,
    role: Role,
    commands: bool,
    expires: Time,
    revoked: bool,
    used_by: Option<Application>,
    /// The id of the latest proposal to admit the site in `used_by`.
    proposal: Option<Hash>,
    #[serde(default)]
    by: Option<Actor>,
}

impl Issued {
    fn state(&self) -> InvitationState {
        match self.used_by {
            Some(_) => InvitationState::Used,
            None if self.revoked => InvitationState::Revoked,
            None if self.expires <= now() => InvitationState::Expired,
            None => InvitationState::Open,
        }
    }
}

fn spent(error: &str) -> ApiProblem {
    conflict(error).remedy("get a new one with `godwit invite` at the inviting site")
}

impl Governance {
    pub(super) fn admit_invited(&self, all: &[Issued]) {
        self.context.net.admit_invited(all.iter().map(|issued| issued.key).chain(self.state().banned()).collect());
    }

    /// Changes the invitations on disk, then in memory.
    fn change_invitations<T>(
        &self,
        change: impl FnOnce(&mut Vec<Issued>) -> Result<T, ApiProblem>,
    ) -> Result<T, ApiProblem> {
        let mut all = self.invitations.lock();
        let mut changed = all.clone();
        let result = change(&mut changed)?;
        json::write(&self.context.config.data_dir.join(INVITATIONS), &changed).map_err(unsaved)?;
        self.admit_invited(&changed);
        *all = changed;
        Ok(result)
    }

    pub(super) fn invitations(&self) -> Vec<InvitationView> {
        let view = |issued: &Issued| InvitationView {
            invitation: issued.key,
            role: issued.role,
            state: issued.state(),
            used_by: issued.used_by.as_ref().map(|application| application.member.name.to_string()),
            expires: issued.expires,
        };
        self.invitations.lock().iter().rev().map(view).collect()
    }

    pub(super) fn invite(&self, invite: &Invite) -> Result<Invited, ApiProblem> {
        let (role, lifetime) = (invite.role.unwrap_or(Role::Member), invite.expires_ms.unwrap_or(LIFETIME));
        if role == Role::Validator {
            return Err(ApiProblem::new(Kind::Invalid, "a site joins as a member or an observer")
                .remedy("promote it afterwards: `godwit member promote`"));
        }
        if !(Millis(1)..=LONGEST).contains(&lifetime) {
            return Err(ApiProblem::new(Kind::Invalid, "an invitation lasts for at most seven days"));
        }
        let state = self.state();
        let me = state.member(&self.me()).filter(|me| state.is_eligible(&me.site));
        let me =
            me.ok_or_else(|| conflict("only a member or validator can invite").remedy("invite at another site"))?;
        let (secret, expires) = (Hash(rand::random()), now().after(lifetime));
        let key = SiteId::from(SigningKey::from_bytes(&secret.0).verifying_key());
        let operator = self.context.own_operator().or(self.context.config.operators.first().copied());
        let invitation =
            Invitation { mesh: state.mesh(), addresses: me.addresses.clone(), operator, role, expires, secret };
        let signed =
            Signed::sign(&state.mesh(), &self.context.key, invitation).map_err(|error| ApiProblem::failed(&error))?;
        self.change_invitations(|all| {
            all.retain(|issued| now().since(issued.expires) < REMEMBERED);
            if all.len() >= ISSUED_MAX {
                let oldest = all.iter().position(|issued| issued.state() != InvitationState::Open);
                all.remove(
                    oldest
                        .ok_or_else(|| conflict(format!("{ISSUED_MAX} invitations are open")).remedy("revoke some"))?,
                );
            }
            let commands = invite.commands.unwrap_or(true);
            all.push(Issued {
                key,
                role,
                commands,
                expires,
                revoked: false,
                used_by: None,
                proposal: None,
                by: acting::current(),
            });
            Ok(())
        })?;
        let token = Token(signed.into_signed()).to_string();
        let needs_approval = self.context.operator.key.is_none() && state.validators() != [self.me()];
        Ok(Invited { invitation: key, command: format!("godwit join {token}"), token, expires, needs_approval })
    }

    pub(super) fn revoke(&self, key: &SiteId) -> Result<(), ApiProblem> {
        self.change_invitations(|all| {
            match all.iter_mut().find(|issued| issued.key == *key && issued.used_by.is_none()) {
                Some(issued) => {
                    issued.revoked = true;
                    Ok(())
                }
                None => Err(conflict("the invitation was used already").remedy(
                    "reject the admission with `godwit member reject`, or remove the site with `godwit member remove`",
                )),
            }
        })
    }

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
        let (issued, application) = self.claim(&state, key, signed.into_signed().body)?;
        let entry = issued.proposal.and_then(|id| self.with_entry(&id, |entry| entry.clone()));
        if self.state().member(&application.member.site).is_some() {
            let mut welcome = welcome(&state, self.me(), entry.and_then(|entry| entry.mandate))?;
            if state.last_recovery().is_some() {
                let links = self.lineage().await.into_iter().flat_map(|chain| chain.links.into_inner());
                let recoveries = links.filter(|link| recovery_of(&link.record.body.message).is_some());
                welcome.recoveries = recoveries.map(|link| link.header.hash()).collect();
            }
            return Ok(Admission::Admitted(Box::new(welcome)));
        }
        match entry.as_ref().map(|entry| (entry, entry.state)) {
            Some((entry, ProposalState::Pending)) => return Ok(Admission::Pending(Box::new(self.view(&state, entry)))),
            Some((_, ProposalState::Rejected)) => return Err(spent("the validators have rejected the admission")),
            Some((_, ProposalState::Expired)) => return Err(spent("the admission was not approved in time")),
            Some((_, ProposalState::Superseded)) if now() < issued.expires => {}
            None if issued.proposal.is_none() => {}
            _ => return Err(spent("the invitation was used already")),
        }
        let is_ours = !application.independent && application.member.role != Role::Observer;
        let operator =
            self.context.own_operator().or(self.context.config.operators.first().copied()).filter(|_| is_ours);
        let action = ProposedChange::Membership(Change::Put(application.member));
        let proposing = self.propose(action, false, operator.map(|operator| (operator, issued.commands)));
        let proposal = acting::scope(issued.by.clone(), proposing).await?;
        self.change_invitations(|all| {
            all.iter_mut()
                .filter(|issued| issued.key == key)
                .for_each(|issued| issued.proposal = Some(proposal.proposal));
            Ok(())
        })?;
        Ok(Admission::Pending(Box::new(proposal)))
    }

    /// Marks an invitation as used by the applicant, who may repeat the request. Returns the invitation and its first
    /// application.
    fn claim(&self, state: &State, key: SiteId, application: Application) -> Result<(Issued, Application), ApiProblem> {
        let member = &application.member;
        let known = self.invitations.lock().iter().find(|issued| issued.key == key).cloned();
        if let Some(issued) = known
            && let Some(first) = issued.used_by.clone().filter(|first| first.member.site == member.site)
        {
            return Ok((issued, first));
        }
        self.change_invitations(|all| {
            let is_name = |issued: &Issued| {
                let pending = issued.proposal.and_then(|id| self.with_entry(&id, |entry| entry.is_pending()));
                pending == Some(true) && issued.used_by.as_ref().is_some_and(|other| other.member.name == member.name)
            };
            let is_taken = state.members().any(|other| other.name == member.name) || all.iter().any(is_name);
            let issued =
                all.iter_mut().find(|issued| issued.key == key).ok_or_else(|| spent("the invitation is unknown"))?;
            match issued.state() {
                InvitationState::Open => {}
                InvitationState::Used => return Err(spent("the invitation was used already")),
                InvitationState::Expired => return Err(spent("the invitation has expired")),
                InvitationState::Revoked => return Err(spent("the invitation was revoked")),
            }
            check_applicant(state, issued.role, member, is_taken)?;
            info!(name = %member.name, site = %member.site, invitation = %key.short(), "an invitation was used");
            issued.used_by = Some(application.clone());
            Ok((issued.clone(), application.clone()))
        })
    }
}

fn check_applicant(state: &State, invited_as: Role, member: &Member, is_name_taken: bool) -> Result<(), ApiProblem> {
    if state.is_banned(&member.site) {
        return Err(
            conflict("a recovery has banned this site's key").remedy("join with a new key and an empty data directory")
        );
    }
    if state.member(&member.site).is_some() {
        return Err(conflict("this site is a member of the mesh already").remedy("start it with `godwit up`"));
    }
    if member.role != invited_as && member.role != Role::Observer {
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
    })
}
