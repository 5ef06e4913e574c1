//! Issues, lists and revokes the invitations of sites.

use ed25519_dalek::SigningKey;
use godwit_api::acting;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{InvitationState, InvitationView, Invite, Invited};
use godwit_config::storage::json;
use godwit_config::storage::layout::INVITATIONS;
use godwit_daemon_core::problem::unsaved;
use godwit_ledger::state::State;
use godwit_options::clock::now;
use godwit_protocol::record::membership::Role;
use godwit_protocol::{Hash, Millis, Signed, SiteId};

use super::issued::Issued;
use super::wire::{Invitation, Token};
use super::{Governance, conflict};

const LONGEST: Millis = Millis(7 * 86_400_000);

/// The longest lifetime of an invitation with several uses, which may be part of a disk image.
const LONGEST_SHARED: Millis = Millis(365 * 86_400_000);

/// The most uses of one invitation. Each is stored, and the file is written whole.
const USES_MAX: usize = 1_000;

/// An invitation's holder can connect for this long after the expiry, to be told why it is refused.
const REMEMBERED: Millis = Millis(30 * 86_400_000);

const ISSUED_MAX: usize = 1_024;

pub(super) fn find<'a>(all: &'a mut [Issued], key: &SiteId) -> Result<&'a mut Issued, ApiProblem> {
    all.iter_mut().find(|issued| issued.key == *key).ok_or_else(|| spent("the invitation is unknown"))
}

pub(super) fn spent(error: &str) -> ApiProblem {
    conflict(error).remedy("get a new one with `godwit invite` at the inviting site")
}

impl Governance {
    pub(super) fn admit_invited(&self, all: &[Issued]) {
        self.context.net.admit_invited(all.iter().map(|issued| issued.key).chain(self.state().banned()).collect());
    }

    /// Changes the invitations on disk, then in memory.
    pub(super) fn change_invitations<T>(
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
        self.invitations.lock().iter().rev().map(Issued::view).collect()
    }

    pub(super) fn invite(&self, terms: &Invite) -> Result<Invited, ApiProblem> {
        let (state, lifetime) = (self.state(), terms.expires_ms.unwrap_or(Invite::LIFETIME));
        let me = state.member(&self.me()).filter(|me| state.is_eligible(&me.site));
        let me =
            me.ok_or_else(|| conflict("only a member or validator can invite").remedy("invite at another site"))?;
        let (secret, expires) = (Hash(rand::random()), now().after(lifetime));
        let key = SiteId::from(SigningKey::from_bytes(&secret.0).verifying_key());
        let issued = Issued::new(key, terms, expires, acting::current());
        check_terms(&state, &issued, lifetime)?;
        let operator = self.context.own_operator().or(self.context.config.operators.first().copied());
        let invitation = Invitation {
            mesh: state.mesh(),
            addresses: me.addresses.clone(),
            operator,
            role: issued.role,
            expires,
            secret,
        };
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
            all.push(issued);
            Ok(())
        })?;
        let token = Token(signed.into_signed()).to_string();
        let needs_approval = self.context.operator.key.is_none() && state.validators() != [self.me()];
        Ok(Invited { invitation: key, command: format!("godwit join {token}"), token, expires, needs_approval })
    }

    pub(super) fn revoke(&self, key: &SiteId) -> Result<(), ApiProblem> {
        self.change_invitations(|all| {
            match all.iter_mut().find(|issued| issued.key == *key && issued.state() != InvitationState::Used) {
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

    /// The members that this site last invited as ephemeral, and that have not declared themselves since.
    pub(super) fn unstarted_ephemeral_sites(&self, state: &State) -> Vec<SiteId> {
        let is_unstarted = |site: &SiteId| {
            state.member(site).is_some_and(|member| member.role == Role::Member) && state.declaration(site).is_none()
        };
        let mut unstarted = Vec::new();
        for issued in self.invitations.lock().iter() {
            for site in issued.uses().map(|used| used.used_by.member.site).filter(is_unstarted) {
                unstarted.retain(|other| *other != site);
                unstarted.extend(issued.ephemeral.then_some(site));
            }
        }
        unstarted
    }
}

fn check_terms(state: &State, issued: &Issued, lifetime: Millis) -> Result<(), ApiProblem> {
    let invalid = |error: &str| ApiProblem::new(Kind::Invalid, error);
    if issued.role == Role::Validator {
        return Err(
            invalid("a site joins as a member or an observer").remedy("promote it afterwards: `godwit member promote`")
        );
    }
    if !(1..=USES_MAX).contains(&issued.allowed_uses) {
        return Err(invalid(&format!("an invitation has 1 to {USES_MAX} uses")));
    }
    let longest = if issued.allowed_uses > 1 { LONGEST_SHARED } else { LONGEST };
    if !(Millis(1)..=longest).contains(&lifetime) {
        return Err(invalid(
            "an invitation lasts for at least 1 ms and at most seven days, or 365 if it has several uses",
        ));
    }
    if issued.ephemeral && issued.role == Role::Observer {
        return Err(invalid("an observer cannot be ephemeral").remedy("leave `--role` or `--ephemeral` out"));
    }
    if issued.ephemeral {
        godwit_daemon_core::gate::check(state)?;
    }
    Ok(())
}
