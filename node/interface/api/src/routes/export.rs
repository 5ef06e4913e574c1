//! The routes that export containers, handoffs and records as CSV.

use axum::body::Body;
use axum::extract::State;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, stream};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use crate::body::Params;
use crate::caller::Caller;
use crate::csv::{cell, encode};
use crate::error::ApiProblem;
use crate::users::Users;
use crate::view::{ActorView, ContainerView, FoundRecord, Move, RecordQuery};

/// Each column's heading, and its cell in a row.
type Columns<T> = &'static [(&'static str, fn(&T) -> String)];

const CONTAINERS: Columns<ContainerView> = &[
    ("container", |one| cell(one.container)),
    ("name", |one| cell(&one.name)),
    ("tenant", |one| cell(&one.tenant)),
    ("image", |one| cell(&one.image)),
    ("state", |one| cell(one.state)),
    ("owner", |one| cell(one.owner)),
    ("owner_name", |one| cell(&one.owner_name)),
    ("address", |one| cell(one.address)),
    ("epoch", |one| cell(one.epoch)),
    ("mode", |one| cell(one.mode)),
    ("cpu_m", |one| cell(one.cpu_m)),
    ("memory_bytes", |one| cell(one.memory_bytes)),
    ("gpu", |one| cell(one.gpu)),
];

const HANDOFFS: Columns<Move> = &[
    ("offer", |one| cell(one.offer)),
    ("opened_ms", |one| cell(one.opened_ms)),
    ("container", |one| cell(one.container)),
    ("container_name", |one| cell(&one.container_name)),
    ("why", |one| cell(&one.why)),
    ("state", |one| cell(one.state)),
    ("source_name", |one| cell(&one.source_name)),
    ("target_name", |one| cell(&one.target_name)),
    ("predicted_downtime_ms", |one| cell(one.predicted_downtime_ms)),
    ("downtime_ms", |one| cell(one.downtime_ms)),
    ("total_ms", |one| cell(one.total_ms)),
    ("bytes", |one| cell(one.bytes)),
    ("ended", |one| cell(&one.ended)),
    ("user", |one| cell(one.actor.as_ref().map(|actor| &actor.user))),
    ("via", |one| cell(one.actor.as_ref().map(ActorView::via_with_uid))),
    ("user_site", |one| cell(one.actor.as_ref().map(|actor| actor.site))),
];

const RECORDS: Columns<FoundRecord> = &[
    ("height", |one| cell(one.height)),
    ("time_ms", |one| cell(one.time_ms)),
    ("index", |one| cell(one.index)),
    ("record", |one| cell(one.record.record)),
    ("author", |one| cell(one.record.author)),
    ("author_name", |one| cell(&one.record.author_name)),
    ("kind", |one| cell(&one.record.kind)),
    ("container", |one| cell(one.container)),
    ("summary", |one| cell(&one.record.summary)),
    ("user", |one| cell(one.record.actor.as_ref().map(|actor| &actor.user))),
    ("via", |one| cell(one.record.actor.as_ref().map(ActorView::via_with_uid))),
    ("user_site", |one| cell(one.record.actor.as_ref().map(|actor| actor.site))),
];

/// Records that are read and sent at a time, unless the request says otherwise.
const PAGE: u16 = 200;

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(export_containers))
        .routes(routes!(export_handoffs))
        .routes(routes!(export_records))
}

/// Download the containers as CSV.
#[utoipa::path(get, path = "/v1/export/containers.csv",
    responses((status = OK, body = String, content_type = "text/csv"), (status = "default", body = ApiProblem)))]
async fn export_containers(State(api): State<Api>) -> Result<Response, ApiProblem> {
    Ok(attachment("containers", table(CONTAINERS, &api.sorted_containers().await?).into()))
}

/// Download the mesh's last 512 handoffs as CSV.
#[utoipa::path(get, path = "/v1/export/handoffs.csv",
    responses((status = OK, body = String, content_type = "text/csv"), (status = "default", body = ApiProblem)))]
async fn export_handoffs(State(api): State<Api>, caller: Caller) -> Result<Response, ApiProblem> {
    let moves = api.site.reads.moves(caller, None).await?;
    Ok(attachment("handoffs", table(HANDOFFS, &moves).into()))
}

/// Download all records that match a search as CSV, newest first. A later error breaks the download off.
#[utoipa::path(get, path = "/v1/export/records.csv", params(RecordQuery),
    responses((status = OK, body = String, content_type = "text/csv"), (status = "default", body = ApiProblem)))]
async fn export_records(
    State(api): State<Api>,
    caller: Caller,
    users: Result<Users, ApiProblem>,
    Params(filter): Params<RecordQuery>,
) -> Result<Response, ApiProblem> {
    let filter = users.iter().fold(filter, |filter, users| users.with_hashes(&caller, filter));
    let filter = RecordQuery { most: filter.most.or(Some(PAGE)), ..filter };
    // The first page comes before the headers, so that a bad filter gets its status.
    let first = api.site.reads.search(caller.clone(), filter.clone()).await?;
    let head = table(RECORDS, &first.records);
    let rest = stream::try_unfold(first.next, move |cursor| {
        let (api, caller, filter) = (api.clone(), caller.clone(), RecordQuery { cursor, ..filter.clone() });
        async move {
            if filter.cursor.is_none() {
                return Ok::<_, ApiProblem>(None);
            }
            let page = api.site.reads.search(caller, filter).await?;
            Ok(Some((rows(RECORDS, &page.records), page.next)))
        }
    });
    Ok(attachment("records", Body::from_stream(stream::iter([Ok(head)]).chain(rest))))
}

fn table<T>(columns: Columns<T>, items: &[T]) -> Vec<u8> {
    [encode([columns.iter().map(|(heading, _)| (*heading).to_owned())]), rows(columns, items)].concat()
}

fn rows<T>(columns: Columns<T>, items: &[T]) -> Vec<u8> {
    encode(items.iter().map(|item| columns.iter().map(move |(_, cell)| cell(item))))
}

fn attachment(name: &'static str, body: Body) -> Response {
    let disposition = format!("attachment; filename=\"godwit-{name}.csv\"");
    ([(CONTENT_TYPE, "text/csv; charset=utf-8".to_owned()), (CONTENT_DISPOSITION, disposition)], body).into_response()
}
