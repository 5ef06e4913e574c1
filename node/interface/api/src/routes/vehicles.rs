//! The routes for vehicles.

use axum::Json;
use axum::extract::State;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api};
use crate::body::{Params, PathParam};
use crate::caller::Caller;
use crate::error::{ApiProblem, Kind};
use crate::users::positions::PositionFilter;
use crate::view::{VehiclePage, VehicleView};

/// Vehicles on one page. Each may take a question to another site.
const PAGE_MAX: usize = 200;
const PAGE_DEFAULT: usize = 50;

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(vehicles)).routes(routes!(vehicle))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Paging {
    /// The number of vehicles to skip.
    offset: Option<usize>,
    /// The most vehicles on the page, 1 to 200; 50 by default.
    most: Option<usize>,
}

/// List vehicles, as the sites of their containers hear them. A tenant's user gets those of the tenant's containers.
#[utoipa::path(get, path = "/v1/vehicles", params(Paging),
    responses((status = OK, body = VehiclePage), (status = "default", body = ApiProblem)))]
async fn vehicles(
    State(api): State<Api>,
    caller: Caller,
    filter: PositionFilter,
    Params(paging): Params<Paging>,
) -> Answer<VehiclePage> {
    let (offset, most) = (paging.offset.unwrap_or(0), paging.most.unwrap_or(PAGE_DEFAULT));
    if !(1..=PAGE_MAX).contains(&most) {
        return Err(ApiProblem::new(Kind::Invalid, format!("`most` is 1 to {PAGE_MAX}, not {most}")));
    }
    let mut page = api.site.reads.vehicles(caller, offset..offset.saturating_add(most)).await?;
    filter.apply(&mut page.vehicles);
    Ok(Json(page))
}

/// Get one vehicle.
#[utoipa::path(get, path = "/v1/vehicles/{client}", params(("client" = String, Path, description = "Client name, id or unique id prefix.")),
    responses((status = OK, body = VehicleView), (status = "default", body = ApiProblem)))]
async fn vehicle(
    State(api): State<Api>,
    caller: Caller,
    filter: PositionFilter,
    PathParam(name): PathParam,
) -> Answer<VehicleView> {
    let mut vehicle = api.site.reads.vehicle(caller, name).await?;
    filter.apply(std::slice::from_mut(&mut vehicle));
    Ok(Json(vehicle))
}
