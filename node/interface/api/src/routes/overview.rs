//! The routes of the dashboard's pages for the mesh, a site, a container and a handoff.

use std::cmp::Ordering;

use axum::Json;
use axum::extract::State;
use axum::response::Response;
use godwit_protocol::SiteId;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api};
use crate::body::{Params, PathParam};
use crate::caller::Caller;
use crate::error::{ApiProblem, Kind};
use crate::query::Audience;
use crate::stream;
use crate::users::positions::PositionFilter;
use crate::view::{
    ContainerPage, ContainerState, ContainerView, HandoffView, MachinesView, Move, Overview, OverviewEvent,
    ProblemView, UsageSeries,
};

/// Containers on one page.
const PAGE_MAX: usize = 500;
const PAGE_DEFAULT: usize = 50;

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(overview))
        .routes(routes!(overview_events))
        .routes(routes!(problems))
        .routes(routes!(machines))
        .routes(routes!(container_page))
        .routes(routes!(site_usage))
        .routes(routes!(container_usage))
        .routes(routes!(container_moves))
        .routes(routes!(handoffs))
        .routes(routes!(handoff))
}

impl Api {
    /// The containers that the caller may see, sorted by name.
    pub(super) async fn sorted_containers(&self) -> Result<Vec<ContainerView>, ApiProblem> {
        let mut containers = self.containers().await?;
        containers.sort_unstable_by(by_name);
        Ok(containers)
    }
}

fn by_name(one: &ContainerView, other: &ContainerView) -> Ordering {
    (&one.name, one.container).cmp(&(&other.name, other.container))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Detail {
    /// False counts the containers without listing them.
    containers: Option<bool>,
}

impl Detail {
    fn audience(self, caller: Caller) -> Audience {
        Audience { caller, lists_containers: self.containers.unwrap_or(true) }
    }
}

/// List the failures of the caller's containers at all sites and, for users without a tenant, this site's health; errors first.
#[utoipa::path(get, path = "/v1/problems", responses((status = OK, body = Vec<ProblemView>), (status = "default", body = ApiProblem)))]
async fn problems(State(api): State<Api>, caller: Caller) -> Answer<Vec<ProblemView>> {
    api.site.reads.problems(caller).await.map(Json)
}

/// Show between which sites a container can move with its memory, and back.
#[utoipa::path(get, path = "/v1/machines", responses((status = OK, body = MachinesView), (status = "default", body = ApiProblem)))]
async fn machines(State(api): State<Api>) -> Answer<MachinesView> {
    api.site.reads.machines().await.map(Json)
}

/// Get the mesh's sites, containers, vehicles and open handoffs in a compact form.
#[utoipa::path(get, path = "/v1/overview", params(Detail),
    responses((status = OK, body = Overview), (status = "default", body = ApiProblem)))]
async fn overview(
    State(api): State<Api>,
    caller: Caller,
    filter: PositionFilter,
    Params(detail): Params<Detail>,
) -> Answer<Overview> {
    let mut overview = api.site.reads.overview(detail.audience(caller)).await?;
    filter.apply_to_overview(&mut overview.vehicles);
    Ok(Json(overview))
}

/// Stream the overview and its changes as server-sent events.
///
/// The first event, `overview`, has the whole `Overview`. Events named `changes` follow with `OverviewChanges`, at most
/// four a second. A slow reader gets fewer events and misses no change.
#[utoipa::path(get, path = "/v1/overview/events", params(Detail),
    responses((status = OK, body = OverviewEvent, content_type = "text/event-stream"), (status = "default", body = ApiProblem)))]
async fn overview_events(
    State(api): State<Api>,
    caller: Caller,
    filter: PositionFilter,
    Params(detail): Params<Detail>,
) -> Result<Response, ApiProblem> {
    let events = api.site.reads.watch(detail.audience(caller)).await?;
    Ok(stream::overview(events, move |vehicles| filter.apply_to_overview(vehicles), api.stopping))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ContainerFilter {
    /// Text in the container's name, image, tenant or owner's name, in any case; or a prefix of its id.
    text: Option<String>,
    /// The owner's id.
    #[param(value_type = Option<String>)]
    site: Option<SiteId>,
    /// The container's state.
    #[param(value_type = Option<String>)]
    state: Option<ContainerState>,
    /// Number of matching containers to skip.
    offset: Option<usize>,
    /// The most containers to return, 1 to 500; 50 by default.
    most: Option<usize>,
}

/// List one page of the containers that match a filter.
#[utoipa::path(get, path = "/v1/overview/containers", params(ContainerFilter),
    responses((status = OK, body = ContainerPage), (status = "default", body = ApiProblem)))]
async fn container_page(State(api): State<Api>, Params(filter): Params<ContainerFilter>) -> Answer<ContainerPage> {
    let most = filter.most.unwrap_or(PAGE_DEFAULT);
    if !(1..=PAGE_MAX).contains(&most) {
        return Err(ApiProblem::new(Kind::Invalid, format!("`most` is 1 to {PAGE_MAX}, not {most}")));
    }
    let text = filter.text.unwrap_or_default().trim().to_lowercase();
    let has_text = |one: &ContainerView| {
        let mut fields = [&one.name, &one.image, &one.owner_name].into_iter().chain(&one.tenant);
        fields.any(|field| field.to_lowercase().contains(&text)) || one.container.to_string().starts_with(&text)
    };
    let mut containers = api.sorted_containers().await?;
    containers.retain(|one| {
        filter.site.is_none_or(|site| one.owner == site)
            && filter.state.is_none_or(|state| one.state == state)
            && has_text(one)
    });
    let total = containers.len();
    let containers = containers.into_iter().skip(filter.offset.unwrap_or(0)).take(most).collect();
    Ok(Json(ContainerPage { total, containers }))
}

/// Get a site's CPU, memory and GPU use over the last hour, as this site has heard it.
#[utoipa::path(get, path = "/v1/sites/{site}/usage", params(("site" = String, Path, description = "Site name, id or unique id prefix.")),
    responses((status = OK, body = UsageSeries), (status = "default", body = ApiProblem)))]
async fn site_usage(State(api): State<Api>, PathParam(name): PathParam) -> Answer<UsageSeries> {
    let site = api.site_named(&name).await?;
    api.site.reads.site_usage(site).await.map(Json)
}

/// Get a container's CPU, memory and GPU use over the last hour, from the sites that ran it.
#[utoipa::path(get, path = "/v1/containers/{container}/usage", params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    responses((status = OK, body = UsageSeries), (status = "default", body = ApiProblem)))]
async fn container_usage(State(api): State<Api>, PathParam(name): PathParam) -> Answer<UsageSeries> {
    let container = api.container(&name).await?;
    api.site.reads.container_usage(container).await.map(Json)
}

/// List a container's handoffs among the mesh's last 512, newest first.
#[utoipa::path(get, path = "/v1/containers/{container}/moves", params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    responses((status = OK, body = Vec<Move>), (status = "default", body = ApiProblem)))]
async fn container_moves(State(api): State<Api>, caller: Caller, PathParam(name): PathParam) -> Answer<Vec<Move>> {
    let container = api.container(&name).await?;
    api.site.reads.moves(caller, Some(container)).await.map(Json)
}

/// List the mesh's last 512 handoffs, newest first.
#[utoipa::path(get, path = "/v1/handoffs", responses((status = OK, body = Vec<Move>), (status = "default", body = ApiProblem)))]
async fn handoffs(State(api): State<Api>, caller: Caller) -> Answer<Vec<Move>> {
    api.site.reads.moves(caller, None).await.map(Json)
}

/// Get a handoff's bids, steps and downtime. An older one is read from the stored blocks, by its whole id.
#[utoipa::path(get, path = "/v1/handoffs/{offer}", params(("offer" = String, Path, description = "Offer id or unique id prefix.")),
    responses((status = OK, body = HandoffView), (status = "default", body = ApiProblem)))]
async fn handoff(State(api): State<Api>, PathParam(name): PathParam) -> Answer<HandoffView> {
    let offer = api.offer(&name).await?;
    api.site.reads.handoff(offer).await.map(Json)
}
