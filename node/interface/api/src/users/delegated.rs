//! The rights of work that outlasts its request, such as a project's run.

use godwit_options::clock::now;
use godwit_protocol::Time;

use super::Users;
use super::accounts::{Account, account};
use crate::caller::Caller;
use crate::error::{ApiProblem, Kind};

/// A user's rights, for as long as the account and the secret that proved it stay the same.
#[derive(Clone)]
pub(crate) struct DelegatedRights {
    users: Users,
    caller: Caller,
    secret: Secret,
}

#[derive(Clone)]
enum Secret {
    /// A token's key and expiry. The expiry ends no work that has begun, which could leave a service removed.
    Token(String, Option<Time>),
    /// The hash of the password behind a session, so that the work outlasts a sign-out.
    Password(Option<String>),
}

impl DelegatedRights {
    /// `token` is the key and the expiry of the caller's token; none for a session.
    pub fn new(users: Users, caller: Caller, token: Option<(String, Option<Time>)>) -> Result<Self, ApiProblem> {
        let password = account(&users.0.store, &caller.name)?.password;
        Ok(Self {
            users,
            caller,
            secret: token.map_or(Secret::Password(password), |(key, expires)| Secret::Token(key, expires)),
        })
    }

    pub fn check(&self) -> Result<(), ApiProblem> {
        let Caller { name, role, tenant } = &self.caller;
        // The rights of a provider's user are those of the session.
        let is_same = |it: &Account| {
            it.subject.is_some() || !it.pending && it.rights.role == *role && it.rights.tenant == *tenant
        };
        let error = match (self.users.0.store.get::<Account>(name)?.filter(is_same), &self.secret) {
            (None, _) => format!("`{name}` was removed, or has other rights now"),
            (_, Secret::Token(key, expires))
                if self.users.holder(key)?.is_none_or(|(_, now)| now != self.caller)
                    && expires.is_none_or(|at| now() < at) =>
            {
                format!("the token of `{name}` was revoked")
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
            // `self` keeps the sender alive.
            let _ = revoked.changed().await;
        }
    }
}
