//! The routes for profiles, assignments, explanations and forecasts.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use godwit_protocol::bounded::Text;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, Created, DEPLOY_WAIT, STOP_WAIT};
use crate::body::{Body, PathParam};
use crate::caller::Caller;
use crate::error::{ApiProblem, Kind};
use crate::guard::Visit;
use crate::resolve::{Candidate, one};
use crate::users::Users;
use crate::view::{AddProfile, Assign, AssignmentView, AvailabilityView, Explanation, ProfileView};

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(explain))
        .routes(routes!(availability))
        .routes(routes!(profiles, add_profile))
        .routes(routes!(remove_profile))
        .routes(routes!(assign))
}

impl Api {
    /// The caller's tenant's profiles, and those without a tenant.
    async fn profiles_of(&self, caller: &Caller) -> Result<Vec<ProfileView>, ApiProblem> {
        let mut all = self.site.services.profiles().await?;
        all.retain(|one| one.tenant.is_none() || caller.sees_tenant(one.tenant.as_deref(), one.foreign));
        Ok(all)
    }
}

/// Explain why the winner of an offer won, and the other sites did not.
#[utoipa::path(get, path = "/v1/offers/{offer}/explain", params(("offer" = String, Path, description = "Offer id or unique id prefix.")),
    responses((status = OK, body = Explanation), (status = "default", body = ApiProblem)))]
async fn explain(State(api): State<Api>, PathParam(name): PathParam) -> Answer<Explanation> {
    let offer = api.offer(&name).await?;
    api.site.reads.explain(offer).await.map(Json)
}

/// List each site's forecast availability, with the failures that this site has logged.
#[utoipa::path(get, path = "/v1/availability",
    responses((status = OK, body = Vec<AvailabilityView>), (status = "default", body = ApiProblem)))]
async fn availability(State(api): State<Api>) -> Answer<Vec<AvailabilityView>> {
    api.site.reads.availability().await.map(Json)
}

/// List the mesh's profiles.
#[utoipa::path(get, path = "/v1/profiles", responses((status = OK, body = Vec<ProfileView>), (status = "default", body = ApiProblem)))]
async fn profiles(State(api): State<Api>, caller: Caller) -> Answer<Vec<ProfileView>> {
    api.profiles_of(&caller).await.map(Json)
}

/// Add or replace a profile.
#[utoipa::path(post, path = "/v1/profiles", request_body = AddProfile,
    responses((status = CREATED, body = ProfileView), (status = "default", body = ApiProblem)))]
async fn add_profile(
    State(api): State<Api>,
    caller: Caller,
    users: Result<Users, ApiProblem>,
    visit: Visit,
    Body(mut add): Body<AddProfile>,
) -> Created<ProfileView> {
    visit.describe(add.name.as_str());
    if let Some(tenant) = caller.tenant_for(add.tenant.as_ref().map(Text::as_str))? {
        if add.service.is_some() {
            let error = "a tenant's profile cannot have a service, because other sites do not know the tenant's quota";
            return Err(ApiProblem::new(Kind::Forbidden, error).remedy("have a user without a tenant add the service"));
        }
        users?.check_tenant(&tenant)?;
        add.tenant = Some(Text::clipped(&tenant));
    }
    Ok((StatusCode::CREATED, Json(api.site.services.add_profile(add).within(STOP_WAIT).await?)))
}

/// Remove a profile. Its containers keep running; those of its service are removed once they are idle.
#[utoipa::path(delete, path = "/v1/profiles/{profile}", params(("profile" = String, Path, description = "Profile name, id or unique id prefix.")),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn remove_profile(
    State(api): State<Api>,
    caller: Caller,
    PathParam(name): PathParam,
) -> Result<StatusCode, ApiProblem> {
    let all = api.profiles_of(&caller).await?;
    let own = all.into_iter().filter(|one| caller.sees_tenant(one.tenant.as_deref(), one.foreign));
    let id = one("profile", &name, &own.map(|one| Candidate { id: one.id, name: one.name }).collect::<Vec<_>>())?;
    api.site.services.remove_profile(id).within(STOP_WAIT).await.map(|()| StatusCode::NO_CONTENT)
}

/// Get a container of a service that meets a deadline. A site starts one if necessary.
#[utoipa::path(post, path = "/v1/assignments", request_body = Assign,
    responses((status = OK, body = AssignmentView), (status = "default", body = ApiProblem)))]
async fn assign(State(api): State<Api>, visit: Visit, Body(assign): Body<Assign>) -> Answer<AssignmentView> {
    visit.describe(assign.service.as_str());
    api.site.services.assign(assign).within(DEPLOY_WAIT).await.map(Json)
}
