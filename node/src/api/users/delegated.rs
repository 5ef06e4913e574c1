//! The rights of work that outlasts its request, such as a project's run.

use std::time::Duration;

use super::Users;
use super::accounts::{Account, account};
use crate::api::caller::Caller;
use crate::api::error::{ApiProblem, Kind};

/// The interval of the checks for a token's expiry, of which nothing notifies.
const RECHECK: Duration = Duration::from_secs(1);

/// A user's rights, for as long as the account and the secret that proved it stay the same.
#[derive(Clone)]
pub(in crate::api) struct DelegatedRights {
    users: Users,
    caller: Caller,
    secret: Secret,
}

#[derive(Clone)]
enum Secret {
    /// A token's key.
    Token(String),
    /// The hash of the password behind a session, so that the work outlasts a sign-out.
    Password(Option<String>),
}

impl DelegatedRights {
    /// `token` is the key of the caller's token; none for a session.
    pub fn new(users: Users, caller: Caller, token: Option<String>) -> Result<Self, ApiProblem> {
        let password = account(&users.0.store, &caller.name)?.password;
        Ok(Self { users, caller, secret: token.map_or(Secret::Password(password), Secret::Token) })
    }

    pub fn check(&self) -> Result<(), ApiProblem> {
        let Caller { name, role, tenant } = &self.caller;
        let is_same = |it: &Account| !it.pending && it.rights.role == *role && it.rights.tenant == *tenant;
        let error = match (self.users.0.store.get::<Account>(name)?.filter(is_same), &self.secret) {
            (None, _) => format!("`{name}` was removed, or has other rights now"),
            (_, Secret::Token(key)) if self.users.holder(key)?.is_none() => {
                format!("the token of `{name}` was revoked, or has expired")
            }
            (Some(account), Secret::Password(hash)) if account.password != *hash => {
                format!("the password of `{name}` has changed")
            }
            _ => return Ok(()),
        };
        Err(ApiProblem::new(Kind::Forbidden, error))
    }

    /// Resolves once the rights have ended, with the reason.
    pub async fn ended(&self) -> ApiProblem {
        let mut revoked = self.users.0.revoked.subscribe();
        loop {
            if let Err(problem) = self.check() {
                return problem;
            }
            drop(tokio::time::timeout(RECHECK, revoked.changed()).await);
        }
    }
}
