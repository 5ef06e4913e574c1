//! The routes for named volumes.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use godwit_protocol::bounded::Text;
use godwit_protocol::operator::TenantName;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, Created, DEPLOY_WAIT, STOP_WAIT};
use crate::body::{Body, Params, PathParam};
use crate::caller::Caller;
use crate::error::{ApiProblem, Kind};
use crate::lasting::{NO_BACKUP, NO_PROTECTION};
use crate::operation::{Operation, Target};
use crate::view::{
    CreateBackup, CreatedBackup, Deploy, RemainingVolume, VolumeList, VolumeMove, VolumeState, VolumeView,
};

/// The longest move or backup of a volume. One whose connection breaks ends by itself.
const MOVE_WAIT: Duration = Duration::from_secs(48 * 3600);

pub(super) fn described() -> OpenApiRouter<Api> {
    let router =
        OpenApiRouter::new().routes(routes!(volumes)).routes(routes!(remove_volume)).routes(routes!(back_up_volume));
    router.routes(routes!(move_volume)).routes(routes!(give_up_volume)).routes(routes!(remaining_volumes))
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
    /// The site whose volume of that name is meant; any if absent.
    site: Option<String>,
}

fn tenant_of(caller: &Caller, named: Option<&str>) -> Result<Option<TenantName>, ApiProblem> {
    Ok(caller.tenant_for(named)?.map(|tenant| Text::clipped(&tenant)))
}

impl Api {
    /// Gives a container the lasting settings that wait with its kept volumes. `apply` has done so for a project's service.
    pub(super) async fn inherit_settings(&self, caller: &Caller, deploy: &mut Deploy) -> Result<(), ApiProblem> {
        if deploy.project.is_none() && !deploy.options.named_volumes.is_empty() {
            let tenant = tenant_of(caller, deploy.tenant.as_ref().map(|name| name.as_str()))?;
            self.site.volumes.list(tenant).within(STOP_WAIT).await?.pass_on(deploy);
            deploy.options.labels.retain(|label, _| label != NO_PROTECTION && label != NO_BACKUP);
        }
        Ok(())
    }

    /// The list of a tenant's volumes of one name, at one site or all. Fails if it has none.
    async fn volumes_named(
        &self,
        tenant: Option<TenantName>,
        (name, site): (&str, Option<String>),
    ) -> Result<VolumeList, ApiProblem> {
        let mut list = self.site.volumes.list(tenant).within(STOP_WAIT).await?;
        let site = match site {
            // A lost volume's site may have left the mesh.
            Some(site) => Some(self.site_named(&site).await.or_else(|unknown| {
                let former = list.unreachable.iter().find(|one| one.site_name == site || one.site.to_string() == site);
                former.map(|one| one.site).ok_or(unknown)
            })?),
            None => None,
        };
        for views in [&mut list.volumes, &mut list.unreachable] {
            views.retain(|one| one.name == name && site.is_none_or(|site| one.site == site));
        }
        if list.named(name).next().is_none() {
            return Err(ApiProblem::new(Kind::NotFound, format!("no site that answers has the volume `{name}`"))
                .remedy("`godwit volume list` lists the volumes"));
        }
        Ok(list)
    }

    /// As [`Self::volumes_named`], but fails if a container uses one: then `remedy` gets that container's name.
    async fn unused_volumes(
        &self,
        tenant: Option<TenantName>,
        named: (&str, Option<String>),
        remedy: impl Fn(&str) -> String,
    ) -> Result<VolumeList, ApiProblem> {
        let list = self.volumes_named(tenant, named).await?;
        if let Some(container) = list.volumes.iter().find_map(|volume| volume.container.as_ref()) {
            return Err(ApiProblem::new(Kind::Conflict, format!("the container {container} uses the volume"))
                .remedy(remedy(container)));
        }
        Ok(list)
    }
}

fn check_reachable(list: &VolumeList) -> Result<(), ApiProblem> {
    let Some(away) = list.unreachable.first().filter(|_| list.volumes.is_empty()) else { return Ok(()) };
    let (reason, remedy) = away.absence();
    Err(ApiProblem::new(Kind::Conflict, format!("the volume `{}`: {reason}", away.name)).remedy(remedy))
}

fn only<'a>(list: &'a VolumeList, name: &'a str) -> Result<&'a VolumeView, ApiProblem> {
    match list.named(name).collect::<Vec<_>>()[..] {
        [one] => Ok(one),
        _ => Err(ApiProblem::new(Kind::Conflict, format!("several sites keep a volume `{name}`"))
            .remedy(format!("run `godwit volume choose {name} --site SITE` first"))),
    }
}

/// List a tenant's named volumes: those in use, and those that removed containers have left.
#[utoipa::path(get, path = "/v1/volumes", params(OfTenant),
    responses((status = OK, body = VolumeList), (status = "default", body = ApiProblem)))]
async fn volumes(State(api): State<Api>, caller: Caller, Params(of): Params<OfTenant>) -> Answer<VolumeList> {
    api.site.volumes.list(tenant_of(&caller, of.tenant.as_deref())?).within(STOP_WAIT).await.map(Json)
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
    let tenant = tenant_of(&caller, tenant.as_deref())?;
    let remedy = |container: &str| format!("remove it first: `godwit rm --force {container}`");
    let found = api.unused_volumes(tenant.clone(), (&name, site), remedy).await?;
    check_reachable(&found)?;
    for volume in found.volumes {
        api.site.volumes.remove(tenant.clone(), volume.site, volume.name).within(DEPLOY_WAIT).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Move a named volume that no container uses to another site. Closing the connection aborts the move.
#[utoipa::path(post, path = "/v1/volumes/{volume}/move", params(("volume" = String, Path, description = "The volume's name.")), request_body = VolumeMove,
    responses((status = OK, body = VolumeView), (status = "default", body = ApiProblem)))]
async fn move_volume(
    State(api): State<Api>,
    caller: Caller,
    PathParam(name): PathParam,
    Body(VolumeMove { to, tenant }): Body<VolumeMove>,
) -> Answer<VolumeView> {
    let (tenant, site) = (tenant_of(&caller, tenant.as_deref())?, api.site_named(&to).await?);
    let remedy = |container: &str| format!("it moves with its container: `godwit migrate {container} --to {to}`");
    let found = api.unused_volumes(tenant.clone(), (&name, None), remedy).await?;
    let volume = check_reachable(&found).and_then(|()| only(&found, &name))?.clone();
    if volume.site == site {
        return Ok(Json(volume));
    }
    api.site.volumes.move_to(tenant, (volume.site, site), name).within(MOVE_WAIT).await?;
    let site_name = api.site.reads.sites().await?.into_iter().find(|one| one.site == site).map_or(to, |one| one.name);
    Ok(Json(VolumeView { site, site_name, state: Some(VolumeState::Kept), ..volume }))
}

/// Back one named volume up into a store, whether a container uses it or not.
#[utoipa::path(post, path = "/v1/volumes/{volume}/backups", params(("volume" = String, Path, description = "The volume's name."), KeptAt), request_body = CreateBackup,
    responses((status = CREATED, body = CreatedBackup), (status = "default", body = ApiProblem)))]
async fn back_up_volume(
    State(api): State<Api>,
    caller: Caller,
    PathParam(name): PathParam,
    Params(KeptAt { tenant, site }): Params<KeptAt>,
    Body(request): Body<CreateBackup>,
) -> Created<CreatedBackup> {
    if request.memory {
        return Err(ApiProblem::new(Kind::Invalid, "a volume has no memory").remedy("back its container up"));
    }
    let tenant = tenant_of(&caller, tenant.as_deref())?;
    let found = api.volumes_named(tenant.clone(), (&name, site)).await?;
    check_reachable(&found)?;
    let volume = found.volumes.iter().find(|one| one.container.is_some()).map_or_else(|| only(&found, &name), Ok)?;
    let created = api.site.backups.create_of_volume(tenant, volume.clone(), request.store).within(MOVE_WAIT).await?;
    Ok((StatusCode::CREATED, Json(created)))
}

/// Free the name of a volume that no container uses. Its site need not answer, and keeps the files under another name.
#[utoipa::path(post, path = "/v1/volumes/{volume}/give-up", params(("volume" = String, Path, description = "The volume's name."), KeptAt),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn give_up_volume(
    State(api): State<Api>,
    caller: Caller,
    PathParam(name): PathParam,
    Params(KeptAt { tenant, site }): Params<KeptAt>,
) -> Result<StatusCode, ApiProblem> {
    let tenant = tenant_of(&caller, tenant.as_deref())?;
    let remedy = |container: &str| format!("remove {container} first; if its site is lost, run `godwit abandon`");
    let found = api.unused_volumes(tenant.clone(), (&name, site), remedy).await?;
    api.site.volumes.give_up(tenant, only(&found, &name)?.site, name).within(STOP_WAIT).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List the volumes of all tenants that a site keeps without a container, and that a drain has yet to move.
#[utoipa::path(get, path = "/v1/sites/{site}/volumes", params(("site" = String, Path, description = "Site name, id or unique id prefix.")),
    responses((status = OK, body = Vec<RemainingVolume>), (status = "default", body = ApiProblem)))]
async fn remaining_volumes(State(api): State<Api>, PathParam(site): PathParam) -> Answer<Vec<RemainingVolume>> {
    let site = api.site_named(&site).await?;
    api.site.command(DEPLOY_WAIT, Target::Site(site), Operation::RemainingVolumes).await.map(Json)
}
