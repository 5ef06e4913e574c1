//! The routes by which an admin manages users and tenants, and reads the log of actions.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, Created};
use crate::body::{Body, Params, PathParam};
use crate::caller::{Caller, UserRole};
use crate::error::{ApiProblem, Kind};
use crate::guard::Visit;
use crate::users::{Leftovers, Users};
use crate::view::{
    ActionView, AddTenant, AddUser, Disclosure, NewUserInvitation, Quota, Rights, TenantView, UserInvitationView,
    UserView,
};

const ACTIONS_MAX: usize = 1_000;
const ACTIONS_DEFAULT: usize = 50;

/// An export may wait a minute for its turn, then for a block, and then for its file.
const EXPORT_WAIT: std::time::Duration = std::time::Duration::from_secs(300);

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_users, add_user))
        .routes(routes!(set_rights, remove_user))
        .routes(routes!(approve_user))
        .routes(routes!(allow_positions))
        .routes(routes!(reset_password))
        .routes(routes!(user_invitations, invite_user))
        .routes(routes!(revoke_user_invitation))
        .routes(routes!(tenants, add_tenant))
        .routes(routes!(set_quota, remove_tenant))
        .routes(routes!(actions))
        .routes(routes!(export_actions))
        .routes(routes!(disclose_user))
}

fn rights_text(role: UserRole, tenant: Option<&String>) -> String {
    tenant.map_or_else(|| role.to_string(), |tenant| format!("{role} of {tenant}"))
}

fn with_link(mut link: NewUserInvitation, visit: Visit) -> (StatusCode, Json<NewUserInvitation>) {
    if let Some(entrance) = visit.entrance {
        link.link = Some(format!("{}/#/invite/{}", entrance.url, link.secret));
        link.fingerprint = entrance.tls.map(|tls| tls.served_fingerprint());
    }
    (StatusCode::CREATED, Json(link))
}

/// List this site's users.
#[utoipa::path(get, path = "/v1/users", responses((status = OK, body = Vec<UserView>), (status = "default", body = ApiProblem)))]
async fn list_users(users: Users) -> Answer<Vec<UserView>> {
    users.users().map(Json)
}

/// Add a user.
#[utoipa::path(post, path = "/v1/users", request_body = AddUser,
    responses((status = CREATED, body = UserView), (status = "default", body = ApiProblem)))]
async fn add_user(users: Users, visit: Visit, Body(user): Body<AddUser>) -> Created<UserView> {
    visit.describe(&format!("{}, {}", user.name, rights_text(user.role, user.tenant.as_ref())));
    Ok((StatusCode::CREATED, Json(users.add_user(user).await?)))
}

/// Set a user's role and tenant.
#[utoipa::path(post, path = "/v1/users/{user}", params(("user" = String, Path, description = "The user's name.")), request_body = Rights,
    responses((status = OK, body = UserView), (status = "default", body = ApiProblem)))]
async fn set_rights(
    users: Users,
    visit: Visit,
    PathParam(name): PathParam,
    Body(rights): Body<Rights>,
) -> Answer<UserView> {
    visit.describe(&rights_text(rights.role, rights.tenant.as_ref()));
    users.set_rights(&name, rights, false).await.map(Json)
}

/// Approve a registration, with a role and a tenant.
#[utoipa::path(post, path = "/v1/users/{user}/approve", params(("user" = String, Path, description = "The user's name.")), request_body = Rights,
    responses((status = OK, body = UserView), (status = "default", body = ApiProblem)))]
async fn approve_user(
    users: Users,
    visit: Visit,
    PathParam(name): PathParam,
    Body(rights): Body<Rights>,
) -> Answer<UserView> {
    visit.describe(&rights_text(rights.role, rights.tenant.as_ref()));
    users.set_rights(&name, rights, true).await.map(Json)
}

/// A change of a permission.
#[derive(serde::Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct Permission {
    /// Whether the user is to have it.
    allowed: bool,
}

/// Let a user see the positions and signals of vehicles, or end that.
#[utoipa::path(post, path = "/v1/users/{user}/positions", params(("user" = String, Path, description = "The user's name.")), request_body = Permission,
    responses((status = OK, body = UserView), (status = "default", body = ApiProblem)))]
async fn allow_positions(
    users: Users,
    visit: Visit,
    PathParam(name): PathParam,
    Body(Permission { allowed }): Body<Permission>,
) -> Answer<UserView> {
    visit.describe(if allowed { "allowed" } else { "denied" });
    users.allow_positions(&name, allowed).await.map(Json)
}

/// Remove a user or a registration, with its sessions, tokens and links.
#[utoipa::path(delete, path = "/v1/users/{user}", params(("user" = String, Path, description = "The user's name.")),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn remove_user(users: Users, PathParam(name): PathParam) -> Result<StatusCode, ApiProblem> {
    users.remove_user(&name).await.map(|()| StatusCode::NO_CONTENT)
}

/// End a user's password, sessions and tokens, and create a link that sets a new password. It works once, within three days.
#[utoipa::path(post, path = "/v1/users/{user}/reset", params(("user" = String, Path, description = "The user's name.")),
    responses((status = CREATED, body = NewUserInvitation), (status = "default", body = ApiProblem)))]
async fn reset_password(
    users: Users,
    caller: Caller,
    visit: Visit,
    PathParam(name): PathParam,
) -> Created<NewUserInvitation> {
    Ok(with_link(users.reset(caller.name, visit.token_key(), &name).await?, visit))
}

/// List the open invitations of users, and the open reset links.
#[utoipa::path(get, path = "/v1/user-invitations",
    responses((status = OK, body = Vec<UserInvitationView>), (status = "default", body = ApiProblem)))]
async fn user_invitations(users: Users) -> Answer<Vec<UserInvitationView>> {
    users.invitations().map(Json)
}

/// Create a link with which a new user chooses a name and a password. It works once, within three days.
#[utoipa::path(post, path = "/v1/user-invitations", request_body = Rights,
    responses((status = CREATED, body = NewUserInvitation), (status = "default", body = ApiProblem)))]
async fn invite_user(
    users: Users,
    caller: Caller,
    visit: Visit,
    Body(rights): Body<Rights>,
) -> Created<NewUserInvitation> {
    visit.describe(&rights_text(rights.role, rights.tenant.as_ref()));
    Ok(with_link(users.invite(caller.name, visit.token_key(), rights).await?, visit))
}

/// Revoke an open invitation or reset link.
#[utoipa::path(delete, path = "/v1/user-invitations/{id}", params(("id" = String, Path, description = "The link's id.")),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn revoke_user_invitation(users: Users, PathParam(id): PathParam) -> Result<StatusCode, ApiProblem> {
    users.revoke_invitation(id).await.map(|()| StatusCode::NO_CONTENT)
}

/// List this site's tenants with their quotas and use. A tenant's user gets only that tenant.
#[utoipa::path(get, path = "/v1/tenants", responses((status = OK, body = Vec<TenantView>), (status = "default", body = ApiProblem)))]
async fn tenants(State(api): State<Api>, users: Users, caller: Caller) -> Answer<Vec<TenantView>> {
    let mut tenants = users.tenants(&api.containers().await?)?;
    tenants.retain(|tenant| caller.sees_tenant(Some(&tenant.name), false));
    Ok(Json(tenants))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Adopting {
    /// Give the tenant the containers, volumes, images and profiles that its name has already.
    #[serde(default)]
    adopt: bool,
}

/// Add a tenant. A name that may have a removed tenant's data is refused.
#[utoipa::path(post, path = "/v1/tenants", params(Adopting), request_body = AddTenant,
    responses((status = CREATED, body = TenantView), (status = "default", body = ApiProblem)))]
async fn add_tenant(
    State(api): State<Api>,
    users: Users,
    visit: Visit,
    Params(Adopting { adopt }): Params<Adopting>,
    Body(tenant): Body<AddTenant>,
) -> Created<TenantView> {
    let name = tenant.name.clone();
    visit.describe(&if adopt { format!("{name}, with the data of that name") } else { name.clone() });
    let leftovers = if adopt { Leftovers::default() } else { api.leftovers(&name).await? };
    users.add_tenant(tenant, leftovers).await?;
    Ok((StatusCode::CREATED, Json(tenant_view(&api, &users, &name).await?)))
}

/// Replace a tenant's quota. Containers above a lower quota keep running.
#[utoipa::path(post, path = "/v1/tenants/{tenant}", params(("tenant" = String, Path, description = "The tenant's name.")), request_body = Quota,
    responses((status = OK, body = TenantView), (status = "default", body = ApiProblem)))]
async fn set_quota(
    State(api): State<Api>,
    users: Users,
    visit: Visit,
    PathParam(name): PathParam,
    Body(quota): Body<Quota>,
) -> Answer<TenantView> {
    visit.describe(&serde_json::to_string(&quota).unwrap_or_default());
    users.set_quota(name.clone(), quota).await?;
    tenant_view(&api, &users, &name).await.map(Json)
}

async fn tenant_view(api: &Api, users: &Users, name: &str) -> Result<TenantView, ApiProblem> {
    let found = users.tenants(&api.containers().await?)?.into_iter().find(|tenant| tenant.name == name);
    found.ok_or_else(|| ApiProblem::new(Kind::NotFound, format!("the tenant `{name}` was removed meanwhile")))
}

/// Remove a tenant that has no users and no containers. Its volumes, images and profiles stay.
#[utoipa::path(delete, path = "/v1/tenants/{tenant}", params(("tenant" = String, Path, description = "The tenant's name.")),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn remove_tenant(
    State(api): State<Api>,
    users: Users,
    PathParam(name): PathParam,
) -> Result<StatusCode, ApiProblem> {
    users.remove_tenant(name, &api.containers().await?).await.map(|()| StatusCode::NO_CONTENT)
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Page {
    /// List only the entries with a lower `sequence`.
    before: Option<u64>,
    /// The most entries to return, 1 to 1000; 50 by default.
    most: Option<usize>,
}

/// List the requests that changed something or read a container's log, specification or state, newest first.
#[utoipa::path(get, path = "/v1/actions", params(Page),
    responses((status = OK, body = Vec<ActionView>), (status = "default", body = ApiProblem)))]
async fn actions(users: Users, Params(page): Params<Page>) -> Answer<Vec<ActionView>> {
    let most = page.most.unwrap_or(ACTIONS_DEFAULT);
    if !(1..=ACTIONS_MAX).contains(&most) {
        return Err(ApiProblem::new(Kind::Invalid, format!("`most` is 1 to {ACTIONS_MAX}, not {most}")));
    }
    users.actions(page.before, most).map(Json)
}

/// Download the whole log of actions, for `godwit audit --log`. It waits up to a minute until the ledger has the log's head.
#[utoipa::path(post, path = "/v1/actions/export",
    responses((status = OK, body = String, content_type = "application/x-ndjson"), (status = "default", body = ApiProblem)))]
async fn export_actions(State(api): State<Api>) -> Result<impl axum::response::IntoResponse, ApiProblem> {
    let download = api.site.mesh.export_actions().within(EXPORT_WAIT).await?;
    let length = download.file.metadata().map_err(|error| ApiProblem::failed(&error))?.len().to_string();
    Ok(([("content-type", "application/x-ndjson".to_owned()), ("content-length", length)], download.into_body()))
}

/// Get the key that shows which hashed name in the ledger is a user's, also a removed one's.
#[utoipa::path(post, path = "/v1/users/{user}/disclose", params(("user" = String, Path, description = "The user's name.")),
    responses((status = OK, body = Disclosure), (status = "default", body = ApiProblem)))]
async fn disclose_user(users: Users, PathParam(name): PathParam) -> Answer<Disclosure> {
    users.disclose(&name).map(Json)
}
