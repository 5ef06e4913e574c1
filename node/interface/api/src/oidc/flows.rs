//! The requests to a provider's endpoints: the authorization code with PKCE, the device flow, and a session's confirmation.
//!
//! The site keeps nothing between the steps of a sign-in. The browser or the command does.

use std::path::Path;

use godwit_protocol::bounded::Text;
use openidconnect::core::*;
use openidconnect::{
    AccessToken, AuthType, AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointMaybeSet, EndpointNotSet,
    EndpointSet, ErrorResponse, Nonce, OAuth2TokenResponse, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl,
    RefreshToken, RequestTokenError, Scope, SubjectIdentifier, UserInfoError,
};
use reqwest::StatusCode;
use serde::{Deserialize, Serialize};

use super::claims::{Claims, Person};
use super::http::{Silence, is_secure};
use super::{ASK_AGAIN, Discovered, Provider, all_claims, invalid_token, unavailable};
use crate::error::{ApiProblem, Kind};
use crate::view::{OidcBegun, OidcDevice, OidcFinish};

const USUAL_SCOPES: [&str; 4] = ["profile", "email", "groups", "offline_access"];

type Client =
    CoreClient<EndpointSet, EndpointNotSet, EndpointNotSet, EndpointNotSet, EndpointMaybeSet, EndpointMaybeSet>;

/// The way in which a session has begun. Each may have its own client at the provider.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) enum Flow {
    #[default]
    Code,
    Device,
}

/// The tokens with which the provider confirms a session.
#[derive(Serialize, Deserialize)]
pub struct Tokens {
    access: AccessToken,
    refresh: Option<RefreshToken>,
    /// Those that only the last ID token has, and the subject.
    claims: Claims,
    #[serde(default)]
    flow: Flow,
}

/// The result of one poll of the device flow.
pub enum Polled {
    /// The user has not finished. The pause between polls grows by these seconds.
    Waiting(u64),
    SignedIn(Box<(Person, Tokens)>),
}

fn refused(why: impl std::fmt::Display) -> ApiProblem {
    let why = Text::<500>::clipped(&why.to_string());
    ApiProblem::new(Kind::Unauthorized, format!("the identity provider has refused: {why}"))
        .remedy("try again, or ask an admin to check the client's id, and the site's setting `oidc_client_secret_file`")
}

fn token_problem<E: ErrorResponse + 'static>(error: RequestTokenError<Silence, E>) -> ApiProblem {
    match error {
        RequestTokenError::ServerResponse(response) => refused(response),
        other => unavailable(other),
    }
}

fn redirect(uri: String) -> Result<RedirectUrl, ApiProblem> {
    RedirectUrl::new(uri).map_err(|error| ApiProblem::new(Kind::Invalid, format!("`redirect_uri` is no URL: {error}")))
}

/// A page to which a user is sent.
fn page(url: &str) -> Result<String, ApiProblem> {
    let url = url.parse().map_err(unavailable)?;
    if is_secure(&url) { Ok(url.into()) } else { Err(unavailable(Silence::Unencrypted(url))) }
}

impl Discovered {
    /// Whether the provider takes a client's secret in this way. One that lists no ways takes Basic.
    fn takes(&self, method: &CoreClientAuthMethod) -> bool {
        let methods = self.metadata.token_endpoint_auth_methods_supported();
        methods.map_or(*method == CoreClientAuthMethod::ClientSecretBasic, |methods| methods.contains(method))
    }

    fn auth_type(&self) -> AuthType {
        if self.takes(&CoreClientAuthMethod::ClientSecretBasic) { AuthType::BasicAuth } else { AuthType::RequestBody }
    }
}

impl Provider {
    /// The id of a flow's client, and the file with its secret.
    fn registration(&self, flow: Flow) -> (&str, Option<&Path>) {
        match (flow, &self.device_client) {
            (Flow::Device, Some((id, secret_file))) => (id.as_str(), secret_file.as_deref()),
            _ => (self.settings.client_id.as_str(), self.secret_file.as_deref()),
        }
    }

    pub(super) fn client(&self, known: &Discovered, flow: Flow) -> Result<Client, ApiProblem> {
        let (id, secret_file) = self.registration(flow);
        let secret = secret_file.map(godwit_os::text::read).transpose().map_err(|error| {
            let is_devices = secret_file != self.secret_file.as_deref();
            let setting = if is_devices { "oidc_device_secret_file" } else { "oidc_client_secret_file" };
            ApiProblem::new(Kind::Failed, format!("cannot read the site's `{setting}`: {error}"))
        })?;
        let secret = secret.map(|text| ClientSecret::new(text.trim().to_owned()));
        let client = CoreClient::from_provider_metadata(known.metadata.clone(), ClientId::new(id.to_owned()), secret);
        Ok(client.set_auth_type(known.auth_type()))
    }

    fn scopes(&self, known: &Discovered) -> Vec<Scope> {
        if !self.settings.scopes.is_empty() {
            return self.settings.scopes.iter().filter(|name| *name != "openid").cloned().map(Scope::new).collect();
        }
        let usual = USUAL_SCOPES.map(|name| Scope::new(name.to_owned()));
        let supported = known.metadata.scopes_supported().map_or(&usual[..2], Vec::as_slice);
        usual
            .iter()
            .filter(|scope| supported.contains(scope) && !self.omits_default_scope(known, scope))
            .cloned()
            .collect()
    }

    pub async fn begin(&self, redirect_uri: String) -> Result<OidcBegun, ApiProblem> {
        let known = self.discover(ASK_AGAIN).await?;
        // The provider's redirect repeats the caller's query, which could pass for a refusal of the scope.
        if self.doubts_groups_scope(&known) && !redirect_uri.contains('?') {
            let trial = reqwest::Url::parse(&self.authorization(&known, &redirect_uri)?.url).map_err(unavailable)?;
            self.test_groups_scope(&known, trial).await;
        }
        self.authorization(&known, &redirect_uri)
    }

    fn authorization(&self, known: &Discovered, redirect_uri: &str) -> Result<OidcBegun, ApiProblem> {
        let client = self.client(known, Flow::Code)?.set_redirect_uri(redirect(redirect_uri.to_owned())?);
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let request =
            client.authorize_url(CoreAuthenticationFlow::AuthorizationCode, CsrfToken::new_random, Nonce::new_random);
        // Google gives a refresh token only for `access_type`. Other providers ignore unknown parameters.
        let request = if self.settings.consent {
            request.add_prompt(CoreAuthPrompt::Consent).add_extra_param("access_type", "offline")
        } else {
            request
        };
        let (url, state, nonce) = request.add_scopes(self.scopes(known)).set_pkce_challenge(challenge).url();
        let [state, nonce, verifier] = [state.secret(), nonce.secret(), verifier.secret()].map(String::clone);
        Ok(OidcBegun { url: page(url.as_str())?, state, nonce, verifier })
    }

    pub async fn finish(&self, finish: OidcFinish) -> Result<(Person, Tokens), ApiProblem> {
        let known = self.discover(self.recheck()).await?;
        let client = self.client(&known, Flow::Code)?.set_redirect_uri(redirect(finish.redirect_uri)?);
        let request = client.exchange_code(AuthorizationCode::new(finish.code)).map_err(unavailable)?;
        let request = request.set_pkce_verifier(PkceCodeVerifier::new(finish.verifier));
        let response = request.request_async(&known.http).await.map_err(token_problem)?;
        self.signed_in(&known, Flow::Code, response, Some(&Nonce::new(finish.nonce))).await
    }

    pub async fn begin_device(&self) -> Result<OidcDevice, ApiProblem> {
        let known = self.discover(self.recheck()).await?;
        let mut client = self.client(&known, Flow::Device)?.set_device_authorization_url(known.device_url()?);
        // Keycloak demands PKCE here too, of a client that has it. Other providers ignore unknown parameters.
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        // Dex reads only the form here, and reports no error until the user opens the page. So the form has the first try, and a
        // provider that ties the client to Basic gets a second.
        let has_secret = self.registration(Flow::Device).1.is_some();
        let mut in_form = has_secret && known.takes(&CoreClientAuthMethod::ClientSecretPost);
        let mut scopes = self.scopes(&known);
        let mut doubts_groups = self.doubts_groups_scope(&known);
        let begun = loop {
            client = client.set_auth_type(if in_form { AuthType::RequestBody } else { known.auth_type() });
            let request = client.exchange_device_code().add_scopes(scopes.clone());
            let request = request
                .add_extra_param("code_challenge", challenge.as_str())
                .add_extra_param("code_challenge_method", "S256");
            let answer: Result<CoreDeviceAuthorizationResponse, _> = request.request_async(&known.http).await;
            match answer {
                Ok(begun) => break begun,
                Err(RequestTokenError::ServerResponse(response))
                    if doubts_groups && *response.error() == CoreErrorResponseType::InvalidScope =>
                {
                    scopes.retain(|scope| scope.as_str() != "groups");
                    doubts_groups = false;
                }
                Err(error) if in_form && !matches!(error, RequestTokenError::Request(_)) => in_form = false,
                Err(error) => return Err(token_problem(error)),
            }
        };
        Ok(OidcDevice {
            url: page(begun.verification_uri_complete().map_or(begun.verification_uri().as_str(), |url| url.secret()))?,
            user_code: Text::<64>::clipped(begun.user_code().secret()).to_string(),
            device_code: format!("{}.{}", verifier.secret(), begun.device_code().secret()),
            interval_s: begun.interval().as_secs(),
            expires_in_s: begun.expires_in().as_secs(),
        })
    }

    /// The library polls in a loop, which is left at its first pause.
    pub async fn poll_device(&self, device_code: &str) -> Result<Polled, ApiProblem> {
        let known = self.discover(self.recheck()).await?;
        let (verifier, device_code) = device_code
            .split_once('.')
            .ok_or_else(|| ApiProblem::new(Kind::Invalid, "`device_code` is not one of this site"))?;
        let begun = serde_json::json!({
            "device_code": device_code, "user_code": "", "verification_uri": self.settings.issuer, "expires_in": 60, "interval": 0,
        });
        let begun: CoreDeviceAuthorizationResponse = serde_json::from_value(begun).map_err(unavailable)?;
        let (client, (pauses, mut paused)) =
            (self.client(&known, Flow::Device)?, tokio::sync::mpsc::unbounded_channel());
        let pause = move |time: std::time::Duration| {
            let _ = pauses.send(time.as_secs());
            std::future::pending()
        };
        let request = client
            .exchange_device_access_token(&begun)
            .map_err(unavailable)?
            .add_extra_param("code_verifier", verifier);
        let response = tokio::select! {
            response = request.request_async(&known.http, pause, None) => response.map_err(token_problem)?,
            Some(seconds) = paused.recv() => return Ok(Polled::Waiting(seconds)),
        };
        Ok(Polled::SignedIn(Box::new(self.signed_in(&known, Flow::Device, response, None).await?)))
    }

    async fn signed_in(
        &self,
        known: &Discovered,
        flow: Flow,
        response: CoreTokenResponse,
        nonce: Option<&Nonce>,
    ) -> Result<(Person, Tokens), ApiProblem> {
        let id_token = response.extra_fields().id_token().ok_or_else(|| refused("it gave no ID token"))?.to_string();
        let claims = self.verify(&id_token, Some(self.registration(flow).0), nonce).await?;
        let mut tokens = Tokens {
            access: response.access_token().clone(),
            refresh: response.refresh_token().cloned(),
            claims,
            flow,
        };
        let further = self.userinfo(known, &tokens).await?;
        let person = self.person(&mut tokens, further).await?;
        person.check_named(&self.settings).map(|()| (person, tokens))
    }

    /// Asks whether a session still holds: with its refresh token, or without one at the userinfo endpoint. The tokens may have
    /// changed even after an error.
    pub async fn confirm(&self, tokens: &mut Tokens) -> Result<Person, ApiProblem> {
        let known = self.discover(self.recheck()).await?;
        self.refresh(&known, tokens).await?;
        match self.userinfo(&known, tokens).await? {
            None if tokens.refresh.is_none() => Err(refused("it no longer takes the session's access token")),
            further => self.person(tokens, further).await,
        }
    }

    async fn refresh(&self, known: &Discovered, tokens: &mut Tokens) -> Result<(), ApiProblem> {
        let (client, Some(refresh)) = (self.client(known, tokens.flow)?, tokens.refresh.clone()) else { return Ok(()) };
        let request = client.exchange_refresh_token(&refresh).map_err(unavailable)?;
        let response = request.request_async(&known.http).await.map_err(token_problem)?;
        tokens.access = response.access_token().clone();
        tokens.refresh = Some(response.refresh_token().unwrap_or(&refresh).clone());
        if let Some(id_token) = response.extra_fields().id_token().map(ToString::to_string) {
            let claims = self.verify(&id_token, Some(self.registration(tokens.flow).0), None).await?;
            if claims.text("sub") != tokens.claims.text("sub") {
                return Err(invalid_token("it is another user's"));
            }
            tokens.claims = claims;
        }
        Ok(())
    }

    /// None if the provider has no such endpoint, or that does not take the access token.
    async fn userinfo(&self, known: &Discovered, tokens: &Tokens) -> Result<Option<Claims>, ApiProblem> {
        let (client, subject) = (
            self.client(known, tokens.flow)?,
            tokens.claims.text("sub").map(|sub| SubjectIdentifier::new(sub.to_owned())),
        );
        let Ok(request) = client.user_info(tokens.access.clone(), subject) else { return Ok(None) };
        match request.request_async::<Claims, _, CoreGenderClaim>(&known.http).await {
            Ok(claims) => Ok(Some(all_claims(&claims))),
            Err(UserInfoError::Response(
                StatusCode::BAD_REQUEST | StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN,
                ..,
            )) => Ok(None),
            Err(other) => Err(unavailable(other)),
        }
    }

    async fn person(&self, tokens: &mut Tokens, further: Option<Claims>) -> Result<Person, ApiProblem> {
        let mut claims = further.unwrap_or_default().merge(&mut tokens.claims);
        self.add_roles(&mut claims, &tokens.access).await?;
        self.add_group_names(&mut claims);
        Ok(Person::new(claims, &self.settings))
    }
}
