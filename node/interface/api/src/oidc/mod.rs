//! The client of an operator's OpenID Connect provider: finds its endpoints and keys, and verifies its tokens.
//!
//! Invariant: an error is `Unauthorized` or `Forbidden` only if the provider or a token says so. A provider that is down, or that
//! answers with anything else, is `Unavailable`, and ends no session early.

mod claims;
mod flows;
mod http;
mod keycloak;
mod settings;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant, UNIX_EPOCH};

use claims::Claims;
pub use claims::Person;
use flows::Flow;
pub use flows::{Polled, Tokens};
use godwit_options::clock::now;
use godwit_options::error::chain;
use godwit_protocol::bounded::Text;
use godwit_protocol::{Hash, Time};
use http::Http;
use openidconnect::core::*;
use openidconnect::{
    ClaimsVerificationError, ClientId, DeviceAuthorizationUrl, IdToken, IssuerUrl, JsonWebTokenType, Nonce,
    NonceVerifier, ProviderMetadata,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::error::{ApiProblem, Kind};
use super::view::OidcSettings;

/// The least time between two requests for the provider's keys, which any caller can cause with a token.
const ASK_AGAIN: Duration = Duration::from_secs(5);

/// The longest time for which sessions go on without another try, after the provider has not answered.
const SILENT_FOR: Duration = Duration::from_secs(60);

/// How far a token may be ahead of this site's clock, in ms.
const LEEWAY_MS: u64 = 300_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct DeviceEndpoint {
    device_authorization_endpoint: Option<DeviceAuthorizationUrl>,
}

impl openidconnect::AdditionalProviderMetadata for DeviceEndpoint {}

type Metadata = ProviderMetadata<
    DeviceEndpoint,
    CoreAuthDisplay,
    CoreClientAuthMethod,
    CoreClaimName,
    CoreClaimType,
    CoreGrantType,
    CoreJweContentEncryptionAlgorithm,
    CoreJweKeyManagementAlgorithm,
    CoreJsonWebKey,
    CoreResponseMode,
    CoreResponseType,
    CoreSubjectIdentifierType,
>;

type Jwt = IdToken<Claims, CoreGenderClaim, CoreJweContentEncryptionAlgorithm, CoreJwsSigningAlgorithm>;

pub struct Provider {
    /// Differs for each choice of the operator.
    pub id: Hash,
    pub settings: OidcSettings,
    secret_file: Option<PathBuf>,
    /// The id and the secret's file of another client for the device flow.
    device_client: Option<(String, Option<PathBuf>)>,
    discovering: tokio::sync::Mutex<()>,
    discovered: Mutex<Option<Arc<Discovered>>>,
    /// The last failure of a discovery.
    silence: Mutex<Option<(Instant, ApiProblem)>>,
    /// Whether Keycloak has last refused the scope `groups` to the client.
    lacks_groups_scope: AtomicBool,
}

/// The provider's endpoints and keys.
struct Discovered {
    at: Instant,
    metadata: Metadata,
    http: Http,
    /// Set once Keycloak has been asked about the scope `groups`.
    scope_tested: tokio::sync::OnceCell<()>,
}

/// The provider's own words may have any length and any characters.
fn quoted(error: &(dyn std::error::Error + 'static)) -> Text<500> {
    Text::clipped(&chain(error))
}

fn unavailable(error: impl std::error::Error + 'static) -> ApiProblem {
    ApiProblem::new(Kind::Unavailable, format!("cannot use the identity provider: {}", quoted(&error)))
        .remedy("try again, or sign in as a local user, as with `godwit login --user NAME`")
}

fn invalid_token(why: impl std::fmt::Display) -> ApiProblem {
    ApiProblem::new(Kind::Unauthorized, format!("the provider's token is not valid: {why}"))
        .remedy("get a new one with the issuer and the audience of `godwit oidc show`, and check this site's clock")
}

impl Provider {
    pub fn new(id: Hash, settings: OidcSettings, secret_file: Option<PathBuf>) -> Self {
        let (discovering, discovered, silence, lacks_groups_scope) = Default::default();
        Self { id, settings, secret_file, device_client: None, discovering, discovered, silence, lacks_groups_scope }
    }

    /// Has the device flow use another client, given by its id and its secret's file. Google has no client for both flows.
    #[must_use]
    pub fn with_device_client(self, device_client: Option<(String, Option<PathBuf>)>) -> Self {
        Self { device_client, ..self }
    }

    /// The pause after the provider has not answered.
    pub fn retry(&self) -> Duration {
        SILENT_FOR.min(self.recheck())
    }

    fn recheck(&self) -> Duration {
        Duration::from_millis(self.settings.recheck_ms.0)
    }

    fn silence_within(&self, time: Duration) -> Option<ApiProblem> {
        self.silence
            .lock()
            .clone()
            .filter(|(at, _)| at.elapsed() < time.min(self.recheck()))
            .map(|(_, problem)| problem)
    }

    fn discovered_within(&self, age: Duration) -> Option<Arc<Discovered>> {
        self.discovered.lock().clone().filter(|known| known.at.elapsed() < age)
    }

    /// The endpoints and keys, which are fetched again at this age.
    async fn discover(&self, age: Duration) -> Result<Arc<Discovered>, ApiProblem> {
        let _turn = self.discovering.lock().await;
        if let Some(known) = self.discovered_within(age).map(Ok).or_else(|| self.silence_within(ASK_AGAIN).map(Err)) {
            return known;
        }
        let fetch = async {
            let http = Http::new(self.settings.ca_pem.as_deref()).map_err(unavailable)?;
            let issuer = IssuerUrl::new(self.settings.issuer.clone()).map_err(unavailable)?;
            let metadata = Metadata::discover_async(issuer, &http).await.map_err(unavailable)?;
            Ok(Arc::new(Discovered { at: Instant::now(), metadata, http, scope_tested: tokio::sync::OnceCell::new() }))
        };
        let found = fetch
            .await
            .inspect_err(|problem: &ApiProblem| *self.silence.lock() = Some((Instant::now(), problem.clone())))?;
        *self.discovered.lock() = Some(Arc::clone(&found));
        Ok(found)
    }

    /// Asks the provider now. Returns what it lacks.
    pub async fn probe(&self) -> Result<Option<String>, ApiProblem> {
        let known = self.discover(ASK_AGAIN).await?;
        self.client(&known, Flow::Code)?;
        self.client(&known, Flow::Device)?;
        Ok(known.device_url().err().map(|problem| problem.error))
    }

    /// Verifies a token's signature, issuer and expiry, and its audience if one is given. Fetches the keys again if none fits.
    async fn verify(&self, token: &str, audience: Option<&str>, nonce: Option<&Nonce>) -> Result<Claims, ApiProblem> {
        let token: Jwt = token.parse().map_err(|error| invalid_token(quoted(&error)))?;
        let older = || self.discovered_within(Duration::from_millis(self.settings.offline_ms.0));
        let known = match older().filter(|_| self.silence_within(SILENT_FOR).is_some()) {
            Some(known) => known,
            None => self.discover(self.recheck()).await.or_else(|problem| older().ok_or(problem))?,
        };
        let mut verified = known.verify(&token, audience, nonce);
        if matches!(verified, Err(ClaimsVerificationError::SignatureVerification(_))) {
            verified = self.discover(ASK_AGAIN).await?.verify(&token, audience, nonce);
        }
        verified.map_err(|error| invalid_token(quoted(&error)))
    }

    /// Verifies a program's ID token or access token. Also returns the time until which it counts.
    pub async fn check_token(&self, token: &str) -> Result<(Person, Time), ApiProblem> {
        let settings = &self.settings;
        let audience = settings.audience.as_ref().unwrap_or(&settings.client_id);
        let mut claims = self.verify(token, Some(audience.as_str()), None).await?;
        self.add_group_names(&mut claims);
        let time =
            |name| Time(claims.all.get(name).and_then(|seconds| seconds.as_u64()).unwrap_or(0).saturating_mul(1000));
        let expires = time("exp").min(time("iat").after(settings.session_ms));
        if claims.all.contains_key("events") {
            return Err(invalid_token("it is a logout token"));
        }
        if time("iat").max(time("nbf")).since(now()).0 > LEEWAY_MS {
            return Err(invalid_token("its time has not come yet"));
        }
        if expires <= now() {
            return Err(invalid_token("it is older than a session may be"));
        }
        Ok((Person::new(claims, settings), expires))
    }
}

impl Discovered {
    fn device_url(&self) -> Result<DeviceAuthorizationUrl, ApiProblem> {
        self.metadata.additional_metadata().device_authorization_endpoint.clone().ok_or_else(|| {
            ApiProblem::new(Kind::Conflict, "the identity provider has no device flow, which `godwit login` needs")
                .remedy("switch it on at the provider, or sign in as a local user with `--user NAME`")
        })
    }

    /// A public client's verifier refuses unsigned tokens and symmetric signatures, whatever algorithms it allows.
    fn verify(
        &self,
        token: &Jwt,
        audience: Option<&str>,
        nonce: Option<&Nonce>,
    ) -> Result<Claims, ClaimsVerificationError> {
        let (issuer, keys) = (self.metadata.issuer().clone(), self.metadata.jwks().clone());
        let types = ["jwt", "jose", "at+jwt"]
            .into_iter()
            .filter_map(|name| JsonWebTokenType::new(name.to_owned()).normalize().ok());
        let client = ClientId::new(audience.unwrap_or_default().to_owned());
        let verifier = CoreIdTokenVerifier::new_public_client(client, issuer, keys)
            .require_audience_match(audience.is_some())
            .allow_any_alg()
            .set_allowed_jose_types(types)
            .set_other_audience_verifier_fn(|_| true)
            .set_time_fn(|| (UNIX_EPOCH + Duration::from_millis(now().0)).into());
        let has_nonce = |found: Option<&Nonce>| nonce.map_or(Ok(()), |expected| expected.verify(found));
        token.claims(&verifier, has_nonce).map(all_claims)
    }
}

/// The library's standard and additional claims, in one map.
fn all_claims(claims: &impl Serialize) -> Claims {
    serde_json::to_value(claims).and_then(serde_json::from_value).unwrap_or_default()
}
