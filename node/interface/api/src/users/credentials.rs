//! Sessions and API tokens: random secrets that stand for a user.

use godwit_options::clock::now;
use godwit_protocol::{Millis, Time};
use serde::{Deserialize, Serialize};

use super::accounts::{Account, account, local_account, normal, wrong_password};
use super::provided::ProvidedSession;
use super::store::{Batch, Row};
use super::{Users, id_of, key_of, lineage, new_secret};
use crate::caller::{Caller, UserRole};
use crate::error::{ApiProblem, Kind};
use crate::view::{CreateToken, NewToken, TokenView};

pub const SESSION_LIFETIME: Millis = Millis(7 * 86_400_000);

/// Separates the two random halves of a session's secret, which travel apart. Neither half is a credential.
pub const SESSION_JOINT: char = '~';

/// Sessions of one user, and as many tokens. A further session ends the oldest.
const OF_USER_MAX: usize = 64;

/// The beginning of each token, by which scanners for leaked secrets can find it.
const TOKEN_PREFIX: &str = "gdw_";

/// The proof on which a new credential rests. It is checked again at the write, because a reset may have come between.
pub enum Basis {
    /// The user's password.
    Password,
    /// The key of the caller's session or token; none for the UNIX socket, the token file and the identity provider.
    Caller(Option<String>),
}

/// A session or token, stored under the hash of its secret.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Credential {
    pub user: String,
    /// None for a session.
    label: Option<String>,
    created: Time,
    pub expires: Option<Time>,
    /// The key of the token that has made it, and with which it ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// None for a local user's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provided: Option<ProvidedSession>,
}

impl Row for Credential {
    const TABLE: &'static str = "credential";
}

impl Credential {
    /// With a label it is a token, and otherwise a session.
    pub(super) fn new(user: String, label: Option<&str>, expires: Option<Time>) -> Result<Self, ApiProblem> {
        let label = label.map(|label| label.trim().to_owned());
        if label.iter().any(|label| !(1..=63).contains(&label.chars().count()) || label.contains(char::is_control)) {
            return Err(ApiProblem::new(Kind::Invalid, "a token's label has 1 to 63 printable characters"));
        }
        Ok(Self { user, label, created: now(), expires, parent: None, provided: None })
    }

    pub(super) fn new_secret(&self) -> String {
        let start =
            if self.is_session() { format!("{}{SESSION_JOINT}", new_secret()) } else { TOKEN_PREFIX.to_owned() };
        start + &new_secret()
    }

    /// Whether it is the session of a sign-in by a browser.
    pub fn is_browsers(&self) -> bool {
        self.is_session() && !self.is_providers_token()
    }

    pub fn is_session(&self) -> bool {
        self.label.is_none()
    }

    pub fn has_expired(&self) -> bool {
        self.expires.is_some_and(|expires| expires <= now())
    }
}

impl Users {
    /// The key of a valid secret, with its credential and its user.
    pub(crate) fn authenticate(&self, secret: &str) -> Result<Option<(String, Credential, Caller)>, ApiProblem> {
        let key = key_of(secret);
        // The store may have a session of an earlier release, whose cookie was its whole secret.
        let found = self.holder(&key)?.filter(|(one, _)| !one.is_browsers() || secret.contains(SESSION_JOINT));
        Ok(found.map(|(credential, caller)| (key, credential, caller)))
    }

    pub(super) fn holder(&self, key: &str) -> Result<Option<(Credential, Caller)>, ApiProblem> {
        let Some(credential) = self.0.store.get::<Credential>(key)?.filter(|one| !one.has_expired()) else {
            return Ok(None);
        };
        let account = self.0.store.get::<Account>(&credential.user)?.filter(|account| !account.pending);
        let rights = account.and_then(|account| match &credential.provided {
            Some(session) => session.rights_under(self.provider().ok()?.id),
            None => Some(account.rights),
        });
        let name = credential.user.clone();
        Ok(rights.map(|rights| (credential, Caller { name, role: rights.role, tenant: rights.tenant })))
    }

    /// Resolves once a credential has expired or was revoked, or its user's rights have changed.
    pub async fn ended(self, key: String, caller: Caller) {
        let mut revoked = self.0.revoked.subscribe();
        while let Ok(Some((credential, _))) = self.holder(&key).map(|found| found.filter(|(_, now)| *now == caller)) {
            let left =
                credential.expires.map_or(SESSION_LIFETIME, |expires| expires.since(now()).min(SESSION_LIFETIME));
            drop(tokio::time::timeout(std::time::Duration::from_millis(left.0), revoked.changed()).await);
        }
    }

    /// Returns the session's secret.
    pub(crate) async fn begin_session(&self, user: String) -> Result<String, ApiProblem> {
        let session = Credential::new(user, None, Some(now().after(SESSION_LIFETIME)))?;
        Ok(self.issue(session.new_secret(), session, Basis::Password).await?.secret)
    }

    pub(crate) async fn create_token(
        &self,
        caller: &Caller,
        token: CreateToken,
        parent: Option<String>,
        basis: Basis,
    ) -> Result<NewToken, ApiProblem> {
        let user = token.user.as_deref().map_or_else(|| caller.name.clone(), normal);
        if user != caller.name && caller.role != UserRole::Admin {
            return Err(ApiProblem::new(Kind::Forbidden, "only an admin may create a token for another user"));
        }
        if token.user.is_none() && self.0.store.get::<Account>(&user)?.is_none() {
            return Err(ApiProblem::new(Kind::Invalid, "a token acts for a user, and this request has none")
                .remedy("name one with `--user`; `godwit user add` adds one"));
        }
        let credential = Credential::new(user, Some(&token.label), token.ttl_ms.map(|ttl| now().after(ttl)))?;
        local_account(&self.0.store, &credential.user)?;
        self.issue(credential.new_secret(), Credential { parent, ..credential }, basis).await
    }

    pub(super) async fn issue(
        &self,
        secret: String,
        mut new: Credential,
        basis: Basis,
    ) -> Result<NewToken, ApiProblem> {
        self.change(move |store| {
            let has_password = account(store, &new.user)?.password.is_some();
            match basis {
                Basis::Password if has_password => {}
                Basis::Password => return Err(wrong_password()),
                Basis::Caller(key) => drop(lineage::parent(store, key.as_deref())?),
            }
            let latest = lineage::parent(store, new.parent.as_deref())?.and_then(|parent| parent.expires);
            new.expires = new.expires.into_iter().chain(latest).min();
            let mut batch = store.deleting(Batch::default(), |_, one: &Credential| one.has_expired())?;
            let mut alike = store.all::<Credential>()?;
            alike.retain(|(_, one)| one.user == new.user && one.is_session() == new.is_session() && !one.has_expired());
            match alike.iter().min_by_key(|(_, one)| one.created).filter(|_| alike.len() >= OF_USER_MAX) {
                Some((oldest, _)) if new.is_session() => batch = batch.delete::<Credential>(oldest),
                Some(_) => {
                    return Err(ApiProblem::new(Kind::Conflict, format!("`{}` has {OF_USER_MAX} tokens", new.user))
                        .remedy("revoke some: `godwit token list`, `godwit token revoke ID`"));
                }
                None => {}
            }
            store.write(batch.put(&key_of(&secret), &new))?;
            Ok(NewToken { id: id_of(&key_of(&secret)), secret, expires_ms: new.expires })
        })
        .await
    }

    /// The caller's tokens with their keys; for an admin, those of all users.
    fn tokens_of(&self, caller: &Caller) -> Result<Vec<(String, TokenView)>, ApiProblem> {
        let mut all = self.0.store.all::<Credential>()?;
        all.retain(|(_, one)| !one.has_expired() && (caller.role == UserRole::Admin || one.user == caller.name));
        all.sort_by_key(|(_, one)| one.created);
        let view = |(key, Credential { user, label, created, expires, .. }): (String, Credential)| {
            let view = TokenView { id: id_of(&key), label: label?, user, created_ms: created, expires_ms: expires };
            Some((key, view))
        };
        Ok(all.into_iter().filter_map(view).collect())
    }

    pub(crate) fn tokens(&self, caller: &Caller) -> Result<Vec<TokenView>, ApiProblem> {
        Ok(self.tokens_of(caller)?.into_iter().map(|(_, view)| view).collect())
    }

    pub(crate) async fn revoke_token(&self, caller: &Caller, id: &str) -> Result<(), ApiProblem> {
        let (key, _) = self.tokens_of(caller)?.into_iter().find(|(_, view)| view.id == id).ok_or_else(|| {
            ApiProblem::new(Kind::NotFound, format!("no token has the id `{id}`"))
                .remedy("`godwit token list` lists them")
        })?;
        self.revoke(key).await
    }

    /// Ends a session or token, given its key.
    pub async fn revoke(&self, key: String) -> Result<(), ApiProblem> {
        self.change(move |store| store.write(Batch::default().delete::<Credential>(&key))).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::{AddUser, Registration};

    #[tokio::test]
    async fn a_stored_session_whose_cookie_is_its_whole_secret_admits_nobody() {
        let directory = tempfile::tempdir().unwrap();
        let users = Users::open(directory.path(), Registration::Invitation).unwrap();
        let ana = AddUser { name: "ana".to_owned(), role: UserRole::Admin, tenant: None, password: None };
        users.add_user(ana).await.unwrap();
        let session = Credential::new("ana".to_owned(), None, None).unwrap();
        for (secret, admits) in [(new_secret(), false), (session.new_secret(), true)] {
            users.issue(secret.clone(), session.clone(), Basis::Caller(None)).await.unwrap();
            assert_eq!(users.authenticate(&secret).unwrap().is_some(), admits);
        }
    }
}
