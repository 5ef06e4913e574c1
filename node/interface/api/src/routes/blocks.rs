//! The routes for committed blocks, and for the proof of a record.

use axum::Json;
use axum::extract::State;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use godwit_ledger::block::Height;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, BLOCKS_MAX, DEPLOY_WAIT};
use crate::body::{Params, PathParam};
use crate::error::{ApiProblem, Kind};
use crate::raw;
use crate::view::BlockView;

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(blocks)).routes(routes!(raw_blocks)).routes(routes!(proof))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Range {
    /// The first height.
    from: Option<u64>,
    /// The most blocks to return, 1 to 256; 20 by default.
    #[serde(default = "default_most")]
    most: u16,
}

fn default_most() -> u16 {
    20
}

/// Download committed blocks in their stored encoding.
///
/// Blocks come in order of height, from 1 if `from` is absent. Each is a four-byte little-endian length followed by its
/// canonical bytes. Fewer than `most` are returned if they are large; an empty body marks the end of the chain. An archive
/// fetches its old blocks from its backup store.
#[utoipa::path(get, path = "/v1/blocks/raw", params(Range),
    responses((status = OK, body = Vec<u8>, content_type = "application/octet-stream"), (status = "default", body = ApiProblem)))]
async fn raw_blocks(
    State(api): State<Api>,
    Params(Range { from, most }): Params<Range>,
) -> Result<Response, ApiProblem> {
    check_most(most)?;
    let from = Height(from.unwrap_or(1).max(1));
    let blocks = api.site.reads.raw_blocks(from, most).within(DEPLOY_WAIT).await?;
    Ok(octets(raw::join(&blocks)))
}

/// Download the proof of one record, as a file for `godwit verify`.
#[utoipa::path(get, path = "/v1/records/{record}/proof", params(("record" = String, Path, description = "Record id or unique id prefix.")),
    responses((status = OK, body = Vec<u8>, content_type = "application/octet-stream"), (status = "default", body = ApiProblem)))]
async fn proof(State(api): State<Api>, PathParam(name): PathParam) -> Result<Response, ApiProblem> {
    let record = api.record(&name).await?;
    let proof = api.site.reads.prove(record).await?;
    let disposition = format!("attachment; filename=\"{}.proof\"", record.short());
    Ok(([(CONTENT_DISPOSITION, disposition)], octets(proof)).into_response())
}

fn octets(bytes: Vec<u8>) -> Response {
    ([(CONTENT_TYPE, "application/octet-stream")], bytes).into_response()
}

fn check_most(most: u16) -> Result<(), ApiProblem> {
    if (1..=BLOCKS_MAX).contains(&most) {
        return Ok(());
    }
    Err(ApiProblem::new(Kind::Invalid, format!("`most` is 1 to {BLOCKS_MAX}, not {most}")))
}

/// List committed blocks in order of height; the newest ones if `from` is absent.
#[utoipa::path(get, path = "/v1/blocks", params(Range),
    responses((status = OK, body = Vec<BlockView>), (status = "default", body = ApiProblem)))]
async fn blocks(State(api): State<Api>, Params(Range { from, most }): Params<Range>) -> Answer<Vec<BlockView>> {
    check_most(most)?;
    let from = match from {
        Some(height) => height.max(1),
        None => {
            let tip = api.site.reads.status().await?.height;
            tip.saturating_sub(u64::from(most) - 1).max(1)
        }
    };
    api.site.reads.blocks(Height(from), most).await.map(Json)
}
