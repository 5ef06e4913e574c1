//! Derives a user's name and rights from a provider's claims.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::error::{ApiProblem, Kind};
use crate::view::{OidcSettings, Rights};

/// The characters of a name, of which a command to another site has room for about as many.
const NAME_MAX: usize = 100;

/// The claim of a grant by which the operator takes an `email` that lacks `email_verified`. It is no field of the settings,
/// because a site has no provider at all while they have a field that it does not know.
const TRUSTED_EMAIL: &str = "trusted_email";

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

    /// A claim as a grant sees it: an address counts only if the provider or the operator vouches for it.
    fn for_grant(&self, name: &str) -> Option<&Value> {
        match name {
            "email" if !self.has("email_verified", "true") => None,
            TRUSTED_EMAIL => self.get("email"),
            _ => self.get(name),
        }
    }

    /// Describes a grant's claim for a refusal, with the remedy if the claim needs a special one.
    fn explain(&self, name: &str) -> (String, Option<&'static str>) {
        let is_left_out = self.all.get("_claim_names").is_some_and(|names| names.get(name).is_some());
        match self.for_grant(name) {
            Some(value) => (format!("`{name}` is {:.200}", value.to_string()), None),
            None if name == "email" && self.get(name).is_some() => (
                "`email` comes without `email_verified`".to_owned(),
                Some(
                    "if the provider never sends that claim and its users cannot choose their addresses, ask an admin to write the \
                     grant as `ROLE:trusted_email=ADDRESS` in `godwit oidc set`",
                ),
            ),
            None if ["email", TRUSTED_EMAIL].contains(&name) && self.all.contains_key("email") => {
                ("`email` is marked as unverified".to_owned(), Some("verify the address at the provider"))
            }
            None if is_left_out => (
                format!("`{name}` is left out of the token, as Entra ID does above 200 groups"),
                Some(
                    "ask an admin to have the provider send only the groups of this application, or to grant by `roles`",
                ),
            ),
            None => (format!("`{name}` is absent"), None),
        }
    }

    /// Adds the ID token's claims to those of the userinfo endpoint. A claim of that endpoint is removed from `of_token`, because a
    /// provider may leave out one that has become empty.
    pub(super) fn merge(mut self, of_token: &mut Self) -> Self {
        // The token's `email_verified` says nothing about another address.
        let has_pair = ["email", "email_verified"].iter().all(|name| of_token.all.contains_key(*name));
        if has_pair && !self.all.contains_key("email_verified") {
            self.all.remove("email");
        }
        // Nor does that of an answer without an address.
        if !self.all.contains_key("email") {
            self.all.remove("email_verified");
        }
        of_token.all.retain(|name, _| name == "sub" || !self.all.contains_key(name));
        self.all.extend(of_token.all.clone());
        self
    }

    fn has(&self, name: &str, wanted: &str) -> bool {
        let is_it = |value: &Value| match value {
            Value::String(text) => text == wanted,
            Value::Bool(_) | Value::Number(_) => wanted.parse::<Value>().is_ok_and(|wanted| wanted == *value),
            _ => false,
        };
        match self.for_grant(name) {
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
        let states: BTreeMap<_, _> = settings.grants.iter().map(|grant| self.claims.explain(&grant.claim)).collect();
        let remedy = states.values().find_map(|remedy| *remedy);
        let error =
            format!("the claims of `{}` give no role: {}", self.name, Vec::from_iter(states.into_keys()).join(", "));
        Err(ApiProblem::new(Kind::Forbidden, error)
            .remedy(remedy.unwrap_or("ask an admin to compare them with `godwit oidc show`")))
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
                json!({ "email": "ana@example.org", "email_verified": true, "realm_access": { "roles": ["ops"] } }),
                "ana@example.org",
                Some(Admin),
            ),
            (json!({ "email": "ana@example.org" }), "ana@example.org", None),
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

    fn claims(all: Value) -> Claims {
        serde_json::from_value(all).unwrap()
    }

    /// The role from one grant, or the refusal with its remedy.
    fn verdict(claim: &str, value: &str, claims: Claims) -> String {
        let grants = json!([{ "role": Admin, "claim": claim, "value": value }]);
        let settings: OidcSettings =
            serde_json::from_value(json!({ "issuer": "", "client_id": "", "grants": grants })).unwrap();
        match Person::new(claims, &settings).rights(&settings) {
            Ok(_) => "granted".to_owned(),
            Err(problem) => format!("{}; {:?}", problem.error, problem.remedy),
        }
    }

    #[test]
    fn an_address_counts_only_if_the_provider_or_the_operator_vouches_for_it() {
        for (claim, all, expected) in [
            ("email", json!({ "email": "a@b", "email_verified": true }), "granted"),
            ("email", json!({ "email": "a@b" }), "ROLE:trusted_email=ADDRESS"),
            ("email", json!({ "email": "a@b", "email_verified": false }), "marked as unverified"),
            ("email", json!({ "email_verified": true }), "`email` is absent"),
            ("trusted_email", json!({ "email": "a@b" }), "granted"),
            ("trusted_email", json!({ "email": "c@b", "trusted_email": "a@b" }), "give no role"),
            ("trusted_email", json!({ "email": "a@b", "email_verified": false }), "marked as unverified"),
        ] {
            let said = verdict(claim, "a@b", claims(all));
            assert!(said.contains(expected), "{claim}: {said}");
        }
    }

    #[test]
    fn the_tokens_verification_does_not_pass_to_another_address() {
        let mut of_token = claims(json!({ "email": "own@b", "email_verified": true }));
        for _ in 0..2 {
            let merged = claims(json!({ "email": "a@b" })).merge(&mut of_token);
            assert!(merged.has("email", "own@b") && !merged.has("email", "a@b"));
        }
        let mut unverified = claims(json!({ "email": "a@b", "email_verified": false }));
        assert!(!claims(json!({ "email_verified": true })).merge(&mut unverified).has("email", "a@b"));
    }

    #[test]
    fn a_refusal_says_that_the_provider_has_left_out_too_many_groups() {
        let said = verdict("groups", "ops", claims(json!({ "_claim_names": { "groups": "src1" } })));
        assert!(said.contains("above 200 groups") && said.contains("`roles`"), "{said}");
    }
}
