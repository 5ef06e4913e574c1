//! The routes that list a site's images, pull one, receive one as an upload, and remove one.

use std::sync::Mutex;

use axum::Json;
use axum::body::{Body, HttpBody};
use axum::extract::State;
use axum::http::StatusCode;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, DEPLOY_WAIT, STOP_WAIT};
use crate::body::{Body as JsonBody, Params};
use crate::caller::Caller;
use crate::error::{ApiProblem, Kind};
use crate::query::Upload;
use crate::view::{ImageList, ImageView, PullImage};

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(list_images))
        .routes(routes!(pull_image))
        .routes(routes!(upload_image, remove_image))
}

/// List this site's named images.
#[utoipa::path(get, path = "/v1/images", responses((status = OK, body = ImageList), (status = "default", body = ApiProblem)))]
async fn list_images(State(api): State<Api>, caller: Caller) -> Answer<ImageList> {
    api.site.images.list(caller).within(STOP_WAIT).await.map(Json)
}

/// Pull an image from its registry, even if this site has one of that name.
///
/// A tenant's user cannot, because the name is shared.
#[utoipa::path(post, path = "/v1/images/pull", request_body = PullImage,
    responses((status = OK, body = ImageView), (status = "default", body = ApiProblem)))]
async fn pull_image(State(api): State<Api>, JsonBody(pull): JsonBody<PullImage>) -> Answer<ImageView> {
    if pull.image.as_str().is_empty() {
        return Err(ApiProblem::new(Kind::Invalid, "`image` is empty"));
    }
    api.site.images.pull(pull).within(DEPLOY_WAIT).await.map(Json)
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Naming {
    /// The image's name; taken from the archive if absent.
    name: Option<String>,
}

/// Upload an image as an archive.
///
/// The body is a `docker save` archive or an OCI layout in a tar file, of one image, and may be compressed with gzip or
/// zstd. The setting `upload_limit_mb` bounds its size. The image gets one name, by which it can be deployed.
#[utoipa::path(post, path = "/v1/images/upload", params(Naming), request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses((status = CREATED, body = ImageView), (status = "default", body = ApiProblem)))]
async fn upload_image(
    State(api): State<Api>,
    caller: Caller,
    Params(Naming { name }): Params<Naming>,
    body: Body,
) -> Result<(StatusCode, Json<ImageView>), ApiProblem> {
    let (name, length) = (name.filter(|name| !name.is_empty()), body.size_hint().exact());
    let upload = Upload { caller, name, length, body: Mutex::new(body) };
    let image = api.site.images.upload(upload).within(DEPLOY_WAIT).await?;
    Ok((StatusCode::CREATED, Json(image)))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Named {
    /// The image's name.
    name: String,
}

/// Remove an image's name, and with its last name the image.
///
/// A tenant's user removes only the tenant's uploads. An image that a container of this site uses keeps its last name.
#[utoipa::path(delete, path = "/v1/images/upload", params(Named), responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn remove_image(
    State(api): State<Api>,
    caller: Caller,
    Params(Named { name }): Params<Named>,
) -> Result<StatusCode, ApiProblem> {
    api.site.images.remove(caller, name).within(STOP_WAIT).await?;
    Ok(StatusCode::NO_CONTENT)
}
