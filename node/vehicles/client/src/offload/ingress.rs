//! Probes a site's HTTP ingress, and runs a task there.

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use godwit_protocol::policy::facts::SiteClass;
use http_body_util::{BodyExt, Full, Limited};
use hyper::Request;
use hyper::http::request::Builder;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::DATA_MAX;
use super::application::Task;

/// A site has failed if a probe gets no answer in this time.
pub(super) const SILENCE: Duration = Duration::from_secs(3);

/// The pause between the probes of a site that runs a task.
const PROBE_EVERY: Duration = Duration::from_millis(500);

/// A site's description of itself.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Probe {
    pub name: String,
    pub class: SiteClass,
    pub load_per_mille: u16,
    pub failures_per_1000_days: u32,
    pub down_ppm: u32,
    /// The time of this probe, which is that of a request on a new connection.
    #[serde(skip)]
    pub round_trip: Duration,
}

/// The body of a refusal.
#[derive(Deserialize)]
struct Problem {
    error: String,
}

pub(super) async fn probe(address: &str) -> anyhow::Result<Probe> {
    let begun = Instant::now();
    let answer = timeout(SILENCE, exchange(address, Request::get("/.godwit/site"), Bytes::new())).await;
    let body = answer.map_err(|_| anyhow!("no answer for {} s", SILENCE.as_secs()))??;
    let probe: Probe = serde_json::from_slice(&body).context("it is not the ingress of a Godwit site")?;
    Ok(Probe { round_trip: begun.elapsed(), name: printable(&probe.name), ..probe })
}

/// Posts a task's input to its service. A site that loses power resets no connection, so it is probed meanwhile.
pub(super) async fn call(address: &str, task: &Task, input: Bytes) -> anyhow::Result<Bytes> {
    let headers = [
        ("godwit-service", task.service.clone()),
        ("godwit-workload", task.workload.clone()),
        ("godwit-deadline-ms", task.deadline_ms.map(|ms| ms.to_string())),
        ("godwit-here", Some("true".to_owned())),
    ];
    let headers = headers.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let request = headers
        .fold(Request::post(task.path.as_deref().unwrap_or("/")), |request, (name, value)| request.header(name, value));
    let silence = async {
        loop {
            sleep(PROBE_EVERY).await;
            if let Err(error) = probe(address).await {
                return error;
            }
        }
    };
    tokio::select! {
        biased;
        answer = exchange(address, request, input) => answer,
        error = silence => Err(error),
    }
}

async fn exchange(address: &str, request: Builder, body: Bytes) -> anyhow::Result<Bytes> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request.header("host", address).body(Full::new(body))?).await?.into_parts();
    let body = Limited::new(body, DATA_MAX).collect().await.map_err(|error| anyhow!(error))?.to_bytes();
    if !head.status.is_success() {
        let cause = serde_json::from_slice(&body).map(|problem: Problem| format!(": {}", printable(&problem.error)));
        bail!("status {}{}", head.status.as_u16(), cause.unwrap_or_default());
    }
    Ok(body)
}

fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(300).collect()
}
