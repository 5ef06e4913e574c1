//! The routes that set the operator's identity provider, and sign its users in.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use godwit_protocol::Hash;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::auth::with_session;
use super::{Answer, Api};
use crate::body::Body;
use crate::caller::UserRole;
use crate::error::ApiProblem;
use crate::guard::Visit;
use crate::oidc::{Person, Polled, Provider};
use crate::pending::STOP_WAIT;
use crate::users::Users;
use crate::users::provided::is_provided;
use crate::view::{
    IdentityView, OidcBegin, OidcBegun, OidcDevice, OidcFinish, OidcPoll, OidcPolled, OidcSettings, OidcView,
};

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(oidc_provider, set_oidc_provider, remove_oidc_provider))
        .routes(routes!(begin_oidc))
        .routes(routes!(finish_oidc))
        .routes(routes!(begin_oidc_device))
        .routes(routes!(poll_oidc_device))
}

fn view(users: &Users, visit: &Visit, settings: OidcSettings, probed: Option<String>) -> Answer<OidcView> {
    let (tenants, mut notes) = (users.tenants(&[])?, Vec::from_iter(probed));
    let granted = settings.grants.iter().filter_map(|grant| grant.tenant.as_ref());
    let unknown = granted.filter(|name| tenants.iter().all(|tenant| tenant.name != **name));
    notes.extend(unknown.map(|name| format!("this site has no tenant `{name}` yet: run `godwit tenant add {name}`")));
    if !users.users()?.iter().any(|user| user.role == UserRole::Admin && !is_provided(&user.name)) {
        notes.push(
            "this site has no local admin for when the provider is down: run `godwit user invite --role admin`"
                .to_owned(),
        );
    }
    let redirect_uri = visit.entrance.as_ref().map(|entrance| format!("{}/sign-in/oidc", entrance.url));
    Ok(Json(OidcView { settings, redirect_uri, notes }))
}

/// Get the operator's identity provider, and test it from this site.
#[utoipa::path(get, path = "/v1/oidc", responses((status = OK, body = OidcView), (status = "default", body = ApiProblem)))]
async fn oidc_provider(users: Users, visit: Visit) -> Answer<OidcView> {
    let provider = users.provider()?;
    let probed = provider.probe().await.unwrap_or_else(|problem| Some(problem.error));
    view(&users, &visit, provider.settings.clone(), probed)
}

/// Set the identity provider of all the operator's sites, at the site with the operator key. A change ends its users' sessions.
#[utoipa::path(post, path = "/v1/oidc", request_body = OidcSettings,
    responses((status = OK, body = OidcView), (status = "default", body = ApiProblem)))]
async fn set_oidc_provider(
    State(api): State<Api>,
    users: Users,
    visit: Visit,
    Body(settings): Body<OidcSettings>,
) -> Answer<OidcView> {
    settings.check()?;
    visit.describe(&settings.issuer);
    let remedy = "check the issuer, also its last slash, and name a private authority with `--ca-file`";
    let probed =
        Provider::new(Hash::ZERO, settings.clone(), None).probe().await.map_err(|problem| problem.remedy(remedy))?;
    api.site.mesh.choose_provider(Some(settings.clone())).within(STOP_WAIT).await?;
    view(&users, &visit, settings, probed)
}

/// Remove the identity provider of all the operator's sites, and end its users' sessions.
#[utoipa::path(delete, path = "/v1/oidc", responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn remove_oidc_provider(State(api): State<Api>) -> Result<StatusCode, ApiProblem> {
    api.site.mesh.choose_provider(None).within(STOP_WAIT).await.map(|()| StatusCode::NO_CONTENT)
}

/// Begin a sign-in at the identity provider, by the authorization code with PKCE.
#[utoipa::path(post, path = "/v1/auth/oidc/begin", request_body = OidcBegin,
    responses((status = OK, body = OidcBegun), (status = "default", body = ApiProblem)))]
async fn begin_oidc(users: Users, Body(begin): Body<OidcBegin>) -> Answer<OidcBegun> {
    users.provider()?.begin(begin.redirect_uri).await.map(Json)
}

/// Names a person in the log of actions, also if no role is granted.
fn identify(users: &Users, visit: &Visit, person: &Person) {
    users.forgive_attempt(visit.from);
    visit.identify(&Users::name_of(person));
    visit.describe(&format!("subject {}", person.subject));
}

/// Exchange the provider's authorization code for a session, as `POST /v1/auth/login` gives it.
#[utoipa::path(post, path = "/v1/auth/oidc/finish", request_body = OidcFinish,
    responses((status = OK, body = IdentityView), (status = "default", body = ApiProblem)))]
async fn finish_oidc(users: Users, visit: Visit, Body(finish): Body<OidcFinish>) -> Result<Response, ApiProblem> {
    let provider = users.attempt_provider(visit.from)?;
    let signed_in = provider.finish(finish).await?;
    identify(&users, &visit, &signed_in.0);
    with_session(&users, &visit, &users.begin_provided(&provider, signed_in, None).await?.secret)
}

/// Begin a sign-in at the identity provider by the device flow, as `godwit login` does.
#[utoipa::path(post, path = "/v1/auth/oidc/device", responses((status = OK, body = OidcDevice), (status = "default", body = ApiProblem)))]
async fn begin_oidc_device(users: Users, visit: Visit) -> Answer<OidcDevice> {
    users.attempt_provider(visit.from)?.begin_device().await.map(Json)
}

/// Get an API token, once the user has finished the device flow.
#[utoipa::path(post, path = "/v1/auth/oidc/token", request_body = OidcPoll,
    responses((status = OK, body = OidcPolled), (status = "default", body = ApiProblem)))]
async fn poll_oidc_device(users: Users, visit: Visit, Body(poll): Body<OidcPoll>) -> Answer<OidcPolled> {
    let provider = users.attempt_provider(visit.from)?;
    let polled = provider.poll_device(&poll.device_code).await?;
    users.forgive_attempt(visit.from);
    match polled {
        Polled::Waiting(slow_down_s) => {
            visit.omit();
            Ok(Json(OidcPolled { token: None, slow_down_s }))
        }
        Polled::SignedIn(signed_in) => {
            identify(&users, &visit, &signed_in.0);
            let token = users.begin_provided(&provider, *signed_in, Some(&poll.label)).await?;
            Ok(Json(OidcPolled { token: Some(token), slow_down_s: 0 }))
        }
    }
}
