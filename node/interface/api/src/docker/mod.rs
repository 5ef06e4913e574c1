//! The part of Docker's Engine API that only reads, for all containers of the mesh. A container reaches it at a socket of its own.
//!
//! The *holder* is the container whose socket a request came through. It has the rights of a viewer of its tenant.
//!
//! Invariant: no answer has a container's environment, or the content of its files.
//! Invariant: a move changes no answer but the label with the site, and is no event.

mod catalog;
mod events;
mod filters;
mod json;
mod logs;
mod refusals;
mod stats;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::Query;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, Method, Uri};
use axum::response::{IntoResponse, Response};
use catalog::{Catalog, Entry, Holder};
use filters::Filters;
use futures::{Stream, StreamExt};
use godwit_protocol::ContainerId;
use http_body_util::{BodyExt, Limited};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tracing::debug;

use crate::SiteHandle;
use crate::error::{ApiProblem, Kind};

/// The version of Docker's API whose fields the answers have. Requests may name any.
const API_VERSION: &str = "1.44";

/// The oldest version that Docker's clients are told to be supported.
const API_VERSION_MIN: &str = "1.24";

/// The most connections of one tenant's holders, and of all tenants'. The operator's holders do not compete with them.
const CONNECTIONS_MAX: (usize, usize) = (256, 1024);

/// The buffer of one connection, which bounds a request's head.
const BUFFER_BYTES: usize = 32 << 10;

/// The most of a refused request's body that is read, and the longest wait for it.
const BODY_BYTES_MAX: usize = 16 << 20;
const BODY_WAIT: Duration = Duration::from_secs(2);

/// The Docker API of one site. Clones share what it knows of the containers.
#[derive(Clone)]
pub struct DockerApi {
    catalog: Arc<Catalog>,
    /// One entry for each open connection of a tenant's holder, with that tenant.
    connections: Arc<Mutex<Vec<Weak<Option<String>>>>>,
}

impl DockerApi {
    pub fn new(site: SiteHandle) -> Self {
        Self { catalog: Arc::new(Catalog::new(site)), connections: Arc::default() }
    }

    /// Counts a holder's connection until the result is dropped; none if its tenant has too many. Holders that the ledger does
    /// not have yet count as one further tenant.
    async fn take_place(&self, holder: ContainerId) -> Option<Arc<Option<String>>> {
        let views = self.catalog.views().await.ok()?;
        let tenant = views.iter().find(|view| view.container == holder).map(|view| view.tenant.clone());
        let (is_operators, place) = (tenant == Some(None), Arc::new(tenant.flatten()));
        if !is_operators {
            let mut all = self.connections.lock();
            all.retain(|one| one.strong_count() > 0);
            let own = all.iter().filter(|one| one.upgrade().as_ref() == Some(&place)).count();
            if own >= CONNECTIONS_MAX.0 || all.len() >= CONNECTIONS_MAX.1 {
                return None;
            }
            all.push(Arc::downgrade(&place));
        }
        Some(place)
    }

    /// Answers the requests of one connection. Dropping the future closes that, because no other task has it.
    /// `note_use` is called before and after each request.
    pub async fn serve(
        self,
        holder: ContainerId,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        note_use: impl Fn() + Clone,
    ) {
        let Some(_place) = self.take_place(holder).await else { return };
        let service = hyper::service::service_fn(|request: hyper::Request<hyper::body::Incoming>| {
            let (this, method, uri) = (self.clone(), request.method().clone(), request.uri().clone());
            let note_use = note_use.clone();
            async move {
                note_use();
                discard(request.into_body()).await;
                let response = this.respond(holder, method, uri).await;
                note_use();
                Ok::<_, Infallible>(response)
            }
        });
        let mut connection = hyper::server::conn::http1::Builder::new();
        connection.max_buf_size(BUFFER_BYTES);
        if let Err(error) = connection.serve_connection(TokioIo::new(stream), service).await {
            debug!(%holder, %error, "a connection to the Docker API ended");
        }
    }

    async fn respond(self, holder: ContainerId, method: Method, uri: Uri) -> Response {
        let mut response =
            self.route(holder, &method, &uri).await.unwrap_or_else(|ApiProblem { kind, error, remedy, .. }| {
                let message = remedy.map_or_else(|| error.clone(), |remedy| format!("{error}: {remedy}"));
                (kind.status(), Json(json!({ "message": message }))).into_response()
            });
        for (name, value) in [("api-version", API_VERSION), ("ostype", "linux"), ("docker-experimental", "false")] {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    }

    async fn route(&self, holder: ContainerId, method: &Method, uri: &Uri) -> Result<Response, ApiProblem> {
        let mut path: Vec<&str> = uri.path().split('/').filter(|part| !part.is_empty()).collect();
        if path.first().and_then(|first| first.strip_prefix('v')).is_some_and(|number| number.parse::<f32>().is_ok()) {
            path.remove(0);
        }
        if method != Method::GET && method != Method::HEAD {
            return Err(refusals::of_write(method, &path));
        }
        match path[..] {
            ["_ping"] => return Ok("OK".into_response()),
            ["version"] => return Ok(Json(json::version()).into_response()),
            _ => {}
        }
        let (holder, query) = (self.catalog.holder(holder).await?, Parameters::of(uri)?);
        let answer = match path[..] {
            ["info"] => {
                let (status, sites) = (holder.site().reads.status().await?, holder.site().reads.sites().await?);
                json::info(&status, &sites, &holder.list().await?)
            }
            ["containers", "json"] => list(&holder, &query).await?,
            ["containers", name, "json"] => json::inspected(&holder.find_or_itself(name).await?),
            ["containers", name, "logs"] => return logs::respond(&holder, &holder.find(name).await?, &query).await,
            ["containers", name, "stats"] => return stats::respond(&holder, holder.find(name).await?, &query).await,
            ["networks"] => json::networks(&holder.list().await?),
            ["networks", name] => json::network(&holder.list().await?, name)
                .ok_or_else(|| ApiProblem::new(Kind::NotFound, format!("network {name} not found")))?,
            ["events"] => return events::respond(holder, &query).await,
            _ => return Err(refusals::of_read(&path)),
        };
        Ok(Json(answer).into_response())
    }
}

/// Reads a request's body. A client that is still sending it when the connection closes reports a broken pipe, not the refusal.
async fn discard(body: hyper::body::Incoming) {
    let mut body = Limited::new(body, BODY_BYTES_MAX);
    drop(tokio::time::timeout(BODY_WAIT, async { while let Some(Ok(_)) = body.frame().await {} }).await);
}

async fn list(holder: &Holder, query: &Parameters) -> Result<Value, ApiProblem> {
    let filters = Filters::read(query, &filters::OF_LIST)?;
    let limit = query.get("limit").and_then(|limit| limit.parse().ok()).filter(|limit| *limit > 0);
    let has_stopped = query.flag("all") || limit.is_some() || filters.has("status");
    let mut entries: Vec<Entry> = holder.list_before_events().await?;
    entries.retain(|entry| (has_stopped || entry.is_running()) && filters.admit(entry));
    entries
        .sort_by(|one, other| other.details.created.cmp(&one.details.created).then_with(|| one.name.cmp(&other.name)));
    Ok(entries.iter().take(limit.unwrap_or(usize::MAX)).map(json::listed).collect())
}

/// The parameters of a request. Like Docker, it ignores those that it does not know.
struct Parameters(HashMap<String, String>);

impl Parameters {
    fn of(uri: &Uri) -> Result<Self, ApiProblem> {
        let Query(all) = Query::try_from_uri(uri).map_err(|error| ApiProblem::new(Kind::Invalid, error.body_text()))?;
        Ok(Self(all))
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn flag(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| !["0", "no", "false", "none"].contains(&value.to_lowercase().as_str()))
    }

    /// A time in seconds since the Unix epoch, with an optional fraction; none for 0.
    fn time(&self, name: &str) -> Result<Option<jiff::Timestamp>, ApiProblem> {
        let Some(text) = self.get(name) else { return Ok(None) };
        let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
        let parts = seconds.parse().ok().zip(format!("{fraction:0<9.9}").parse().ok());
        let time = parts.and_then(|(seconds, nanos)| jiff::Timestamp::new(seconds, nanos).ok());
        let time =
            time.ok_or_else(|| ApiProblem::new(Kind::Invalid, format!("`{name}` is no time in seconds since 1970")))?;
        Ok(Some(time).filter(|time| *time > jiff::Timestamp::UNIX_EPOCH))
    }
}

/// Returns at a time, or never.
async fn until(end: Option<jiff::Timestamp>) {
    match end {
        Some(end) => {
            tokio::time::sleep(Duration::try_from(end.duration_since(jiff::Timestamp::now())).unwrap_or_default()).await
        }
        None => std::future::pending().await,
    }
}

/// A response with one JSON object in each line.
fn json_lines(objects: impl Stream<Item = Value> + Send + 'static) -> Response {
    let lines = objects.map(|object| Ok::<_, Infallible>(format!("{object}\n")));
    ([(CONTENT_TYPE, "application/json")], Body::from_stream(lines)).into_response()
}
