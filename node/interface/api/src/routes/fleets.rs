//! The routes that list, create, change and remove fleets.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::revisions::check_timeout;
use super::{Answer, Api, DEPLOY_WAIT, Removal, STOP_WAIT};
use crate::body::{LargeBody, Params, PathParam};
use crate::caller::Caller;
use crate::error::{ApiProblem, Kind};
use crate::tenancy::Tenancy;
use crate::view::{ChangeFleet, FleetChanged, FleetFailure, FleetState, FleetView, SlotState};

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(fleets, create_fleet))
        .routes(routes!(fleet, change_fleet, remove_fleet))
        .routes(routes!(fleet_failures))
}

impl Api {
    async fn fleets(&self) -> Result<Vec<FleetView>, ApiProblem> {
        let (caller, mut all) = (Caller::current(), self.site.reads.fleets().await?);
        all.retain(|one| caller.sees_tenant(one.tenant.as_deref(), one.foreign));
        Ok(all)
    }

    /// A name means the fleet of this site's operator, and the default tenant's before any other.
    async fn fleet(&self, name: &str) -> Result<FleetView, ApiProblem> {
        let mut found = self.fleets().await?;
        found.retain(|one| one.name == name && !one.foreign || one.fleet.to_string() == name);
        found.sort_by_key(|one| one.tenant.is_some());
        match &found[..] {
            [] => Err(ApiProblem::new(Kind::NotFound, format!("there is no fleet `{name}`"))
                .remedy("`godwit fleets` lists them; `godwit deploy --replicas N` makes one")),
            [FleetView { tenant: Some(_), .. }, _, ..] => {
                Err(ApiProblem::new(Kind::Conflict, format!("several tenants have a fleet `{name}`"))
                    .remedy("give its id from `godwit fleets --json`"))
            }
            _ => Ok(found.swap_remove(0)),
        }
    }
}

/// List the fleets, with the state of each slot.
#[utoipa::path(get, path = "/v1/fleets", responses((status = OK, body = Vec<FleetView>), (status = "default", body = ApiProblem)))]
async fn fleets(State(api): State<Api>) -> Answer<Vec<FleetView>> {
    api.fleets().await.map(Json)
}

/// Create a fleet.
///
/// The answer comes once the ledger has it. Its field `settled` says when the sites have started its members.
#[utoipa::path(post, path = "/v1/fleets", request_body = ChangeFleet,
    responses((status = OK, body = FleetChanged), (status = "default", body = ApiProblem)))]
async fn create_fleet(
    State(api): State<Api>,
    tenancy: Tenancy,
    LargeBody(request): LargeBody<ChangeFleet>,
) -> Answer<FleetChanged> {
    request.revise.iter().try_for_each(check_timeout)?;
    api.site.containers.change_fleet(None, request, tenancy).within(DEPLOY_WAIT).await.map(Json)
}

/// Get a fleet.
#[utoipa::path(get, path = "/v1/fleets/{fleet}", params(("fleet" = String, Path, description = "The fleet's name or id.")),
    responses((status = OK, body = FleetView), (status = "default", body = ApiProblem)))]
async fn fleet(State(api): State<Api>, PathParam(name): PathParam) -> Answer<FleetView> {
    api.fleet(&name).await.map(Json)
}

/// Scale, update, roll back, restart, stop or start a fleet.
///
/// The answer comes once the ledger has the change. The rollout goes on without the client.
#[utoipa::path(post, path = "/v1/fleets/{fleet}", params(("fleet" = String, Path, description = "The fleet's name or id.")), request_body = ChangeFleet,
    responses((status = OK, body = FleetChanged), (status = "default", body = ApiProblem)))]
async fn change_fleet(
    State(api): State<Api>,
    tenancy: Tenancy,
    PathParam(name): PathParam,
    LargeBody(request): LargeBody<ChangeFleet>,
) -> Answer<FleetChanged> {
    request.revise.iter().try_for_each(check_timeout)?;
    let fleet = api.fleet(&name).await?.fleet;
    api.site.containers.change_fleet(Some(fleet), request, tenancy).within(DEPLOY_WAIT).await.map(Json)
}

/// Remove a fleet. It is listed until its members have left; their named volumes stay.
#[utoipa::path(delete, path = "/v1/fleets/{fleet}", params(("fleet" = String, Path, description = "The fleet's name or id."), Removal),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn remove_fleet(
    State(api): State<Api>,
    PathParam(name): PathParam,
    Params(Removal { force }): Params<Removal>,
) -> Result<StatusCode, ApiProblem> {
    let FleetView { fleet, state, slots, .. } = api.fleet(&name).await?;
    let runs = slots.iter().any(|slot| slot.container.is_some() && slot.state != SlotState::Stopped);
    if state != FleetState::Removing {
        if runs && !force && state != FleetState::Stopped {
            return Err(ApiProblem::new(Kind::Conflict, "the fleet is running")
                .remedy("`godwit stop` it first, or `godwit rm --force`"));
        }
        api.site.containers.remove_fleet(fleet).within(STOP_WAIT).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Ask the sites at which a fleet has failed or is blocked for their errors.
#[utoipa::path(get, path = "/v1/fleets/{fleet}/failures", params(("fleet" = String, Path, description = "The fleet's name or id.")),
    responses((status = OK, body = Vec<FleetFailure>), (status = "default", body = ApiProblem)))]
async fn fleet_failures(State(api): State<Api>, PathParam(name): PathParam) -> Answer<Vec<FleetFailure>> {
    let fleet = api.fleet(&name).await?.fleet;
    api.site.containers.fleet_failures(fleet).await.map(Json)
}
