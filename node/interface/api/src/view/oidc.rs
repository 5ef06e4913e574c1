//! The settings of an OpenID Connect provider, and the steps of a sign-in with it.

use godwit_protocol::Millis;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::NewToken;
use crate::caller::UserRole;

/// The identity provider of all of an operator's sites. The ledger holds these settings, so every member can read them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OidcSettings {
    /// The issuer's URL, exactly as its tokens have it.
    pub issuer: String,
    /// The id of the client that is registered for the sites.
    pub client_id: String,
    /// The first that matches gives a user's rights. A user without one is refused.
    pub grants: Vec<OidcGrant>,
    /// The audience of programs' tokens; `client_id` if absent.
    #[serde(default)]
    pub audience: Option<String>,
    /// The scopes besides `openid`; if empty, those of `profile`, `email`, `groups` and `offline_access` that the provider has.
    /// Keycloak is not asked for `offline_access` then.
    #[serde(default)]
    pub scopes: Vec<String>,
    /// Whether the dashboard sends `prompt=consent` and `access_type=offline`, without which some providers give no refresh token.
    #[serde(default)]
    pub consent: bool,
    /// The claim with a user's name; if absent, `preferred_username`, else `email`, else the subject.
    #[serde(default)]
    pub name_claim: Option<String>,
    /// The certificate authorities of the provider, as PEM; the system's if absent.
    #[serde(default)]
    pub ca_pem: Option<String>,
    /// The life of a session; 12 hours if absent.
    #[serde(default = "minutes::<720>")]
    #[schema(value_type = Option<u64>)]
    pub session_ms: Millis,
    /// The time after which the provider must confirm a session again; 5 minutes if absent.
    #[serde(default = "minutes::<5>")]
    #[schema(value_type = Option<u64>)]
    pub recheck_ms: Millis,
    /// The life of a session after its last confirmation, while the provider does not answer; 1 hour if absent.
    #[serde(default = "minutes::<60>")]
    #[schema(value_type = Option<u64>)]
    pub offline_ms: Millis,
}

const fn minutes<const N: u64>() -> Millis {
    Millis(N * 60_000)
}

/// The rights of the users whose claim has a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OidcGrant {
    /// The role.
    pub role: UserRole,
    /// The tenant; an admin has none.
    #[serde(default)]
    pub tenant: Option<String>,
    /// The claim's name, or a path such as `realm_access.roles`. `trusted_email` is `email`, also without `email_verified`.
    pub claim: String,
    /// The claim's value, or one in its list.
    pub value: String,
}

impl std::fmt::Display for OidcGrant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let tenant = self.tenant.as_ref().map(|tenant| format!("@{tenant}")).unwrap_or_default();
        write!(f, "{}{tenant}:{}={}", self.role, self.claim, self.value)
    }
}

/// The identity provider, as this site finds it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct OidcView {
    /// Its settings.
    pub settings: OidcSettings,
    /// The redirect URI of this site's dashboard; null without `api_listen`.
    pub redirect_uri: Option<String>,
    /// The obstacles to a sign-in at this site.
    pub notes: Vec<String>,
}

/// The beginning of a sign-in in a browser.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OidcBegin {
    /// The page to which the provider returns.
    pub redirect_uri: String,
}

/// A sign-in that has begun. The page keeps it until the provider returns.
#[derive(Serialize, ToSchema)]
pub struct OidcBegun {
    /// The provider's page.
    pub url: String,
    /// The page must refuse a return with another `state`.
    pub state: String,
    /// The nonce of the ID token.
    pub nonce: String,
    /// The PKCE verifier.
    pub verifier: String,
}

/// The end of a sign-in in a browser.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OidcFinish {
    /// The provider's authorization code.
    pub code: String,
    /// As at the beginning.
    pub redirect_uri: String,
    /// As at the beginning.
    pub nonce: String,
    /// As at the beginning.
    pub verifier: String,
}

/// A sign-in by the device flow that waits for its user.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct OidcDevice {
    /// The provider's page.
    pub url: String,
    /// The code that the user enters or compares there.
    pub user_code: String,
    /// The secret for polling.
    pub device_code: String,
    /// The pause between polls.
    pub interval_s: u64,
    /// The life of the codes.
    pub expires_in_s: u64,
}

/// A poll of the device flow.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OidcPoll {
    /// The secret for polling.
    pub device_code: String,
    /// The token's purpose.
    pub label: String,
}

/// The answer to a poll of the device flow.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct OidcPolled {
    /// Null while the user has not finished.
    pub token: Option<NewToken>,
    /// The seconds to add to the pause between polls.
    pub slow_down_s: u64,
}
