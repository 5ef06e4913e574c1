//! The routes that list, remove and prune the images of the operator's sites.

use axum::Json;
use axum::extract::State;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, DEPLOY_WAIT};
use crate::body::{Body, Params};
use crate::error::{ApiProblem, Kind};
use crate::operation::{ImageAction, ImageSites};
use crate::view::{PruneImages, RemoveImage, StoredImageList};

/// The longest image reference that a deployment accepts, in bytes.
const REFERENCE_MAX: usize = 255;

pub(super) fn described() -> OpenApiRouter<Api> {
    let router = OpenApiRouter::new().routes(routes!(list_stored_images));
    router.routes(routes!(remove_stored_image)).routes(routes!(prune_images))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct AtSites {
    /// The site's name or id prefix; this site if absent.
    site: Option<String>,
    /// Whether all of the operator's sites are meant.
    #[serde(default)]
    all_sites: bool,
}

async fn ask(api: &Api, at: AtSites, action: ImageAction) -> Answer<StoredImageList> {
    let sites = match (at.site, at.all_sites) {
        (site, false) => ImageSites::One(site),
        (None, true) => ImageSites::All,
        (Some(_), true) => {
            return Err(ApiProblem::new(Kind::Invalid, "`site` and `all_sites` exclude each other").remedy("give one"));
        }
    };
    api.site.images.stored(sites, action).within(DEPLOY_WAIT).await.map(Json)
}

/// List the images that sites store, with what needs each.
///
/// A tenant's user gets the tenant's uploads, and the images of its containers.
#[utoipa::path(get, path = "/v1/images/stored", params(AtSites),
    responses((status = OK, body = StoredImageList), (status = "default", body = ApiProblem)))]
async fn list_stored_images(State(api): State<Api>, Params(at): Params<AtSites>) -> Answer<StoredImageList> {
    ask(&api, at, ImageAction::List).await
}

/// Remove an image that nothing needs, or one of an image's several names.
///
/// The answer lists what was removed. A tenant's user removes only the tenant's uploads.
#[utoipa::path(post, path = "/v1/images/remove", request_body = RemoveImage,
    responses((status = OK, body = StoredImageList), (status = "default", body = ApiProblem)))]
async fn remove_stored_image(State(api): State<Api>, Body(request): Body<RemoveImage>) -> Answer<StoredImageList> {
    let RemoveImage { image, site, all_sites, dry_run } = request;
    if !(1..=REFERENCE_MAX).contains(&image.len()) {
        return Err(ApiProblem::new(Kind::Invalid, format!("an image's name has 1 to {REFERENCE_MAX} bytes"))
            .remedy("`godwit image list` lists the images"));
    }
    ask(&api, AtSites { site, all_sites }, ImageAction::Remove { image, dry_run }).await
}

/// Remove the images that Godwit brought and that nothing needs.
///
/// The answer lists what was removed. A tenant's user removes only the tenant's uploads.
#[utoipa::path(post, path = "/v1/images/prune", request_body = PruneImages,
    responses((status = OK, body = StoredImageList), (status = "default", body = ApiProblem)))]
async fn prune_images(State(api): State<Api>, Body(request): Body<PruneImages>) -> Answer<StoredImageList> {
    let PruneImages { site, all_sites, dry_run, uploads } = request;
    ask(&api, AtSites { site, all_sites }, ImageAction::Prune { uploads, dry_run }).await
}
