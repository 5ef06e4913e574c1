//! The routes that take a backup of a container, and restore one.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use godwit_protocol::bounded::{List, Text};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Api, Created, DEPLOY_WAIT};
use crate::body::{Params, PathParam};
use crate::error::ApiProblem;
use crate::operation::{Local, Operation, Target};
use crate::tenancy::Tenancy;
use crate::view::{ContainerView, Deploy};

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(back_up)).routes(routes!(restore))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Saving {
    /// Save the files without the processes.
    #[serde(default)]
    files_only: bool,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Restoring {
    /// Restore a separate copy with this name, without the original's published ports, aliases and names of volumes.
    #[param(value_type = Option<String>)]
    name: Option<Text<63>>,
    /// Start the container from its files, without the saved processes.
    #[serde(default)]
    files_only: bool,
    /// Give the container this site's default constraints, in place of those in the backup.
    #[serde(default)]
    default_constraints: bool,
}

/// Take a backup of a running container of this site.
///
/// The body holds the container's memory, files and secrets, and is not encrypted: `godwit checkpoint` encrypts it.
#[utoipa::path(post, path = "/v1/containers/{container}/checkpoint", params(("container" = String, Path, description = "Container name, id or unique id prefix."), Saving),
    responses((status = OK, body = Vec<u8>, content_type = "application/octet-stream"), (status = "default", body = ApiProblem)))]
async fn back_up(
    State(api): State<Api>,
    PathParam(name): PathParam,
    Params(saving): Params<Saving>,
) -> Result<Response, ApiProblem> {
    let container = api.container(&name).await?;
    let backup = api.site.containers.back_up(container, saving.files_only).within(DEPLOY_WAIT).await?;
    let length = backup.file.metadata().map_err(|error| ApiProblem::failed(&error))?.len();
    let headers =
        [(header::CONTENT_TYPE, "application/octet-stream".to_owned()), (header::CONTENT_LENGTH, length.to_string())];
    Ok((headers, backup.into_body()).into_response())
}

/// Restore a backup at this site, as a container with a new id and address.
///
/// The body is a backup that is not encrypted. CRIU restores it as root, so it must come from a trusted source.
#[utoipa::path(post, path = "/v1/checkpoints", params(Restoring), request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses((status = CREATED, body = ContainerView), (status = "default", body = ApiProblem)))]
async fn restore(
    State(api): State<Api>,
    tenancy: Tenancy,
    Params(Restoring { name, files_only, default_constraints }): Params<Restoring>,
    body: Body,
) -> Created<ContainerView> {
    let mut staged = api.site.containers.stage_backup(body).within(DEPLOY_WAIT).await?;
    if let Some(name) = name {
        separate(&mut staged.deploy, name);
    }
    if default_constraints {
        staged.deploy.constraints = Default::default();
    }
    let _claim = tenancy.admit(&mut staged.deploy).await?;
    let restore = Operation::Restore { backup: Local::new(staged), files_only };
    let container = api.site.command(DEPLOY_WAIT, Target::ThisSite, restore).await?;
    Ok((StatusCode::CREATED, Json(container)))
}

/// Removes all from a deployment that only one container can have.
fn separate(deploy: &mut Deploy, name: Text<63>) {
    let named = deploy.options.separate_volumes(name.as_str()).into_iter().map(|path| Text::clipped(&path));
    deploy.volumes = List::first(deploy.volumes.iter().cloned().chain(named));
    deploy.drop_exclusive_parts(name.as_str());
    deploy.name = Some(name);
}
