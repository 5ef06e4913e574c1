//! Adds, changes and removes users, and checks their passwords.

use std::net::IpAddr;

use godwit_options::clock::now;
use godwit_protocol::Time;
use serde::{Deserialize, Serialize};

use super::credentials::Credential;
use super::invitations::Invitation;
use super::store::{Batch, Row, Store};
use super::{Users, lineage, passwords, tenants};
use crate::caller::UserRole;
use crate::error::{ApiProblem, Kind};
use crate::view::{AddUser, AuthView, Login, Registration, Rights, UserView};

const USERS_MAX: usize = 4_096;

/// Registrations that wait. Anyone who reaches the API can make one.
const PENDING_MAX: usize = 32;

/// A user, stored under its name.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Account {
    pub rights: Rights,
    /// A PHC string.
    pub password: Option<String>,
    pub pending: bool,
    pub created: Time,
    /// Whether the user may see the positions and signals of vehicles without being an admin.
    #[serde(default)]
    pub positions: bool,
    /// The issuer and the subject of an identity provider's user. The `rights` are then those of the last sign-in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<(String, String)>,
}

impl Row for Account {
    const TABLE: &'static str = "user";
}

impl Account {
    pub fn new(rights: Rights, password: Option<String>) -> Self {
        Self { rights, password, pending: false, created: now(), positions: false, subject: None }
    }

    pub fn view(self, name: String) -> UserView {
        let Rights { role, tenant } = self.rights;
        UserView {
            name,
            role,
            tenant,
            pending: self.pending,
            created_ms: self.created,
            positions: self.positions || role == UserRole::Admin,
        }
    }
}

/// A name as it is stored: in lower case.
pub(super) fn normal(name: &str) -> String {
    name.trim().to_lowercase()
}

pub(super) fn account(store: &Store, name: &str) -> Result<Account, ApiProblem> {
    store.get(name)?.ok_or_else(|| {
        ApiProblem::new(Kind::NotFound, format!("this site has no user `{name}`"))
            .remedy("`godwit user list` lists them")
    })
}

/// An account whose rights and credentials this site manages.
pub(super) fn local_account(store: &Store, name: &str) -> Result<Account, ApiProblem> {
    Some(account(store, name)?).filter(|account| account.subject.is_none()).ok_or_else(|| {
        ApiProblem::new(
            Kind::Conflict,
            format!("the identity provider manages the rights, password and tokens of `{name}`"),
        )
        .remedy("change them there, or add a local user with `godwit user add`")
    })
}

pub(super) fn wrong_password() -> ApiProblem {
    ApiProblem::new(Kind::Unauthorized, "the user name or the password is wrong")
        .remedy("try again, or ask an admin of this site for a reset link")
}

pub(super) fn check_rights(store: &Store, rights: &Rights) -> Result<(), ApiProblem> {
    match &rights.tenant {
        Some(_) if rights.role == UserRole::Admin => {
            Err(ApiProblem::new(Kind::Invalid, "an admin manages the whole site, and has no tenant")
                .remedy("give the role deployer, or no tenant"))
        }
        Some(tenant) => tenants::tenant(store, tenant).map(drop),
        None => Ok(()),
    }
}

/// Checks that a user of this name can be added.
pub(super) fn check_new(store: &Store, name: &str, account: &Account) -> Result<(), ApiProblem> {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_valid =
        name.bytes().next().is_some_and(is_plain) && name.bytes().all(|b| is_plain(b) || b"._@-".contains(&b));
    if !is_valid || name.len() > 63 {
        return Err(ApiProblem::new(Kind::Invalid, "the user name is not valid")
            .remedy("use up to 63 letters and digits, and after the first also `.`, `_`, `@` and `-`"));
    }
    let all = store.all::<Account>()?;
    if all.iter().any(|(taken, _)| taken == name) {
        return Err(
            ApiProblem::new(Kind::Conflict, format!("the user name `{name}` is taken")).remedy("choose another")
        );
    }
    if account.pending && all.iter().filter(|(_, other)| other.pending).count() >= PENDING_MAX {
        return Err(ApiProblem::new(Kind::TooMany, format!("{PENDING_MAX} registrations wait for approval already"))
            .remedy("ask an admin of this site for an invitation"));
    }
    check_room(all.len())?;
    check_rights(store, &account.rights)
}

pub(super) fn check_room(users: usize) -> Result<(), ApiProblem> {
    if users >= USERS_MAX {
        return Err(ApiProblem::new(Kind::Conflict, format!("this site has {USERS_MAX} users")).remedy("remove some"));
    }
    Ok(())
}

/// Checks that a local admin remains if this user ceases to be one.
fn check_other_admin(store: &Store, name: &str) -> Result<(), ApiProblem> {
    let admins: Vec<_> = store
        .all::<Account>()?
        .into_iter()
        .filter(|(_, one)| one.rights.role == UserRole::Admin && one.subject.is_none())
        .collect();
    if matches!(admins.as_slice(), [(only, _)] if only == name) {
        return Err(ApiProblem::new(Kind::Conflict, format!("`{name}` is the only admin of this site"))
            .remedy("make another local user an admin first"));
    }
    Ok(())
}

impl Users {
    pub(crate) fn auth(&self) -> Result<AuthView, ApiProblem> {
        let has_admin = self.users()?.iter().any(|user| user.role == UserRole::Admin);
        let oidc_issuer = self.provider().ok().map(|provider| provider.settings.issuer.clone());
        Ok(AuthView { has_admin, registration: self.0.registration, oidc_issuer })
    }

    pub(crate) fn users(&self) -> Result<Vec<UserView>, ApiProblem> {
        Ok(self.0.store.all::<Account>()?.into_iter().map(|(name, account)| account.view(name)).collect())
    }

    pub(crate) async fn add_user(&self, user: AddUser) -> Result<UserView, ApiProblem> {
        let password = match user.password {
            Some(password) => Some(passwords::hash(password).await?),
            None => None,
        };
        self.insert(&user.name, Account::new(Rights { role: user.role, tenant: user.tenant }, password)).await
    }

    pub async fn register(&self, from: Option<IpAddr>, login: Login) -> Result<UserView, ApiProblem> {
        if self.0.registration == Registration::Invitation {
            return Err(ApiProblem::new(Kind::Forbidden, "this site takes new users by invitation only")
                .remedy("ask an admin of this site for an invitation"));
        }
        self.0.attempts.lock().begin(now(), from, None)?;
        let password = Some(passwords::hash(login.password).await?);
        let account = Account::new(Rights { role: UserRole::Viewer, tenant: None }, password);
        self.insert(&login.name, Account { pending: true, ..account }).await
    }

    async fn insert(&self, name: &str, account: Account) -> Result<UserView, ApiProblem> {
        let name = normal(name);
        self.change(move |store| {
            check_new(store, &name, &account)?;
            store.write(Batch::default().put(&name, &account))?;
            Ok(account.view(name))
        })
        .await
    }

    /// Gives a user new rights. With `approves` the user must be waiting for approval, and without it must not.
    pub(crate) async fn set_rights(&self, name: &str, rights: Rights, approves: bool) -> Result<UserView, ApiProblem> {
        let name = normal(name);
        self.change(move |store| {
            let before = local_account(store, &name)?;
            if before.pending != approves {
                let (state, verb) =
                    if approves { ("is approved already", "set") } else { ("awaits approval", "approve") };
                return Err(ApiProblem::new(Kind::Conflict, format!("`{name}` {state}"))
                    .remedy(format!("use `godwit user {verb}`")));
            }
            check_rights(store, &rights)?;
            let mut batch = Batch::default();
            if rights.role != UserRole::Admin {
                check_other_admin(store, &name)?;
                batch = store.deleting(batch, |_, link: &Invitation| link.created_by == name)?;
            }
            let account = Account { rights, pending: false, ..before };
            store.write(batch.put(&name, &account))?;
            Ok(account.view(name))
        })
        .await
    }

    pub(crate) async fn remove_user(&self, name: &str) -> Result<(), ApiProblem> {
        let name = normal(name);
        self.change(move |store| {
            account(store, &name)?;
            check_other_admin(store, &name)?;
            let batch = store.deleting(Batch::default(), |_, credential: &Credential| credential.user == name)?;
            let concerns = |_: &str, link: &Invitation| link.concerns(&name);
            store.write(store.deleting(batch, concerns)?.delete::<Account>(&name))
        })
        .await
    }

    /// Checks a password within the limits on attempts. Returns the user's name as it is stored.
    pub(crate) async fn check_password(&self, from: Option<IpAddr>, login: Login) -> Result<String, ApiProblem> {
        let name = normal(&login.name);
        self.0.attempts.lock().begin(now(), from, Some(&name))?;
        let hash = self.0.store.get::<Account>(&name)?.and_then(|account| account.password);
        let is_right = passwords::verify(login.password, hash.clone()).await?;
        // The password may have been changed meanwhile.
        let Some(account) = self.0.store.get::<Account>(&name)?.filter(|now| is_right && now.password == hash) else {
            return Err(wrong_password());
        };
        self.0.attempts.lock().succeed(from, Some(&name));
        if account.pending {
            return Err(ApiProblem::new(Kind::Forbidden, "your account awaits approval")
                .remedy("ask an admin of this site to approve it"));
        }
        Ok(name)
    }

    /// Sets a password, and ends the user's open links, and the sessions but for the one with the key `kept`.
    pub(crate) async fn set_password(
        &self,
        name: String,
        password: String,
        kept: Option<String>,
    ) -> Result<(), ApiProblem> {
        let password = Some(passwords::hash(password).await?);
        self.change(move |store| {
            lineage::parent(store, kept.as_deref())?;
            let ends =
                |key: &str, one: &Credential| one.user == name && one.is_session() && Some(key) != kept.as_deref();
            let batch = store.deleting(Batch::default(), ends)?;
            let batch = store.deleting(batch, |_, link: &Invitation| link.is_open() && link.concerns(&name))?;
            store.write(batch.put(&name, &Account { password, ..account(store, &name)? }))
        })
        .await
    }
}
