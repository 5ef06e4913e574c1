//! Derives a user's name and rights from a provider's claims.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::error::{ApiProblem, Kind};
use crate::view::{OidcSettings, Rights};

/// The characters of a name, of which a command to another site has room for about as many.
const NAME_MAX: usize = 100;

/// The claims of an ID token, of the userinfo endpoint, or of both.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Claims {
    #[serde(flatten)]
    pub all: Map<String, Value>,
}

impl openidconnect::AdditionalClaims for Claims {}

/// A user or program that the provider has authenticated.
pub struct Person {
    pub subject: String,
    pub name: String,
    claims: Claims,
}

impl Claims {
    /// A claim by its name, which may be a URL, or by a path with dots. An address that is marked as unverified does not count.
    fn get(&self, name: &str) -> Option<&Value> {
        if name == "email" && self.has("email_verified", "false") {
            return None;
        }
        let mut path = name.split('.');
        self.all.get(name).or_else(|| {
            let first = self.all.get(path.next()?)?;
            path.try_fold(first, |value, step| value.get(step))
        })
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        self.get(name)?.as_str().map(str::trim).filter(|text| !text.is_empty())
    }

    fn has(&self, name: &str, wanted: &str) -> bool {
        let is_it = |value: &Value| match value {
            Value::String(text) => text == wanted,
            Value::Bool(_) | Value::Number(_) => wanted.parse::<Value>().is_ok_and(|wanted| wanted == *value),
            _ => false,
        };
        match self.get(name) {
            Some(Value::Array(values)) => values.iter().any(is_it),
            // Some providers have an object with a key for each role.
            Some(Value::Object(values)) => values.contains_key(wanted),
            value => value.is_some_and(is_it),
        }
    }
}

impl Person {
    /// Takes verified claims, which have a subject.
    pub(super) fn new(claims: Claims, settings: &OidcSettings) -> Self {
        let subject = claims.all.get("sub").and_then(Value::as_str).unwrap_or_default().to_owned();
        let named = match &settings.name_claim {
            Some(claim) => claims.text(claim),
            None => claims.text("preferred_username").or_else(|| claims.text("email")),
        };
        // Without spaces, colons and parentheses no name can pass for the socket's, an object's or a hash.
        let plain = |letter: char| if letter.is_alphanumeric() || "._@-+'".contains(letter) { letter } else { '_' };
        let name = named.unwrap_or(&subject).to_lowercase().chars().map(plain).take(NAME_MAX).collect();
        Self { subject, name, claims }
    }

    /// Refuses a user who lacks the chosen claim, so that a mistyped claim puts no subjects into the ledger.
    pub(super) fn check_named(&self, settings: &OidcSettings) -> Result<(), ApiProblem> {
        let Some(claim) = settings.name_claim.as_ref().filter(|claim| self.claims.text(claim).is_none()) else {
            return Ok(());
        };
        Err(ApiProblem::new(
            Kind::Forbidden,
            format!("the identity provider gives no claim `{claim}` for the user's name"),
        )
        .remedy("ask an admin to check `--name-claim` and `--scope` of `godwit oidc set`"))
    }

    pub fn rights(&self, settings: &OidcSettings) -> Result<Rights, ApiProblem> {
        if let Some(grant) = settings.grants.iter().find(|grant| self.claims.has(&grant.claim, &grant.value)) {
            return Ok(Rights { role: grant.role, tenant: grant.tenant.clone() });
        }
        let state = |claim: &str| match self.claims.get(claim) {
            Some(value) => format!("`{claim}` is {:.200}", value.to_string()),
            None => format!("`{claim}` is absent"),
        };
        let states: std::collections::BTreeSet<_> = settings.grants.iter().map(|grant| state(&grant.claim)).collect();
        let error = format!("the claims of `{}` give no role: {}", self.name, Vec::from_iter(states).join(", "));
        Err(ApiProblem::new(Kind::Forbidden, error).remedy("ask an admin to compare them with `godwit oidc show`"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::caller::UserRole::{Admin, Deployer, Viewer};

    #[test]
    fn the_first_grant_that_matches_gives_the_role_and_a_name_stays_plain() {
        let grant = |role, claim, value| json!({ "role": role, "claim": claim, "value": value });
        let grants = [
            grant(Admin, "email", "ana@example.org"),
            grant(Deployer, "realm_access.roles", "ops"),
            grant(Viewer, "https://example.org/staff", "true"),
        ];
        let settings = serde_json::from_value(json!({ "issuer": "", "client_id": "", "grants": grants })).unwrap();
        for (mut claims, name, role) in [
            (
                json!({ "email": "ana@example.org", "realm_access": { "roles": ["ops"] } }),
                "ana@example.org",
                Some(Admin),
            ),
            (json!({ "email": "ana@example.org", "email_verified": false }), "7", None),
            (
                json!({ "preferred_username": "Jörg", "realm_access": { "roles": ["a", "ops"] } }),
                "jörg",
                Some(Deployer),
            ),
            (json!({ "preferred_username": "(socket)", "https://example.org/staff": true }), "_socket_", Some(Viewer)),
            (json!({ "realm_access": { "roles": "devops" } }), "7", None),
        ] {
            claims["sub"] = json!("7");
            let person = Person::new(serde_json::from_value(claims).unwrap(), &settings);
            assert_eq!((person.name.as_str(), person.rights(&settings).ok().map(|its| its.role)), (name, role));
        }
    }
}
