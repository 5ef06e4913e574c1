//! The API's routes and their OpenAPI document. Each route turns an HTTP request into an operation, or a call of a handle.

#![allow(unused_qualifications)] // `utoipa::path` qualifies the parameter types that it is given

mod application;
mod auth;
mod backup;
mod blocks;
mod client_tokens;
mod clients;
mod disk;
mod docker_volumes;
mod drain;
mod export;
mod files;
mod fleets;
mod hosting;
mod images;
mod leftovers;
mod lookup;
mod membership;
mod oidc;
mod operator;
mod overview;
mod placement;
mod projects;
mod reboots;
mod records;
mod recovery;
mod remote;
mod revisions;
mod sleep;
mod stored_backups;
mod stored_images;
mod terminal;
mod users;
mod vehicles;
mod volumes;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
pub use blocks::{__path_blocks, __path_proof, __path_raw_blocks};
use futures::StreamExt;
use godwit_protocol::record::abort::{Reclaim, ReclaimApproval};
use godwit_protocol::record::amendment::{Amendment, MeshProposal};
use godwit_protocol::record::membership::{Membership, Proposal};
use godwit_protocol::{Message, Signed};
use lookup::{NoticeFilter, container_named};
use prometheus_client::registry::Registry;
use serde::Deserialize;
use tokio_util::sync::CancellationToken;
use utoipa::{IntoParams, OpenApi};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::body::{BODY_MAX, Body, LargeBody, Params, PathParam};
use super::caller::Caller;
use super::error::{ApiProblem, Kind};
use super::guard::{Visit, guard};
use super::operation::{Operation, Target};
use super::pending::{ANSWER_WAIT, DEPLOY_WAIT, STOP_WAIT};
use super::request::{Notice, SiteHandle};
use super::stream;
use super::tenancy::Tenancy;
use super::view::{
    Appended, ContainerView, Deploy, Drain, Draining, HealthView, ImageView, LoadImage, LogItem, MembersView, MeshView,
    Migrate, OfferView, Offered, SiteView, StatusView, TimelineView,
};

/// Blocks in one answer.
pub const BLOCKS_MAX: u16 = 256;

/// What the routes share.
#[derive(Clone)]
pub struct Api {
    /// The site.
    pub site: SiteHandle,
    /// What `/metrics` shows.
    pub metrics: Arc<Registry>,
    /// Ends the streams when the site stops.
    pub stopping: CancellationToken,
}

#[derive(OpenApi)]
#[openapi(
    info(title = "Godwit", description = "The API of a Godwit site.", license(name = "Apache-2.0")),
    components(schemas(ApiProblem, Notice, LogItem))
)]
struct Document;

type Answer<T> = Result<Json<T>, ApiProblem>;
type Created<T> = Result<(StatusCode, Json<T>), ApiProblem>;

/// All routes.
pub fn router(api: Api) -> Router {
    Router::from(described())
        .fallback(page_or_no_such_route)
        .method_not_allowed_fallback(no_such_method)
        .layer(axum::Extension(terminal::Terminals::default()))
        .layer(axum::middleware::from_fn(guard))
        .layer(axum::extract::DefaultBodyLimit::max(BODY_MAX))
        .with_state(api)
}

/// The routes with their description, which lists each by construction.
fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::with_openapi(Document::openapi())
        .routes(routes!(status))
        .routes(routes!(health))
        .routes(routes!(live))
        .routes(routes!(sites))
        .routes(routes!(members, submit_membership))
        .routes(routes!(approve))
        .routes(routes!(mesh, amend))
        .routes(routes!(approve_amendment))
        .routes(routes!(submit_reclaim))
        .routes(routes!(approve_reclaim))
        .routes(routes!(load_image))
        .routes(routes!(containers, deploy))
        .routes(routes!(container, remove))
        .routes(routes!(start))
        .routes(routes!(stop))
        .routes(routes!(logs))
        .routes(routes!(migrate))
        .routes(routes!(drain))
        .routes(routes!(offers))
        .routes(routes!(offer))
        .routes(routes!(timeline))
        .merge(blocks::described())
        .routes(routes!(events))
        .routes(routes!(metrics))
        .routes(routes!(openapi))
        .merge(application::described())
        .merge(volumes::described())
        .merge(backup::described())
        .merge(clients::described())
        .merge(operator::described())
        .merge(overview::described())
        .merge(records::described())
        .merge(export::described())
        .merge(files::described())
        .merge(disk::described())
        .merge(docker_volumes::described())
        .merge(images::described())
        .merge(stored_images::described())
        .merge(stored_backups::described())
        .merge(remote::described())
        .merge(drain::described())
        .merge(fleets::described())
        .merge(revisions::described())
        .merge(sleep::described())
        .merge(client_tokens::described())
        .merge(terminal::described())
        .merge(vehicles::described())
        .merge(auth::described())
        .merge(oidc::described())
        .merge(users::described())
        .merge(membership::described())
        .merge(recovery::described())
        .merge(reboots::described())
        .merge(hosting::described())
        .merge(placement::described())
        .merge(projects::described())
}

/// The OpenAPI document of all routes.
pub fn document() -> utoipa::openapi::OpenApi {
    described().into_openapi()
}

async fn page_or_no_such_route(request: axum::extract::Request) -> Result<Response, ApiProblem> {
    super::dashboard::respond(request.method(), request.uri().path(), request.headers())
        .ok_or_else(|| ApiProblem::new(Kind::NotFound, "no such route").remedy("GET /v1/openapi.json lists all routes"))
}

async fn no_such_method() -> ApiProblem {
    ApiProblem::new(Kind::Method, "this route does not support this method")
        .remedy("GET /v1/openapi.json lists all routes")
}

/// Get the site's status.
#[utoipa::path(get, path = "/v1/status", responses((status = OK, body = StatusView), (status = "default", body = ApiProblem)))]
async fn status(State(api): State<Api>) -> Answer<StatusView> {
    api.site.reads.status().await.map(Json)
}

/// Get the site's health: status 200 if it is healthy, 503 if it has problems.
#[utoipa::path(get, path = "/v1/health", responses(
    (status = OK, body = HealthView), (status = SERVICE_UNAVAILABLE, body = HealthView), (status = "default", body = ApiProblem)
))]
async fn health(State(api): State<Api>) -> Result<(StatusCode, Json<HealthView>), ApiProblem> {
    let health = api.site.reads.health().await?;
    let status = if health.healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    Ok((status, Json(health)))
}

/// Check that the daemon answers, for liveness probes. It needs no credentials, and says nothing about the site's health.
#[utoipa::path(get, path = "/v1/live", responses((status = OK), (status = "default", body = ApiProblem)))]
async fn live() -> StatusCode {
    StatusCode::OK
}

/// List the sites of the mesh with their last gossiped capacity.
#[utoipa::path(get, path = "/v1/sites", responses((status = OK, body = Vec<SiteView>), (status = "default", body = ApiProblem)))]
async fn sites(State(api): State<Api>) -> Answer<Vec<SiteView>> {
    api.site.reads.sites().await.map(Json)
}

/// Get the current membership.
#[utoipa::path(get, path = "/v1/members", responses((status = OK, body = MembersView), (status = "default", body = ApiProblem)))]
async fn members(State(api): State<Api>) -> Answer<MembersView> {
    api.site.reads.members().await.map(Json)
}

/// Submit a membership change that a quorum of validators has approved.
#[utoipa::path(post, path = "/v1/members", request_body(content = Object, description = "The `proposal` and its `approvals`"),
    responses((status = OK, body = Appended), (status = "default", body = ApiProblem)))]
async fn submit_membership(State(api): State<Api>, Body(change): Body<Membership>) -> Answer<Appended> {
    let record = api.site.mesh.submit(Message::Membership(change)).await?;
    Ok(Json(Appended { record }))
}

/// Sign a membership proposal with this site's key.
#[utoipa::path(post, path = "/v1/approvals", request_body(content = Object, description = "The membership `epoch` and the `change`"),
    responses((status = OK, body = Object, description = "The signed proposal"), (status = "default", body = ApiProblem)))]
async fn approve(State(api): State<Api>, Body(proposal): Body<Proposal>) -> Answer<Signed<Proposal>> {
    api.site.mesh.approve(proposal).await.map(Json)
}

/// Submit an approved reclaim, which returns a container from a lost target. Call it at the source.
#[utoipa::path(post, path = "/v1/reclaims", request_body(content = Object, description = "The `offer` and its `approvals`"),
    responses((status = OK, body = Appended), (status = "default", body = ApiProblem)))]
async fn submit_reclaim(State(api): State<Api>, Body(reclaim): Body<Reclaim>) -> Answer<Appended> {
    let record = api.site.mesh.submit(Message::Reclaim(reclaim)).await?;
    Ok(Json(Appended { record }))
}

/// Sign a reclaim proposal with this site's key.
#[utoipa::path(post, path = "/v1/reclaims/approvals", request_body(content = Object, description = "The `offer` and the container's `epoch`"),
    responses((status = OK, body = Object, description = "The signed proposal"), (status = "default", body = ApiProblem)))]
async fn approve_reclaim(
    State(api): State<Api>,
    Body(consent): Body<ReclaimApproval>,
) -> Answer<Signed<ReclaimApproval>> {
    api.site.mesh.approve_reclaim(consent).await.map(Json)
}

/// Unknown parameters are ignored, as in the releases whose route had none.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct MeshQuery {
    /// Ask all sites for their vehicles' versions, and fill `outdated_vehicles`. That takes up to 2 s.
    #[serde(default)]
    vehicles: bool,
}

/// The mesh's rules version and parameters, and the members that are too old for an upgrade.
#[utoipa::path(get, path = "/v1/mesh", params(MeshQuery),
    responses((status = OK, body = MeshView), (status = "default", body = ApiProblem)))]
async fn mesh(State(api): State<Api>, Params(MeshQuery { vehicles }): Params<MeshQuery>) -> Answer<MeshView> {
    let view = if vehicles { api.site.mesh.parameters_with_vehicles() } else { api.site.mesh.parameters() };
    view.await.map(Json)
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Forced {
    /// Go ahead although needed sites are too old, or a parameter is unknown.
    #[serde(default)]
    force: bool,
}

/// Append an upgrade or a change of parameters that has enough approvals.
#[utoipa::path(post, path = "/v1/mesh", params(Forced), request_body(content = Object, description = "A proposal with its approvals"),
    responses((status = OK, body = Appended), (status = "default", body = ApiProblem)))]
async fn amend(
    State(api): State<Api>,
    Params(Forced { force }): Params<Forced>,
    Body(amendment): Body<Amendment>,
) -> Answer<Appended> {
    let record = api.site.mesh.amend(amendment, force).await?;
    Ok(Json(Appended { record }))
}

/// Sign an upgrade or a change of parameters as this site.
#[utoipa::path(post, path = "/v1/mesh/approvals", params(Forced), request_body(content = Object, description = "An epoch and a change"),
    responses((status = OK, body = Object, description = "The signed proposal"), (status = "default", body = ApiProblem)))]
async fn approve_amendment(
    State(api): State<Api>,
    Params(Forced { force }): Params<Forced>,
    Body(proposal): Body<MeshProposal>,
) -> Answer<Signed<MeshProposal>> {
    api.site.mesh.approve_amendment(proposal, force).await.map(Json)
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Scope {
    /// List only the containers that this site owns.
    #[serde(default)]
    local: bool,
}

/// List the containers of the mesh.
#[utoipa::path(get, path = "/v1/containers", params(Scope),
    responses((status = OK, body = Vec<ContainerView>), (status = "default", body = ApiProblem)))]
async fn containers(State(api): State<Api>, Params(scope): Params<Scope>) -> Answer<Vec<ContainerView>> {
    let mut containers = api.containers().await?;
    containers.retain(|container| container.local || !scope.local);
    Ok(Json(containers))
}

/// Load an image from an archive on the site's machine.
#[utoipa::path(post, path = "/v1/images", request_body = LoadImage,
    responses((status = CREATED, body = ImageView), (status = "default", body = ApiProblem)))]
async fn load_image(
    State(api): State<Api>,
    Body(load): Body<LoadImage>,
) -> Result<(StatusCode, Json<ImageView>), ApiProblem> {
    if !load.archive.is_absolute() {
        return Err(ApiProblem::new(Kind::Invalid, "`archive` is not an absolute path"));
    }
    let image = api.site.images.load(load).within(DEPLOY_WAIT).await?;
    Ok((StatusCode::CREATED, Json(image)))
}

/// Run a container on this site, or on the one that `site` names, and register it in the mesh.
#[utoipa::path(post, path = "/v1/containers", request_body = Deploy,
    responses((status = CREATED, body = ContainerView), (status = "default", body = ApiProblem)))]
async fn deploy(
    State(api): State<Api>,
    tenancy: Tenancy,
    visit: Visit,
    LargeBody(mut deploy): LargeBody<Deploy>,
) -> Created<ContainerView> {
    visit.describe(
        &deploy.name.as_ref().map_or_else(|| deploy.image.to_string(), |name| format!("{name}, {}", deploy.image)),
    );
    api.inherit_settings(&tenancy.caller, &mut deploy).await?;
    let _claim = tenancy.admit(&mut deploy).await?;
    let container = api.site.containers.deploy(deploy).within(DEPLOY_WAIT).await?;
    Ok((StatusCode::CREATED, Json(container)))
}

/// Get one container.
#[utoipa::path(get, path = "/v1/containers/{container}", params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    responses((status = OK, body = ContainerView), (status = "default", body = ApiProblem)))]
async fn container(State(api): State<Api>, PathParam(name): PathParam) -> Answer<ContainerView> {
    container_named(&name, &api.containers().await?).map(Json)
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Removal {
    /// Remove the container even if it is running.
    #[serde(default)]
    force: bool,
}

/// Remove a container and retire it in the ledger.
#[utoipa::path(delete, path = "/v1/containers/{container}", params(("container" = String, Path, description = "Container name, id or unique id prefix."), Removal),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn remove(
    State(api): State<Api>,
    PathParam(name): PathParam,
    Params(Removal { force }): Params<Removal>,
) -> Result<StatusCode, ApiProblem> {
    let container = api.container(&name).await?;
    api.site.command::<()>(STOP_WAIT, Target::Container(container), Operation::Remove { force }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Start a stopped container from its entrypoint, with its files.
#[utoipa::path(post, path = "/v1/containers/{container}/start", params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn start(State(api): State<Api>, PathParam(name): PathParam) -> Result<StatusCode, ApiProblem> {
    let container = api.container(&name).await?;
    api.site.command::<()>(STOP_WAIT, Target::Container(container), Operation::Start).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Stop a container.
#[utoipa::path(post, path = "/v1/containers/{container}/stop", params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn stop(State(api): State<Api>, PathParam(name): PathParam) -> Result<StatusCode, ApiProblem> {
    let container = api.container(&name).await?;
    let wait = STOP_WAIT + Duration::from_secs(godwit_options::RunOptions::STOP_TIMEOUT_MAX_S.into());
    api.site.command::<()>(wait, Target::Container(container), Operation::Stop).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct LogParams {
    /// Return only this many of the last lines.
    tail: Option<u32>,
    /// Keep streaming new output, also when the container moves.
    #[serde(default)]
    follow: bool,
}

/// Stream the log of a container, one JSON object per line.
#[utoipa::path(get, path = "/v1/containers/{container}/logs", params(("container" = String, Path, description = "Container name, id or unique id prefix."), LogParams),
    responses((status = OK, body = LogItem, content_type = "application/x-ndjson"), (status = "default", body = ApiProblem)))]
async fn logs(
    State(api): State<Api>,
    PathParam(name): PathParam,
    Params(LogParams { tail, follow }): Params<LogParams>,
) -> Result<Response, ApiProblem> {
    let container = api.container(&name).await?;
    let lines = api.site.containers.logs(container, tail, follow, false).await?;
    Ok(stream::log_lines(lines, api.stopping))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Forcing {
    /// Move the container although that changes state which it may rely on.
    #[serde(default)]
    force: bool,
    /// Stop the container and start it at the target: it keeps its volumes, and loses its memory.
    #[serde(default)]
    restart: bool,
}

/// Offer a container for migration.
///
/// The answer is 409 if the container is at the preferred or only target already.
#[utoipa::path(post, path = "/v1/containers/{container}/migrate", params(Forcing, ("container" = String, Path, description = "Container name, id or unique id prefix.")), request_body = Migrate,
    responses((status = ACCEPTED, body = Offered), (status = "default", body = ApiProblem)))]
async fn migrate(
    State(api): State<Api>,
    PathParam(name): PathParam,
    Params(Forcing { force, restart }): Params<Forcing>,
    Body(Migrate { prefer, to }): Body<Migrate>,
) -> Result<(StatusCode, Json<Offered>), ApiProblem> {
    let container = api.container(&name).await?;
    let (prefer, to) = match (prefer, to) {
        (None, None) => (None, None),
        (Some(name), None) => (Some(api.site_named(&name).await?), None),
        (None, Some(name)) => (None, Some(api.site_named(&name).await?)),
        (Some(_), Some(_)) => return Err(ApiProblem::new(Kind::Invalid, "give either `prefer` or `to`")),
    };
    let operation = match to {
        _ if restart => Operation::MigrateRestarting { prefer, to },
        Some(site) => Operation::MigrateTo { site, force },
        None => Operation::Migrate { prefer, force },
    };
    // A restart wakes a sleeper first, as a stop does. A site that is late for the bidding gets a second offer.
    let wait = if restart { STOP_WAIT } else { 2 * ANSWER_WAIT };
    let offer = api.site.command(wait, Target::Container(container), operation).await?;
    Ok((StatusCode::ACCEPTED, Json(Offered { offer })))
}

/// Start or stop draining this site. Repeat the request to see which containers remain.
#[utoipa::path(post, path = "/v1/drain", request_body = Drain,
    responses((status = OK, body = Draining), (status = "default", body = ApiProblem)))]
async fn drain(State(api): State<Api>, visit: Visit, Body(Drain { on }): Body<Drain>) -> Answer<Draining> {
    visit.describe(if on { "on" } else { "off" });
    let containers = api.site.command(ANSWER_WAIT, Target::ThisSite, Operation::Drain { on }).await?;
    Ok(Json(Draining { on, containers }))
}

/// List open and recently ended offers, newest first.
#[utoipa::path(get, path = "/v1/offers", responses((status = OK, body = Vec<OfferView>), (status = "default", body = ApiProblem)))]
async fn offers(State(api): State<Api>, caller: Caller) -> Answer<Vec<OfferView>> {
    api.offers(&caller).await.map(Json)
}

/// Get one offer.
#[utoipa::path(get, path = "/v1/offers/{offer}", params(("offer" = String, Path, description = "Offer id or unique id prefix.")),
    responses((status = OK, body = OfferView), (status = "default", body = ApiProblem)))]
async fn offer(State(api): State<Api>, caller: Caller, PathParam(name): PathParam) -> Answer<OfferView> {
    let id = api.offer(&name).await?;
    let found = api.offers(&caller).await?.into_iter().find(|offer| offer.offer == id);
    found.map(Json).ok_or_else(|| {
        ApiProblem::new(Kind::NotFound, format!("offer {id} is not among the recent ones"))
            .remedy("list them with `godwit offers`")
    })
}

/// Get the steps of one handoff or takeover.
#[utoipa::path(get, path = "/v1/offers/{offer}/timeline", params(("offer" = String, Path, description = "Id or unique id prefix of an offer, or of a takeover's record.")),
    responses((status = OK, body = TimelineView), (status = "default", body = ApiProblem)))]
async fn timeline(State(api): State<Api>, PathParam(name): PathParam) -> Answer<TimelineView> {
    let offer = match api.offer(&name).await {
        Err(problem) if problem.kind == Kind::NotFound => api.record(&name).await.map_err(|_| problem)?.into(),
        found => found?,
    };
    api.site.reads.timeline(offer).await.map(Json)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct EventKinds {
    /// Also send the notices of the kind `ended`.
    #[serde(default)]
    endings: bool,
}

/// Stream the site's events as server-sent events, each with a `Notice` as its data.
#[utoipa::path(get, path = "/v1/events", params(EventKinds),
    responses((status = OK, body = Notice, content_type = "text/event-stream"), (status = "default", body = ApiProblem)))]
async fn events(
    State(api): State<Api>,
    caller: Caller,
    Params(EventKinds { endings }): Params<EventKinds>,
) -> Response {
    let (notices, stopping) = (stream::notices(api.site.notices()), api.stopping.clone());
    let passed = futures::stream::unfold(
        (notices, NoticeFilter { api, caller, endings, last: None }),
        async |(mut notices, mut filter)| {
            loop {
                let notice = notices.next().await?;
                if filter.passes(&notice).await {
                    return Some((notice, (notices, filter)));
                }
            }
        },
    );
    stream::events(passed, stopping)
}

/// Get the metrics in the OpenMetrics text format.
#[utoipa::path(get, path = "/metrics",
    responses((status = OK, body = String, content_type = "application/openmetrics-text"), (status = "default", body = ApiProblem)))]
async fn metrics(State(api): State<Api>) -> Result<Response, ApiProblem> {
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &api.metrics)
        .map_err(|error| ApiProblem::new(Kind::Failed, format!("encode metrics: {error}")))?;
    Ok(([(CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")], text).into_response())
}

/// Get the OpenAPI document of this API.
#[utoipa::path(get, path = "/v1/openapi.json", responses((status = OK, body = Object)))]
async fn openapi() -> Json<utoipa::openapi::OpenApi> {
    Json(document())
}
