//! The routes by which a user signs in, registers, and manages a password and tokens.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use godwit_protocol::Millis;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, Created};
use crate::body::{Body, PathParam};
use crate::caller::{Caller, UserRole};
use crate::error::{ApiProblem, Kind};
use crate::guard::Visit;
use crate::users::{Basis, Users};
use crate::view::{
    AuthView, ChangePassword, CreateToken, IdentityView, InvitationSecret, Login, NewToken, Redeem, TokenLogin,
    TokenView, UserInvitationView, UserView,
};

/// The lifetime of the token that `godwit login` gets.
const LOGIN_LIFETIME: Millis = Millis(90 * 86_400_000);

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(auth))
        .routes(routes!(login))
        .routes(routes!(login_for_token))
        .routes(routes!(logout))
        .routes(routes!(me))
        .routes(routes!(register))
        .routes(routes!(invitation))
        .routes(routes!(redeem))
        .routes(routes!(change_password))
        .routes(routes!(tokens, create_token))
        .routes(routes!(revoke_token))
}

/// Get how users can register, and whether the site has an admin.
#[utoipa::path(get, path = "/v1/auth", responses((status = OK, body = AuthView), (status = "default", body = ApiProblem)))]
async fn auth(users: Users) -> Answer<AuthView> {
    users.auth().map(Json)
}

/// Sign in. A request of the session, which lasts seven days, needs both the cookie and the header `x-godwit-session` of this response.
#[utoipa::path(post, path = "/v1/auth/login", request_body = Login,
    responses((status = OK, body = IdentityView), (status = "default", body = ApiProblem)))]
async fn login(users: Users, visit: Visit, Body(login): Body<Login>) -> Result<Response, ApiProblem> {
    let name = users.check_password(visit.from, login).await?;
    sign_in(&users, &visit, name).await
}

async fn sign_in(users: &Users, visit: &Visit, name: String) -> Result<Response, ApiProblem> {
    visit.identify(&name);
    with_session(users, visit, &users.begin_session(name).await?)
}

/// The response that gives a browser its session.
pub(super) fn with_session(users: &Users, visit: &Visit, secret: &str) -> Result<Response, ApiProblem> {
    let gone = || ApiProblem::new(Kind::Forbidden, "the account is removed, or awaits approval");
    let (_, session, Caller { name, role, tenant }) = users.authenticate(secret)?.ok_or_else(gone)?;
    let identity = IdentityView { name, role, tenant, expires_ms: session.expires };
    Ok((visit.session_headers(Some(secret)), Json(identity)).into_response())
}

/// Exchange a password for an API token of 90 days, as `godwit login` does.
#[utoipa::path(post, path = "/v1/auth/token", request_body = TokenLogin,
    responses((status = CREATED, body = NewToken), (status = "default", body = ApiProblem)))]
async fn login_for_token(users: Users, visit: Visit, Body(login): Body<TokenLogin>) -> Created<NewToken> {
    let TokenLogin { name, password, label } = login;
    let name = users.check_password(visit.from, Login { name, password }).await?;
    visit.identify(&name);
    let caller = Caller { name, role: UserRole::Viewer, tenant: None };
    let token = CreateToken { label, user: None, ttl_ms: Some(LOGIN_LIFETIME), password: None };
    Ok((StatusCode::CREATED, Json(users.create_token(&caller, token, None, Basis::Password).await?)))
}

/// End the session or revoke the token that makes this request.
#[utoipa::path(post, path = "/v1/auth/logout", responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn logout(users: Users, visit: Visit) -> Result<Response, ApiProblem> {
    if let Some((key, _)) = &visit.credential {
        users.revoke(key.clone()).await?;
    }
    Ok((StatusCode::NO_CONTENT, visit.session_headers(None)).into_response())
}

/// Get the caller's name, role and tenant.
#[utoipa::path(get, path = "/v1/auth/me", responses((status = OK, body = IdentityView), (status = "default", body = ApiProblem)))]
async fn me(Caller { name, role, tenant }: Caller, visit: Visit) -> Json<IdentityView> {
    Json(IdentityView { name, role, tenant, expires_ms: visit.credential.and_then(|(_, expires)| expires) })
}

/// Register an account, which an admin must approve. Only a site with `registration = "approval"` takes it.
#[utoipa::path(post, path = "/v1/auth/register", request_body = Login,
    responses((status = CREATED, body = UserView), (status = "default", body = ApiProblem)))]
async fn register(users: Users, visit: Visit, Body(login): Body<Login>) -> Created<UserView> {
    let user = users.register(visit.from, login).await?;
    visit.describe(&user.name);
    Ok((StatusCode::CREATED, Json(user)))
}

/// Get what an invitation or reset link gives, without using it.
#[utoipa::path(post, path = "/v1/auth/invitation", request_body = InvitationSecret,
    responses((status = OK, body = UserInvitationView), (status = "default", body = ApiProblem)))]
async fn invitation(users: Users, visit: Visit, Body(link): Body<InvitationSecret>) -> Answer<UserInvitationView> {
    users.invitation(visit.from, &link.secret).map(Json)
}

/// Use an invitation or reset link, and sign in.
#[utoipa::path(post, path = "/v1/auth/redeem", request_body = Redeem,
    responses((status = OK, body = IdentityView), (status = "default", body = ApiProblem)))]
async fn redeem(users: Users, visit: Visit, Body(redeem): Body<Redeem>) -> Result<Response, ApiProblem> {
    let name = users.redeem(visit.from, redeem).await?;
    sign_in(&users, &visit, name).await
}

/// Change the caller's password, and end the caller's other sessions and open links.
#[utoipa::path(post, path = "/v1/auth/password", request_body = ChangePassword,
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn change_password(
    users: Users,
    caller: Caller,
    visit: Visit,
    Body(change): Body<ChangePassword>,
) -> Result<StatusCode, ApiProblem> {
    confirm_password(&users, &caller, &visit, change.current).await?;
    users.set_password(caller.name, change.new, visit.credential_key()).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn confirm_password(users: &Users, caller: &Caller, visit: &Visit, password: String) -> Result<(), ApiProblem> {
    let checked = users.check_password(visit.from, Login { name: caller.name.clone(), password }).await;
    // Status 401 would say that the session has ended.
    checked.map(drop).map_err(|problem| match problem.kind {
        Kind::Unauthorized => ApiProblem::new(Kind::Invalid, "the current password is wrong"),
        _ => problem,
    })
}

/// List the caller's API tokens; for an admin, those of all users.
#[utoipa::path(get, path = "/v1/tokens", responses((status = OK, body = Vec<TokenView>), (status = "default", body = ApiProblem)))]
async fn tokens(users: Users, caller: Caller) -> Answer<Vec<TokenView>> {
    users.tokens(&caller).map(Json)
}

/// Create an API token, which has its user's present role and tenant.
#[utoipa::path(post, path = "/v1/tokens", request_body = CreateToken,
    responses((status = CREATED, body = NewToken), (status = "default", body = ApiProblem)))]
async fn create_token(
    users: Users,
    caller: Caller,
    visit: Visit,
    Body(mut token): Body<CreateToken>,
) -> Created<NewToken> {
    visit.describe(&format!("{} for {}", token.label, token.user.as_ref().unwrap_or(&caller.name)));
    let parent = match (visit.token_key(), token.password.take()) {
        (Some(_), Some(password)) => confirm_password(&users, &caller, &visit, password).await.map(|()| None)?,
        (parent, _) => parent,
    };
    Ok((
        StatusCode::CREATED,
        Json(users.create_token(&caller, token, parent, Basis::Caller(visit.credential_key())).await?),
    ))
}

/// Revoke an API token, with the tokens, links and invitations that it has made. Its open streams end at once.
#[utoipa::path(delete, path = "/v1/tokens/{token}", params(("token" = String, Path, description = "The token's id.")),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn revoke_token(users: Users, caller: Caller, PathParam(id): PathParam) -> Result<StatusCode, ApiProblem> {
    users.revoke_token(&caller, &id).await.map(|()| StatusCode::NO_CONTENT)
}
