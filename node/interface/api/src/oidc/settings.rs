//! Checks a provider's settings before the ledger gets them.

use godwit_protocol::Millis;
use reqwest::{Certificate, Url};

use super::http::is_secure;
use crate::caller::UserRole;
use crate::error::{ApiProblem, Kind};
use crate::users::SESSION_LIFETIME;
use crate::view::OidcSettings;

fn require(holds: bool, error: &str, remedy: &str) -> Result<(), ApiProblem> {
    if holds { Ok(()) } else { Err(ApiProblem::new(Kind::Invalid, error).remedy(remedy)) }
}

impl OidcSettings {
    pub fn check(&self) -> Result<(), ApiProblem> {
        let is_plain =
            |url: Url| is_secure(&url) && url.username().is_empty() && url.query().or(url.fragment()).is_none();
        require(
            Url::parse(&self.issuer).is_ok_and(is_plain) && !self.issuer.contains("/.well-known/"),
            "the issuer is not an https URL without a user, a query and `/.well-known/`",
            "copy `issuer` from the provider's /.well-known/openid-configuration",
        )?;
        let is_text = |text: &String| !text.trim().is_empty() && !text.contains(char::is_control);
        let mut texts = [&self.issuer, &self.client_id]
            .into_iter()
            .chain(&self.audience)
            .chain(&self.name_claim)
            .chain(&self.scopes);
        require(texts.all(is_text), "a setting is empty, or has control characters", "leave it out, or correct it")?;
        require(!self.grants.is_empty(), "no claim gives a role", "add `--grant ROLE:CLAIM=VALUE`")?;
        for grant in &self.grants {
            require(
                is_text(&grant.claim) && is_text(&grant.value),
                "a grant lacks its claim or value",
                "write it as `deployer:groups=ops`",
            )?;
            let Some(tenant) = &grant.tenant else { continue };
            require(
                grant.role != UserRole::Admin,
                "an admin manages the whole site, and has no tenant",
                "give the role deployer",
            )?;
            require(
                godwit_options::is_name(tenant),
                "a grant's tenant is no tenant's name",
                "see `godwit tenant list`",
            )?;
        }
        require(
            [Millis(1_000), self.recheck_ms, self.offline_ms, SESSION_LIFETIME].is_sorted()
                && (Millis(1_000)..=SESSION_LIFETIME).contains(&self.session_ms),
            "a time is below 1 s or above 7 days, or `offline` is below `recheck`",
            "correct `--recheck`, `--offline` or `--session`",
        )?;
        let Some(pem) = &self.ca_pem else { return Ok(()) };
        require(
            !pem.contains("PRIVATE KEY"),
            "the authorities' file has a private key, which every member would read",
            "remove the key",
        )?;
        require(
            Certificate::from_pem_bundle(pem.as_bytes()).is_ok_and(|all| !all.is_empty()),
            "the authorities' file has no certificate in PEM",
            "convert it: `openssl x509 -inform der -in FILE`",
        )
    }
}
