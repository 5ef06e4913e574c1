//! Links that work once: invitations of new users, and password resets.

use std::net::IpAddr;

use godwit_options::clock::now;
use godwit_protocol::{Millis, Time};
use serde::{Deserialize, Serialize};

use super::accounts::{Account, account, check_new, check_rights, local_account, normal};
use super::credentials::Credential;
use super::store::{Batch, Row, Store};
use super::{Users, id_of, key_of, lineage, new_secret, passwords};
use crate::error::{ApiProblem, Kind};
use crate::view::{NewUserInvitation, Redeem, Rights, UserInvitationView};

const LIFETIME: Millis = Millis(3 * 86_400_000);

/// A link is remembered for this long after it has expired, so that it is refused by its cause.
const REMEMBERED: Millis = Millis(30 * 86_400_000);

const OPEN_MAX: usize = 256;

/// A link, stored under the hash of its secret.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Invitation {
    /// The user whose password it resets.
    pub user: Option<String>,
    pub rights: Rights,
    pub created_by: String,
    expires: Time,
    used: bool,
    /// The key of the token that has made it, and with which it ends. A link survives the sign-out of a session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
}

impl Row for Invitation {
    const TABLE: &'static str = "invitation";
}

impl Invitation {
    /// Whether a user has made it, or it resets that user's password.
    pub fn concerns(&self, user: &str) -> bool {
        self.created_by == user || self.user.as_deref() == Some(user)
    }

    pub fn is_open(&self) -> bool {
        !self.used && now() < self.expires
    }

    fn view(self, key: &str) -> UserInvitationView {
        let Self { user, rights: Rights { role, tenant }, created_by, expires, .. } = self;
        UserInvitationView { id: id_of(key), user, role, tenant, created_by, expires_ms: expires }
    }
}

fn open(store: &Store, key: &str) -> Result<Invitation, ApiProblem> {
    let (kind, error) = match store.get::<Invitation>(key)? {
        Some(link) if link.is_open() => return Ok(link),
        Some(link) if link.used => (Kind::Conflict, "the invitation was used already"),
        Some(_) => (Kind::Conflict, "the invitation has expired"),
        None => (Kind::NotFound, "the invitation is altered or revoked, or is of another site"),
    };
    Err(ApiProblem::new(kind, error).remedy("ask an admin of this site for a new link"))
}

impl Users {
    /// The open links.
    pub(crate) fn invitations(&self) -> Result<Vec<UserInvitationView>, ApiProblem> {
        let all = self.0.store.all::<Invitation>()?.into_iter();
        Ok(all.filter(|(_, link)| link.is_open()).map(|(key, link)| link.view(&key)).collect())
    }

    pub(crate) async fn invite(
        &self,
        by: String,
        parent: Option<String>,
        rights: Rights,
    ) -> Result<NewUserInvitation, ApiProblem> {
        self.change(move |store| {
            check_rights(store, &rights)?;
            create(store, Batch::default(), by, parent, None, rights)
        })
        .await
    }

    /// Ends a user's password, sessions, tokens and open links, and creates a link that sets a new password.
    pub async fn reset(&self, by: String, parent: Option<String>, user: &str) -> Result<NewUserInvitation, ApiProblem> {
        let user = normal(user);
        self.change(move |store| {
            let account = Account { password: None, ..local_account(store, &user)? };
            if by == user || lineage::descends_from(store, parent.clone(), &user)? {
                let error = format!("a reset of `{user}` would end your own session or token, and lock you out");
                return Err(ApiProblem::new(Kind::Conflict, error).remedy(format!(
                    "change the password on the dashboard's page Account, ask another admin, or run `godwit user reset {user}` \
                     as root on the site's machine"
                )));
            }
            let batch = without_credentials(store, &user)?.put(&user, &account);
            create(store, batch, by, parent, Some(user), account.rights)
        })
        .await
    }

    pub(crate) async fn revoke_invitation(&self, id: String) -> Result<(), ApiProblem> {
        if !self.invitations()?.iter().any(|link| link.id == id) {
            return Err(ApiProblem::new(Kind::NotFound, format!("no open link has the id `{id}`")));
        }
        self.change(move |store| store.write(store.deleting(Batch::default(), |key, _: &Invitation| id_of(key) == id)?))
            .await
    }

    pub(crate) fn invitation(&self, from: Option<IpAddr>, secret: &str) -> Result<UserInvitationView, ApiProblem> {
        self.0.attempts.lock().begin(now(), from, None)?;
        let key = key_of(secret);
        let link = open(&self.0.store, &key)?;
        self.0.attempts.lock().succeed(from, None);
        Ok(link.view(&key))
    }

    /// Uses a link. Returns the user's name. The tokens that a user has got since the reset end too.
    pub(crate) async fn redeem(&self, from: Option<IpAddr>, redeem: Redeem) -> Result<String, ApiProblem> {
        self.invitation(from, &redeem.secret)?;
        let (key, password) = (key_of(&redeem.secret), Some(passwords::hash(redeem.password).await?));
        self.change(move |store| {
            let link = open(store, &key)?;
            let name = link.user.clone().unwrap_or_else(|| normal(&redeem.name.unwrap_or_default()));
            let account = if link.user.is_some() {
                Account { password, ..account(store, &name)? }
            } else {
                let account = Account::new(link.rights.clone(), password);
                check_new(store, &name, &account)?;
                account
            };
            let batch = without_credentials(store, &name)?;
            store.write(batch.put(&name, &account).put(&key, &Invitation { used: true, ..link }))?;
            Ok(name)
        })
        .await
    }
}

/// The removal of a user's sessions, tokens and open links.
fn without_credentials(store: &Store, user: &str) -> Result<Batch, ApiProblem> {
    let batch = store.deleting(Batch::default(), |_, credential: &Credential| credential.user == user)?;
    store.deleting(batch, |_, link: &Invitation| link.is_open() && link.concerns(user))
}

/// Writes a new link together with `batch`.
fn create(
    store: &Store,
    batch: Batch,
    by: String,
    parent: Option<String>,
    user: Option<String>,
    rights: Rights,
) -> Result<NewUserInvitation, ApiProblem> {
    if store.all::<Invitation>()?.iter().filter(|(_, link)| link.is_open()).count() >= OPEN_MAX {
        return Err(ApiProblem::new(Kind::Conflict, format!("{OPEN_MAX} links are open")).remedy("revoke some"));
    }
    let maker = lineage::parent(store, parent.as_deref())?;
    let expires = maker.iter().filter_map(|maker| maker.expires).fold(now().after(LIFETIME), Time::min);
    let secret = new_secret();
    let key = key_of(&secret);
    let batch = store.deleting(batch, |_, link: &Invitation| now().since(link.expires) > REMEMBERED)?;
    store.write(batch.put(&key, &Invitation { user, rights, created_by: by, expires, used: false, parent }))?;
    Ok(NewUserInvitation { id: id_of(&key), secret, link: None, fingerprint: None, expires_ms: expires })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::caller::UserRole;

    #[test]
    fn an_expired_link_is_refused_as_expired() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path()).unwrap();
        let made = create(
            &store,
            Batch::default(),
            "ana".to_owned(),
            None,
            None,
            Rights { role: UserRole::Viewer, tenant: None },
        )
        .unwrap();
        let key = key_of(&made.secret);
        let link = Invitation { expires: now(), ..open(&store, &key).unwrap() };
        store.write(Batch::default().put(&key, &link)).unwrap();
        assert_eq!(open(&store, &key).err().unwrap().error, "the invitation has expired");
    }
}
