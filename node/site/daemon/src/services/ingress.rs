//! The HTTP ingress: assigns each request by its `godwit-*` headers, and passes it to the container.
//!
//! Invariant: the ingress authenticates nobody, so it reaches only the services that are published.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{CONNECTION, HeaderMap, HeaderName, HeaderValue, UPGRADE};
use axum::response::Response;
use axum::routing::get;
use axum::{Extension, Json, Router};
use futures::future::ready;
use godwit_api::connections::Connection;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::serve::accept;
use godwit_api::view::{Assign, AssignmentView};
use godwit_os::deadline::scaled;
use godwit_protocol::policy::facts::SiteClass;
use godwit_protocol::profile::ProfileName;
use godwit_protocol::{Bytes, MilliCpu, Millis, PerMille};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::Services;
use super::hosting::connect;

const SERVICE: &str = "godwit-service";
const WORKLOAD: &str = "godwit-workload";
const DEADLINE: &str = "godwit-deadline-ms";
const HERE: &str = "godwit-here";

/// How long past the request's deadline the ingress waits for the container's response headers.
const GRACE: Duration = Duration::from_secs(60);

/// For this long a request is not closed for a new connection of the same host, so that an overloaded ingress completes some.
const PRECEDENCE: Duration = Duration::from_secs(10);

/// The answer to `GET /.godwit/site`, by which a device chooses a site.
#[derive(Serialize)]
struct SiteProbe {
    name: String,
    class: SiteClass,
    load_per_mille: PerMille,
    failures_per_1000_days: u32,
    down_ppm: u32,
}

pub(super) async fn serve(services: Arc<Services>, listener: TcpListener, stopping: CancellationToken) {
    let router = Router::new().route("/.godwit/site", get(probe)).fallback(forward).with_state(services);
    let begin = |stream: TcpStream| ready(stream.set_nodelay(true).map(|()| stream));
    accept(listener, router, stopping, |from| Some(from.ip()), begin).await;
}

async fn probe(State(services): State<Arc<Services>>) -> Result<Json<SiteProbe>, ApiProblem> {
    let snapshot = services.snapshots.latest().await?;
    let (me, outlook) = (snapshot.me, snapshot.outlook(&snapshot.me));
    let load = snapshot.resources(&me).map(|has| has.cpu.load_with(MilliCpu(0)).max(has.memory.load_with(Bytes(0))));
    Ok(Json(SiteProbe {
        name: snapshot.history.site(&me),
        class: snapshot
            .observed
            .sites
            .get(&me)
            .and_then(|own| own.traits)
            .map(|traits| traits.class)
            .unwrap_or_default(),
        load_per_mille: load.unwrap_or_default(),
        failures_per_1000_days: outlook.failures,
        down_ppm: outlook.down_ppm,
    }))
}

async fn forward(
    State(services): State<Arc<Services>>,
    Extension(connection): Extension<Connection>,
    mut request: Request,
) -> Result<Response, ApiProblem> {
    let assign = assignment_of(request.headers())?;
    let snapshot = services.snapshots.latest().await?;
    let unnamed = Assign { workload: None, deadline_ms: None, ..assign.clone() };
    if !Services::wanted(&snapshot, &unnamed).is_ok_and(|wanted| wanted.service.publish) {
        return Err(ApiProblem::new(Kind::NotFound, format!("no service `{}` is published", assign.service))
            .remedy("add the service with `godwit profile measure --save NAME --publish`"));
    }
    let _in_progress = connection.anonymous(scaled(PRECEDENCE));
    let assigned = services.assign(&assign).await?;
    drop_hop_headers(request.headers_mut());
    let wait = Duration::from_millis(assigned.deadline_ms.0) + scaled(GRACE);
    let answered = timeout(wait, exchange(&assigned, request)).await.map_err(|_| {
        ApiProblem::new(Kind::Timeout, format!("the container at {} did not answer", assigned.site_name))
    })?;
    let mut response = answered.map_err(|error| {
        ApiProblem::new(Kind::Unavailable, format!("the container at {} failed: {error}", assigned.site_name))
    })?;
    drop_hop_headers(response.headers_mut());
    let facts = [
        ("godwit-site", assigned.site_name),
        ("godwit-container", assigned.container.to_string()),
        ("godwit-case", assigned.case.name().to_owned()),
        ("godwit-predicted-ms", assigned.predicted_ms.0.to_string()),
    ];
    for (name, value) in facts {
        // Skip invalid values: a site's name may have characters that a header does not allow.
        response.headers_mut().extend(HeaderValue::try_from(value).map(|value| (HeaderName::from_static(name), value)));
    }
    Ok(response)
}

async fn exchange(assigned: &AssignmentView, request: Request) -> hyper::Result<Response> {
    let stream = connect(SocketAddr::new(assigned.address.0.into(), assigned.port)).await;
    drop(stream.set_nodelay(true));
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender.send_request(request).await?.map(Body::new))
}

fn drop_hop_headers(headers: &mut HeaderMap) {
    for name in [CONNECTION.as_str(), UPGRADE.as_str(), "keep-alive", "proxy-connection", "te", "expect"] {
        headers.remove(name);
    }
}

fn assignment_of(headers: &HeaderMap) -> Result<Assign, ApiProblem> {
    fn read<T>(
        headers: &HeaderMap,
        name: &str,
        expected: &str,
        parse: fn(&str) -> Option<T>,
    ) -> Result<Option<T>, ApiProblem> {
        let invalid = || ApiProblem::new(Kind::Invalid, format!("the header `{name}` must be {expected}"));
        headers.get(name).map(|value| value.to_str().ok().and_then(parse).ok_or_else(invalid)).transpose()
    }
    let name = |header| read(headers, header, "a name of at most 48 characters", |text| ProfileName::new(text).ok());
    let missing = || {
        ApiProblem::new(Kind::Invalid, "the request names no service")
            .remedy(format!("send the header `{SERVICE}`, and optionally `{WORKLOAD}` and `{DEADLINE}`"))
    };
    Ok(Assign {
        service: name(SERVICE)?.ok_or_else(missing)?,
        workload: name(WORKLOAD)?,
        deadline_ms: read(headers, DEADLINE, "a whole number of milliseconds", |text| text.parse().ok().map(Millis))?,
        here: read(headers, HERE, "true or false", |text| text.parse().ok())?.unwrap_or(false),
    })
}
