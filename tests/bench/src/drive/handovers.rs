//! One drive: a stream of requests from the vehicle, the container's owner over time, and the figures of each handover.
//!
//! Times are milliseconds of the wall clock, which the lab's handovers report too.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, ensure};
use godwit_tests::view::Container;
use serde::Serialize;
use serde_json::Value;

use super::{CELL, Scene};

const ASK_EVERY: Duration = Duration::from_millis(5);

/// A request without an answer for this long is lost, and its connection counts as broken.
const ANSWER_MAX: Duration = Duration::from_secs(20);

/// The resolution of the container's location.
const LOCATE_EVERY: Duration = Duration::from_millis(10);

const HTTP_PORT: u16 = 8080;

#[derive(Serialize)]
pub struct Drive {
    pub mobility: &'static str,
    pub requests: usize,
    pub requests_lost: u32,
    pub connections_broken: u32,
    /// The share of the time in which the container was at the serving site.
    pub local_share: f64,
    pub handovers: Vec<HandoverFigures>,
}

/// The figures of the stretch from the centre of one cell to that of the next.
#[derive(Debug, Serialize)]
pub struct HandoverFigures {
    pub site: String,
    pub gap_ms: f64,
    /// The longest time in which the container did not run.
    pub downtime_ms: f64,
    pub longest_wait_ms: f64,
    /// None if the container did not arrive before the next handover.
    pub until_local_ms: Option<f64>,
}

struct Crossing {
    site: String,
    gap_ms: f64,
    began: f64,
    attached: f64,
    ended: f64,
}

struct Answer {
    sent: f64,
    received: f64,
    /// The workload's longest gap since its last reset.
    downtime_ms: f64,
}

#[derive(Default)]
struct Requests {
    answers: Vec<Answer>,
    lost: u32,
    broken: u32,
}

/// Sites with the times from which they own the container, or serve the vehicle.
type Changes = Vec<(f64, String)>;

/// Drives through `count` handovers, and appends the figures of those that took place to `drives`.
pub fn measure(
    scene: &Scene,
    mobility: &'static str,
    count: u16,
    options: &[&str],
    drives: &mut Vec<Drive>,
) -> Result<()> {
    let connection = connect(scene)?;
    let (stop, reset, mut crossings) = (AtomicBool::new(false), AtomicBool::new(true), Vec::new());
    let (driven, requests, owners) = thread::scope(|scope| {
        let requests = scope.spawn(|| ask(scene, connection, &reset, &stop));
        let owners = scope.spawn(|| locate(scene, &stop));
        let driven = (1..=count).try_for_each(|number| -> Result<()> {
            let began = now_ms();
            let handover = scene.car.cross(1, CELL, options)?;
            eprintln!("bench: {mobility}, handover {number} of {count}, to {}", handover.site);
            let attached = handover.attached_us as f64 / 1000.0;
            crossings.push(Crossing { site: handover.site, gap_ms: handover.gap_ms, began, attached, ended: now_ms() });
            reset.store(true, Relaxed);
            Ok(())
        });
        stop.store(true, Relaxed);
        (driven, requests.join(), owners.join())
    });
    let (Ok(requests), Ok(owners)) = (requests, owners) else { return Err(anyhow!("a measuring thread has panicked")) };
    if !crossings.is_empty() {
        let drive = evaluate(mobility, &crossings, &requests, &owners);
        drive.handovers.iter().for_each(|figures| eprintln!("bench: {figures:.1?}"));
        drives.push(drive);
    }
    driven
}

fn connect(scene: &Scene) -> Result<BufReader<TcpStream>> {
    let address = SocketAddr::new(scene.address, HTTP_PORT);
    let stream = scene.car.open(|| TcpStream::connect_timeout(&address, ANSWER_MAX))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(ANSWER_MAX))?;
    Ok(BufReader::new(stream))
}

/// Sends one request after the other. After a failure it connects again, so that the rest of the drive is measured.
fn ask(scene: &Scene, mut connection: BufReader<TcpStream>, reset: &AtomicBool, stop: &AtomicBool) -> Requests {
    let mut requests = Requests::default();
    while !stop.load(Relaxed) {
        let (started, sent) = (Instant::now(), now_ms());
        match exchange(&mut connection, if reset.swap(false, Relaxed) { "/reset" } else { "/" }) {
            Ok(body) => {
                let downtime_ms = body["max_gap_ms"].as_f64().unwrap_or(0.0);
                requests.answers.push(Answer { sent, received: now_ms(), downtime_ms });
            }
            Err(error) => {
                eprintln!("bench: a request is lost: {error:#}");
                requests.lost += 1;
                requests.broken += 1;
                let mut attempts = std::iter::repeat_with(|| connect(scene).inspect_err(|_| thread::sleep(ASK_EVERY)))
                    .take_while(|_| !stop.load(Relaxed));
                let Some(next) = attempts.find_map(Result::ok) else { break };
                connection = next;
            }
        }
        thread::sleep(ASK_EVERY.saturating_sub(started.elapsed()));
    }
    requests
}

/// The workload's bodies are one line of JSON.
fn exchange(connection: &mut BufReader<TcpStream>, path: &str) -> Result<Value> {
    connection.get_mut().write_all(format!("GET {path} HTTP/1.1\r\nHost: service\r\n\r\n").as_bytes())?;
    loop {
        let mut line = String::new();
        ensure!(connection.read_line(&mut line)? > 0, "the service has closed the connection");
        if line.starts_with('{') {
            return serde_json::from_str(&line).with_context(|| format!("the service answered {line}"));
        }
    }
}

fn locate(scene: &Scene, stop: &AtomicBool) -> Changes {
    let mut owners = Changes::new();
    while !stop.load(Relaxed) {
        let listed = scene.mesh.node(1).get("/v1/containers").ok();
        let container = listed.and_then(|text| serde_json::from_str::<Vec<Container>>(&text).ok()?.pop());
        if let Some(Container { owner_name, .. }) = container
            && owners.last().is_none_or(|(_, last)| *last != owner_name)
        {
            owners.push((now_ms(), owner_name));
        }
        thread::sleep(LOCATE_EVERY);
    }
    owners
}

fn evaluate(mobility: &'static str, crossings: &[Crossing], requests: &Requests, owners: &Changes) -> Drive {
    let (start, end) = (crossings[0].began, crossings[crossings.len() - 1].ended);
    let mut serving = vec![(start, "s1".to_owned())];
    serving.extend(crossings.iter().map(|crossing| (crossing.attached, crossing.site.clone())));
    let mut local_ms = 0.0;
    for (from, to, site) in spans(&serving, end) {
        let owned = spans(owners, end).filter(|(.., owner)| *owner == site);
        local_ms += owned.map(|(since, until, _)| (to.min(until) - from.max(since)).max(0.0)).sum::<f64>();
    }

    let figures = |(crossing, (attached, left, site)): (&Crossing, (f64, f64, &str))| {
        let answers = || requests.answers.iter();
        let within = || answers().filter(|answer| (crossing.began..crossing.ended).contains(&answer.sent));
        let is_local = |answer: &&Answer| {
            let owner = owners.iter().rfind(|(since, _)| *since <= answer.received);
            (attached..left).contains(&answer.received) && owner.is_some_and(|(_, owner)| owner == site)
        };
        HandoverFigures {
            site: site.to_owned(),
            gap_ms: crossing.gap_ms,
            downtime_ms: within().map(|answer| answer.downtime_ms).fold(0.0, f64::max),
            longest_wait_ms: within().map(|answer| answer.received - answer.sent).fold(0.0, f64::max),
            until_local_ms: answers().find(is_local).map(|answer| answer.received - attached),
        }
    };
    Drive {
        mobility,
        requests: requests.answers.len(),
        requests_lost: requests.lost,
        connections_broken: requests.broken,
        local_share: local_ms / (end - start),
        handovers: crossings.iter().zip(spans(&serving, end).skip(1)).map(figures).collect(),
    }
}

/// Each change with the time until which it holds.
fn spans(changes: &Changes, end: f64) -> impl Iterator<Item = (f64, f64, &str)> {
    let ends = changes.iter().skip(1).map(|(since, _)| *since).chain([end]);
    changes.iter().zip(ends).map(|((since, site), until)| (*since, until, site.as_str()))
}

fn now_ms() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64() * 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_move_and_a_missing_one_are_told_apart() {
        let crossing = |site: &str, began: f64| Crossing {
            site: site.to_owned(),
            gap_ms: 20.0,
            began,
            attached: began + 500.0,
            ended: began + 1000.0,
        };
        let answers = [(490.0, 510.0, 1.0), (520.0, 610.0, 80.0), (1490.0, 1520.0, 2.0)];
        let answers = answers.map(|(sent, received, downtime_ms)| Answer { sent, received, downtime_ms }).into();
        let owners = vec![(0.0, "s1".to_owned()), (600.0, "s2".to_owned())];
        let crossings = [crossing("s2", 0.0), crossing("s3", 1000.0)];
        let drive = evaluate("predictive", &crossings, &Requests { answers, ..Requests::default() }, &owners);
        assert_eq!(drive.local_share, 0.7);
        let figures = drive.handovers.iter().map(|one| (one.downtime_ms, one.longest_wait_ms, one.until_local_ms));
        assert_eq!(figures.collect::<Vec<_>>(), [(80.0, 90.0, Some(110.0)), (2.0, 30.0, None)]);
    }
}
