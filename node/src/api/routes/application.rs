//! The routes for a container's specification, for whether it can move, and for named volumes.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use godwit_protocol::bounded::Text;
use godwit_protocol::operator::TenantName;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, DEPLOY_WAIT, STOP_WAIT};
use crate::api::body::{LargeBody, Params, PathParam};
use crate::api::caller::Caller;
use crate::api::error::{ApiProblem, Kind};
use crate::api::operation::{Operation, Target};
use crate::api::tenancy::Tenancy;
use crate::api::view::{CheckView, Deploy, SpecView, VolumeList};

pub(super) fn described() -> OpenApiRouter<Api> {
    let router = OpenApiRouter::new().routes(routes!(check_container)).routes(routes!(inspect));
    router.routes(routes!(check_deployment)).routes(routes!(volumes)).routes(routes!(remove_volume))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct WithInventory {
    /// Also list the container's kernel state.
    #[serde(default)]
    inventory: bool,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct CheckScope {
    /// Neither look for the image nor pull it.
    #[serde(default)]
    skip_image: bool,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct OfTenant {
    /// The tenant; the caller's if absent.
    tenant: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct KeptAt {
    /// The tenant; the caller's if absent.
    tenant: Option<String>,
    /// The site whose volume of that name is deleted; every site's if absent.
    site: Option<String>,
}

impl OfTenant {
    fn of(&self, caller: &Caller) -> Result<Option<TenantName>, ApiProblem> {
        Ok(caller.tenant_for(self.tenant.as_deref())?.map(|tenant| Text::clipped(&tenant)))
    }
}

/// Check whether a container can move now, and predict its downtime.
#[utoipa::path(get, path = "/v1/containers/{container}/check", params(("container" = String, Path, description = "Container name, id or unique id prefix."), WithInventory),
    responses((status = OK, body = CheckView), (status = "default", body = ApiProblem)))]
async fn check_container(
    State(api): State<Api>,
    PathParam(name): PathParam,
    Params(with): Params<WithInventory>,
) -> Answer<CheckView> {
    let container = api.container(&name).await?;
    let check = Operation::Check { inventory: with.inventory };
    api.site.command(STOP_WAIT, Target::Container(container), check).await.map(Json)
}

/// Get a container's command, environment and options.
#[utoipa::path(get, path = "/v1/containers/{container}/spec", params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    responses((status = OK, body = SpecView), (status = "default", body = ApiProblem)))]
async fn inspect(State(api): State<Api>, PathParam(name): PathParam) -> Answer<SpecView> {
    let container = api.container(&name).await?;
    let spec: SpecView = api.site.command(STOP_WAIT, Target::Container(container), Operation::Inspect).await?;
    let views = if spec.ports.is_empty() { Vec::new() } else { api.containers().await? };
    let published = views.into_iter().find(|view| view.container == container).map(|view| view.ports);
    Ok(Json(SpecView { published: published.unwrap_or_default(), ..spec }))
}

/// Check a deployment's fields and pull its image, without running it. Its name, volumes and quota are not checked.
#[utoipa::path(post, path = "/v1/deployments/check", request_body = Deploy, params(CheckScope),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn check_deployment(
    State(api): State<Api>,
    tenancy: Tenancy,
    Params(scope): Params<CheckScope>,
    LargeBody(mut deploy): LargeBody<Deploy>,
) -> Result<StatusCode, ApiProblem> {
    tenancy.confine(&mut deploy).await?;
    if scope.skip_image {
        deploy.image = Text::default();
    }
    api.site.containers.check_deployment(deploy).within(DEPLOY_WAIT).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List a tenant's named volumes: those in use, and those that removed containers have left.
#[utoipa::path(get, path = "/v1/volumes", params(OfTenant),
    responses((status = OK, body = VolumeList), (status = "default", body = ApiProblem)))]
async fn volumes(State(api): State<Api>, caller: Caller, Params(tenant): Params<OfTenant>) -> Answer<VolumeList> {
    let tenant = tenant.of(&caller)?;
    api.site.volumes.list(tenant).within(STOP_WAIT).await.map(Json)
}

/// Delete a named volume that no container uses, with its data.
#[utoipa::path(delete, path = "/v1/volumes/{volume}", params(("volume" = String, Path, description = "The volume's name."), KeptAt),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn remove_volume(
    State(api): State<Api>,
    caller: Caller,
    PathParam(name): PathParam,
    Params(KeptAt { tenant, site }): Params<KeptAt>,
) -> Result<StatusCode, ApiProblem> {
    let tenant = OfTenant { tenant }.of(&caller)?;
    let mut found = api.site.volumes.list(tenant.clone()).within(STOP_WAIT).await?.volumes;
    found.retain(|volume| volume.name == name);
    if let Some(site) = site {
        let site = api.site_named(&site).await?;
        found.retain(|volume| volume.site == site);
    }
    if let Some(container) = found.iter().find_map(|volume| volume.container.as_ref()) {
        return Err(ApiProblem::new(Kind::Conflict, format!("the container {container} uses the volume"))
            .remedy(format!("remove it first: `godwit rm --force {container}`")));
    }
    if found.is_empty() {
        return Err(ApiProblem::new(Kind::NotFound, format!("no site that answers has the volume `{name}`"))
            .remedy("`godwit volume list` lists the volumes"));
    }
    for volume in found {
        api.site.volumes.remove(tenant.clone(), volume.site, volume.name).within(DEPLOY_WAIT).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}
