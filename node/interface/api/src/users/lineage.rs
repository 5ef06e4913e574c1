//! Ends tokens, links and invitations of sites with the token that has made them, their parent.
//!
//! Invariant: nothing expires later than its parent, and a change that ends a parent is acknowledged after its tokens and
//! links are deleted.

use std::collections::BTreeMap;
use std::time::Duration;

use godwit_options::clock::now;
use godwit_protocol::{SiteId, Time};
use serde::{Deserialize, Serialize};

use super::Users;
use super::accounts::Account;
use super::credentials::Credential;
use super::invitations::Invitation;
use super::store::{Batch, Row, Store};
use crate::caller::UserRole;
use crate::error::{ApiProblem, Kind};
use crate::request::SiteHandle;

/// The time that the site gets to revoke an invitation, and the pause before it is asked again.
const REVOKING: Duration = Duration::from_secs(10);

/// The invitation of a site that a token has made, stored under its id.
#[derive(Serialize, Deserialize)]
struct SiteInvitation {
    id: SiteId,
    parent: String,
    expires: Time,
}

impl Row for SiteInvitation {
    const TABLE: &'static str = "site-invitation";
}

/// The credential of a request, which may have ended while the request's body was on its way.
pub(super) fn parent(store: &Store, key: Option<&str>) -> Result<Option<Credential>, ApiProblem> {
    let ended = || ApiProblem::new(Kind::Unauthorized, "the token or session has ended").remedy("sign in again");
    key.map(|key| store.get::<Credential>(key)?.filter(|one| !one.has_expired()).ok_or_else(ended)).transpose()
}

/// Whether a token is a user's, or ends with one of that user's.
pub(super) fn descends_from(store: &Store, mut key: Option<String>, user: &str) -> Result<bool, ApiProblem> {
    while let Some(token) = parent(store, key.as_deref())? {
        if token.user == user {
            return Ok(true);
        }
        key = token.parent;
    }
    Ok(false)
}

fn is_admins(store: &Store, credential: Option<&Credential>) -> Result<bool, ApiProblem> {
    if let Some(session) = credential.and_then(|one| one.provided.as_ref()) {
        return Ok(session.rights.role == UserRole::Admin);
    }
    let account = credential.map(|one| store.get::<Account>(&one.user)).transpose()?.flatten();
    Ok(account.is_some_and(|account| account.rights.role == UserRole::Admin))
}

/// Deletes the tokens and open links whose parent has ended, or could no longer make them.
pub(super) fn delete_orphans(store: &Store) -> Result<(), ApiProblem> {
    let (mut alive, mut batch) = (BTreeMap::from_iter(store.all::<Credential>()?), Batch::default());
    loop {
        let mut orphans = Vec::new();
        for (key, child) in &alive {
            let Some(parent) = child.parent.as_ref().map(|parent| alive.get(parent)) else { continue };
            if parent.is_none_or(|parent| parent.user != child.user) && !is_admins(store, parent)? {
                orphans.push(key.clone());
            }
        }
        if orphans.is_empty() {
            break;
        }
        for key in orphans {
            alive.remove(&key);
            batch = batch.delete::<Credential>(&key);
        }
    }
    let is_orphan = |link: &Invitation| link.parent.as_ref().is_some_and(|parent| !alive.contains_key(parent));
    let batch = store.deleting(batch, |_, link: &Invitation| link.is_open() && is_orphan(link))?;
    if batch.is_empty() { Ok(()) } else { store.write(batch) }
}

impl Users {
    /// Records the token that has invited a site.
    pub(crate) async fn bind_site_invitation(
        &self,
        id: SiteId,
        expires: Time,
        parent: String,
    ) -> Result<(), ApiProblem> {
        self.change(move |store| {
            store.write(Batch::default().put(&id.to_string(), &SiteInvitation { id, parent, expires }))
        })
        .await
    }

    /// Has the site revoke each invitation whose token ends. Never returns.
    pub(crate) async fn follow_site_invitations(self, site: SiteHandle) {
        let mut changes = self.0.revoked.subscribe();
        loop {
            match self.revoke_site_invitations(&site).await {
                Ok(()) => drop(changes.changed().await),
                Err(error) => {
                    tracing::warn!(%error, "cannot revoke the invitations of an ended token");
                    tokio::time::sleep(REVOKING).await;
                }
            }
        }
    }

    async fn revoke_site_invitations(&self, site: &SiteHandle) -> Result<(), ApiProblem> {
        let store = &self.0.store;
        for (key, SiteInvitation { id, parent, expires }) in store.all()? {
            if now() < expires {
                if is_admins(store, store.get(&parent)?.as_ref())? {
                    continue;
                }
                match site.membership.revoke(id).within(REVOKING).await {
                    // A conflict means that it was used.
                    Err(problem) if problem.kind != Kind::Conflict => return Err(problem),
                    _ => {}
                }
            }
            store.write_unsynced(Batch::default().delete::<SiteInvitation>(&key))?;
        }
        Ok(())
    }
}
