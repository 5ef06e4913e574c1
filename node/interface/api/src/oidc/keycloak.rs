//! Adapts a sign-in to Keycloak's defaults: its list of scopes, its groups as paths, and its roles in the access token.
//!
//! Invariant: changes nothing for a provider whose token endpoint lacks Keycloak's path.

use std::sync::atomic::Ordering::Relaxed;

use openidconnect::{AccessToken, Scope};
use reqwest::Url;
use serde_json::Value;

use super::claims::Claims;
use super::{Discovered, Provider};
use crate::error::{ApiProblem, Kind};

const GROUPS: &str = "groups";

/// The claims that a new realm puts only into access tokens.
const ROLES: [&str; 2] = ["realm_access", "resource_access"];

impl Discovered {
    fn is_keycloak(&self) -> bool {
        self.metadata.token_endpoint().is_some_and(|url| url.url().path().ends_with("/protocol/openid-connect/token"))
    }
}

impl Provider {
    fn is_keycloak(&self) -> bool {
        self.discovered.lock().as_ref().is_some_and(|known| known.is_keycloak())
    }

    /// Whether Keycloak may refuse a sign-in for one of the default scopes, although it lists the scope.
    ///
    /// It refuses `offline_access` to users without the role of that name, and gives a refresh token without that scope too.
    pub(super) fn omits_default_scope(&self, known: &Discovered, scope: &Scope) -> bool {
        known.is_keycloak()
            && match scope.as_str() {
                "offline_access" => true,
                GROUPS => self.lacks_groups_scope.load(Relaxed),
                _ => false,
            }
    }

    /// Whether the default scopes have a `groups` that may be another client's: Keycloak lists those of the whole realm.
    pub(super) fn doubts_groups_scope(&self, known: &Discovered) -> bool {
        let is_listed =
            known.metadata.scopes_supported().is_some_and(|all| all.iter().any(|one| one.as_str() == GROUPS));
        known.is_keycloak() && self.settings.scopes.is_empty() && is_listed
    }

    /// Learns whether the client may ask for `groups`, from the redirect of an authorization request that can show no page.
    ///
    /// Asks once for each discovery, because anyone can cause the request. Without a redirect the last answer stays.
    pub(super) async fn test_groups_scope(&self, known: &Discovered, mut authorization: Url) {
        let others: Vec<_> =
            authorization.query_pairs().into_owned().filter(|(name, _)| name != "scope" && name != "prompt").collect();
        authorization
            .query_pairs_mut()
            .clear()
            .extend_pairs(others)
            .append_pair("scope", "openid groups")
            .append_pair("prompt", "none");
        let ask = async move {
            if let Some(target) = known.http.redirect_of(authorization).await {
                let is_refused = target.query_pairs().any(|(name, value)| name == "error" && value == "invalid_scope");
                self.lacks_groups_scope.store(is_refused, Relaxed);
            }
        };
        known.scope_tested.get_or_init(move || ask).await;
    }

    /// Adds the roles from a user's access token, if a grant needs them and the other claims lack them.
    pub(super) async fn add_roles(&self, claims: &mut Claims, access: &AccessToken) -> Result<(), ApiProblem> {
        let grants = &self.settings.grants;
        let is_needed = ROLES
            .iter()
            .any(|name| !claims.all.contains_key(*name) && grants.iter().any(|grant| grant.claim.starts_with(*name)));
        if !is_needed || !self.is_keycloak() {
            return Ok(());
        }
        // The token has come from the token endpoint, for this client. Its audience names other clients, or none.
        let of_access = match self.verify(access.secret(), None, None).await {
            Ok(verified) if verified.text("sub") == claims.text("sub") => verified,
            Err(problem) if problem.kind != Kind::Unauthorized => return Err(problem),
            _ => return Ok(()),
        };
        for (name, roles) in of_access.all.into_iter().filter(|(name, _)| ROLES.contains(&name.as_str())) {
            claims.all.entry(name).or_insert(roles);
        }
        Ok(())
    }

    /// Adds `ops` for the top-level group `/ops`. A subgroup such as `/acme/ops` keeps only its path.
    pub(super) fn add_group_names(&self, claims: &mut Claims) {
        let Some(Value::Array(groups)) = claims.all.get_mut(GROUPS).filter(|_| self.is_keycloak()) else { return };
        let names = groups.iter().filter_map(|group| group.as_str()?.strip_prefix('/'));
        let names: Vec<Value> = names.filter(|name| !name.contains('/')).map(Value::from).collect();
        groups.extend(names);
    }
}
