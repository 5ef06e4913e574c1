//! The routes of backups in restic's format, and of their stores.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, Created, DEPLOY_WAIT};
use crate::body::{Body, Params, PathParam};
use crate::error::{ApiProblem, Kind};
use crate::tenancy::Tenancy;
use crate::view::{
    BackupList, BackupStore, BackupStoreView, CreateBackup, CreatedBackup, RestoreBackup, RestoreProject,
    RestoredBackup, RestoredProject,
};

/// A first backup may send hundreds of gigabytes over a thin link. One that stalls ends by itself.
const TRANSFER_WAIT: Duration = Duration::from_secs(7 * 86_400);

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_backup_stores, add_backup_store))
        .routes(routes!(remove_backup_store))
        .routes(routes!(list_backups))
        .routes(routes!(remove_backup))
        .routes(routes!(create_backup))
        .routes(routes!(restore_backup))
        .routes(routes!(restore_project))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct InStore {
    /// The store's name; all stores if absent.
    store: Option<String>,
}

/// List the operator's stores of backups.
#[utoipa::path(get, path = "/v1/backup-stores",
    responses((status = OK, body = Vec<BackupStoreView>), (status = "default", body = ApiProblem)))]
async fn list_backup_stores(State(api): State<Api>) -> Answer<Vec<BackupStoreView>> {
    api.site.backups.stores().await.map(Json)
}

/// Add a store for all sites that command for the operator, or replace its secrets.
///
/// The repository is created if the location has none. If a reachable site cannot open it, the store is added, and the answer is an
/// error.
#[utoipa::path(post, path = "/v1/backup-stores", request_body = BackupStore,
    responses((status = CREATED, body = BackupStoreView), (status = "default", body = ApiProblem)))]
async fn add_backup_store(State(api): State<Api>, Body(store): Body<BackupStore>) -> Created<BackupStoreView> {
    Ok((StatusCode::CREATED, Json(api.site.backups.add_store(store).within(DEPLOY_WAIT).await?)))
}

/// Forget a store and its secrets at all sites. The repository stays as it is.
#[utoipa::path(delete, path = "/v1/backup-stores/{store}", params(("store" = String, Path, description = "The store's name.")),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn remove_backup_store(State(api): State<Api>, PathParam(name): PathParam) -> Result<StatusCode, ApiProblem> {
    api.site.backups.remove_store(name).await.map(|()| StatusCode::NO_CONTENT)
}

/// List backups.
///
/// A tenant's user gets only those of the tenant in this mesh.
#[utoipa::path(get, path = "/v1/backups", params(InStore),
    responses((status = OK, body = BackupList), (status = "default", body = ApiProblem)))]
async fn list_backups(State(api): State<Api>, Params(InStore { store }): Params<InStore>) -> Answer<BackupList> {
    api.site.backups.list(store).within(DEPLOY_WAIT).await.map(Json)
}

/// Delete a backup, and free the space that only it needs.
#[utoipa::path(delete, path = "/v1/backups/{backup}", params(("backup" = String, Path, description = "The backup's id."), InStore),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn remove_backup(
    State(api): State<Api>,
    PathParam(backup): PathParam,
    Params(InStore { store }): Params<InStore>,
) -> Result<StatusCode, ApiProblem> {
    api.site.backups.remove(backup, store).within(TRANSFER_WAIT).await.map(|()| StatusCode::NO_CONTENT)
}

/// Back a container up into a store, with its whole group.
///
/// A backup that lacks a part, such as a writable host path, stays in the store, and the answer is an error that names it.
#[utoipa::path(post, path = "/v1/containers/{container}/backups", request_body = CreateBackup,
    params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    responses((status = CREATED, body = CreatedBackup), (status = "default", body = ApiProblem)))]
async fn create_backup(
    State(api): State<Api>,
    PathParam(name): PathParam,
    Body(request): Body<CreateBackup>,
) -> Created<CreatedBackup> {
    let container = api.container(&name).await?;
    Ok((StatusCode::CREATED, Json(api.site.backups.create(container, request).within(TRANSFER_WAIT).await?)))
}

/// Restore a backup from a store, as containers with new ids.
///
/// The restore goes on if the client disconnects.
#[utoipa::path(post, path = "/v1/restores", request_body = RestoreBackup,
    responses((status = CREATED, body = RestoredBackup), (status = "default", body = ApiProblem)))]
async fn restore_backup(
    State(api): State<Api>,
    tenancy: Tenancy,
    Body(mut request): Body<RestoreBackup>,
) -> Created<RestoredBackup> {
    let has_target = request.replace || request.name.is_some() || request.volume.is_some() || request.slot.is_some();
    if has_target && request.verify_ms.is_some() {
        return Err(ApiProblem::new(Kind::Invalid, "`verify_ms` excludes `replace`, `name`, `volume` and `slot`"));
    }
    request.tenant = tenancy.caller.tenant_for(request.tenant.as_deref())?;
    Ok((StatusCode::CREATED, Json(api.site.backups.restore(request, tenancy).within(TRANSFER_WAIT).await?)))
}

/// Restore all services of a project, or all members of a fleet, each from its newest backup.
///
/// The answer lists the services that have failed. The restore goes on if the client disconnects.
#[utoipa::path(post, path = "/v1/project-restores", request_body = RestoreProject,
    responses((status = OK, body = RestoredProject), (status = "default", body = ApiProblem)))]
async fn restore_project(
    State(api): State<Api>,
    tenancy: Tenancy,
    Body(mut request): Body<RestoreProject>,
) -> Answer<RestoredProject> {
    request.tenant = tenancy.caller.tenant_for(request.tenant.as_deref())?;
    api.site.backups.restore_project(request, tenancy).within(TRANSFER_WAIT).await.map(Json)
}
