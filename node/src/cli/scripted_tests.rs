//! Tests of commands against a site whose answers are scripted, so that chosen requests fail.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use clap::Parser;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::fake;
use godwit_api::view::{ContainerState, ContainerView, OfferState, OfferView, VolumeList};
use godwit_options::dependencies::DEPENDS_ON;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Cli, run};

/// The body of a success, or the kind of a refusal. A text is sent as it is, and any other value as JSON.
type Answer = Result<Value, Kind>;

/// What a command has done.
struct Outcome {
    /// Its requests, each as `METHOD PATH`, with their bodies.
    requests: Vec<(String, Value)>,
    error: Option<String>,
}

impl Outcome {
    fn count(&self, request: &str) -> usize {
        self.requests.iter().filter(|(sent, _)| sent == request).count()
    }
}

fn status() -> Value {
    json!(godwit_api::view::StatusView { rules: godwit_protocol::version::NEWEST_RULES, ..fake::status() })
}

/// Runs a command at a site without fleets. The script gets each request as `METHOD PATH`, and the number of equal ones before it.
async fn typed(line: &str, script: impl Fn(&str, usize) -> Answer + Send + Sync + 'static) -> Outcome {
    let (dir, requests, script) = (tempfile::tempdir().unwrap(), Arc::new(Mutex::new(Vec::new())), Arc::new(script));
    let (socket, seen) = (dir.path().join("api.sock"), Arc::clone(&requests));
    let handler = move |request: Request| async move {
        let name = format!("{} {}", request.method(), request.uri().path());
        let body = axum::body::to_bytes(request.into_body(), usize::MAX).await.unwrap();
        let before = seen.lock().iter().filter(|(sent, _)| *sent == name).count();
        seen.lock().push((name.clone(), serde_json::from_slice(&body).unwrap_or_default()));
        let answer = match name.strip_prefix("GET /v1/fleets") {
            Some("") => Ok(json!([])),
            Some(_) => Err(Kind::NotFound),
            None => script(&name, before),
        };
        match answer {
            Ok(Value::String(text)) => (StatusCode::OK, text),
            Ok(body) => (StatusCode::OK, body.to_string()),
            Err(kind) => (StatusCode::CONFLICT, json!(ApiProblem::new(kind, format!("refused {name}"))).to_string()),
        }
    };
    let listener = tokio::net::UnixListener::bind(&socket).unwrap();
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
    let line = format!("godwit --api {} {line}", socket.display());
    let error = match Cli::try_parse_from(line.split(' ')) {
        // Boxed, because a test with several commands would otherwise overflow its thread's stack.
        Ok(cli) => Box::pin(run(cli)).await.err().map(|error| error.text(true)),
        Err(usage) => Some(usage.to_string()),
    };
    let requests = requests.lock().clone();
    Outcome { requests, error }
}

#[tokio::test]
async fn a_command_with_several_names_tries_all_and_names_each_failure() {
    let enroll = format!("client enroll {} --name car --container a --container b --container c", "c7".repeat(32));
    let commands = ["rm", "start", "stop", "restart", "inspect", "stats", "volume rm", "image rm"];
    for line in commands.map(|command| format!("{command} a b c")).into_iter().chain([enroll]) {
        let script = |request: &str, _| match request {
            "POST /v1/clients" => Ok(json!({ "client": "c7".repeat(32), "name": "car", "address": "10.77.3.9" })),
            _ => Err(Kind::NotFound),
        };
        let error = typed(&line, script).await.error.unwrap();
        assert!(["a", "b", "c"].iter().all(|name| error.contains(&format!("  {name}: refused"))), "{line}: {error}");
    }
}

#[tokio::test]
async fn rm_removes_the_containers_after_one_that_is_refused() {
    let script = |request: &str, _| if request.ends_with("/a") { Err(Kind::Conflict) } else { Ok(Value::Null) };
    let outcome = typed("rm a b", script).await;
    assert_eq!(outcome.count("DELETE /v1/containers/b"), 1);
    assert_eq!(outcome.error.unwrap(), r#"{"error":"refused DELETE /v1/containers/a","remedy":null}"#);
}

/// A site with the project `shop`, of two containers, whose handoffs succeed. Its stream of events ends at once.
fn shop(request: &str) -> Answer {
    let done = OfferView { state: OfferState::Done, ..fake::offers().remove(0) };
    let in_shop = |one| ContainerView { project: Some("shop".to_owned()), ..one };
    match request {
        "GET /v1/containers" => Ok(json!(Vec::from_iter(fake::containers().into_iter().take(2).map(in_shop)))),
        "GET /v1/events" => Ok(json!("")),
        _ if request.ends_with("/migrate") => Ok(json!({ "offer": done.offer })),
        _ => Ok(json!(done)),
    }
}

fn handoffs(outcome: &Outcome) -> usize {
    fake::containers().iter().map(|one| outcome.count(&format!("POST /v1/containers/{}/migrate", one.container))).sum()
}

#[tokio::test]
async fn one_command_protects_a_project_past_a_refusal_and_restarts_what_is_stateless() {
    let all = fake::containers();
    let update = |index: usize| format!("POST /v1/containers/{}/update", all[index].container);
    let refused = update(0);
    let script = move |request: &str, _| match request {
        "GET /v1/containers" => shop(request).map(|mut both| {
            (both[0]["kind"], both[1]["kind"]) = ("stateful".into(), "stateless".into());
            both
        }),
        _ if request == refused => Err(Kind::Conflict),
        _ => Ok(json!({ "container": fake::containers()[1].container, "clients": [] })),
    };
    let Outcome { requests, error } = typed("update shop --on-site-loss resume", script.clone()).await;
    let action = |index| requests.iter().find(|(sent, _)| *sent == update(index)).unwrap().1["on_site_loss"].clone();
    assert_eq!([action(0), action(1)], ["resume", "restart"]);
    assert!(error.unwrap().contains(&format!("  {}: refused", all[0].name)));
    assert!(typed("update shop --memory 1g", script).await.error.unwrap().contains("it is a project"));
}

#[tokio::test]
async fn a_project_moves_whole_although_its_events_end_and_a_poll_fails() {
    let script = |request: &str, before| match (request, before) {
        ("GET /v1/events", 1) => Err(Kind::Unavailable),
        (_, 0 | 2) if request.starts_with("GET /v1/offers/") => Err(Kind::Timeout),
        _ => shop(request),
    };
    let outcome = typed("migrate shop --wait", script).await;
    assert_eq!((handoffs(&outcome), outcome.error), (2, None));
}

#[tokio::test]
async fn a_handoff_whose_outcome_is_unknown_does_not_keep_the_rest_of_its_project() {
    let script = |request: &str, before| match before {
        0 if request.starts_with("GET /v1/offers/") => Err(Kind::NotFound),
        _ => shop(request),
    };
    let outcome = typed("migrate shop --wait", script).await;
    assert_eq!(handoffs(&outcome), 2);
    assert!(outcome.error.unwrap().contains("1 handoff(s) of the project failed"));
}

#[tokio::test]
async fn a_move_that_its_container_has_not_survived_is_a_failure() {
    let script = |request: &str, before| {
        let mut answer = shop(request)?;
        if request.starts_with("GET /v1/offers/") {
            (answer["carries_memory"], answer["restarts"]) = (true.into(), false.into());
        } else if request == "GET /v1/containers" && before > 0 {
            answer[0]["ending"] = json!({
                "cause": "interrupted", "label": "", "is_problem": true, "crash_loop": false, "failures": 1, "summary": "",
            });
        }
        Ok(answer)
    };
    assert!(typed("migrate shop", script).await.error.unwrap().contains("of the project failed"));
    assert_eq!(typed("migrate shop --no-wait", script).await.error, None);
}

#[tokio::test]
async fn a_move_whose_target_is_silent_afterwards_is_a_failure() {
    let script = |request: &str, before| {
        let mut answer = shop(request)?;
        if request.starts_with("GET /v1/offers/") {
            answer["carries_memory"] = true.into();
        } else if request == "GET /v1/containers" && before > 0 {
            answer[0]["state"] = "unknown".into();
        }
        Ok(answer)
    };
    assert!(typed("migrate shop", script).await.error.unwrap().contains("of the project failed"));
}

#[tokio::test]
async fn a_drain_and_a_reboot_fail_for_their_own_losses_of_memory() {
    let script = |first_listing: usize| {
        move |request: &str, before: usize| {
            let (state, source) = (OfferState::Done, fake::status().site);
            let lossy = OfferView { state, source, lost_memory: true, ..fake::offers().remove(0) };
            Ok(match request {
                "GET /v1/offers" if before >= first_listing => json!([lossy]),
                "GET /v1/status" => status(),
                "POST /v1/reboots" => json!({ "sites": [], "notes": [] }),
                "POST /v1/drain" => json!({ "on": true, "containers": [] }),
                _ => json!([]),
            })
        }
    };
    for command in ["drain", "reboot"] {
        assert_eq!(typed(command, script(0)).await.error, None, "the loss is older than the command");
        let error = typed(command, script(1)).await.error.unwrap();
        assert!(error.contains("cam has lost its memory"), "{command}: {error}");
    }
}

#[tokio::test]
async fn a_reboot_fails_if_it_has_restarted_a_container_or_left_a_site_out() {
    let script = |outcome: &'static str| {
        move |request: &str, _: usize| {
            let site = json!({ "site": fake::status().site, "name": "porto", "state": "rebooted", "losses": "some" });
            let outcomes = [json!({ "container": fake::containers()[0].container, "name": "cam", "outcome": outcome })];
            Ok(match request.rsplit('/').next().unwrap() {
                "reboots" => json!({ "sites": [site], "notes": [] }),
                "drain" => json!({ "on": false, "finished": true, "outcomes": outcomes, "connections": [] }),
                "sites" => json!(fake::sites()),
                "containers" => json!(fake::containers()),
                _ => json!([]),
            })
        }
    };
    assert_eq!(typed("reboot", script("asleep")).await.error, None);
    assert!(typed("reboot", script("stopped")).await.error.unwrap().contains("lost their memory: cam at porto"));
    assert!(typed("reboot --all", script("asleep")).await.error.unwrap().contains("left out: faro"));
}

/// The project `shop`, in which `cam` depends on `redis`, and `cam2` is a job that is on its schedule. `redis` refuses all else.
fn shop_with_job(request: &str, _: usize) -> Answer {
    let (mut all, schedule) = (fake::containers(), json!("@daily"));
    all.iter_mut().for_each(|one| (one.project, one.state) = (Some("shop".to_owned()), ContainerState::Stopped));
    all[2].schedule = Some(serde_json::from_value(schedule.clone()).unwrap());
    let is_of = |index: usize| request.contains(&all[index].container.to_string());
    let labels = if is_of(0) { json!({ DEPENDS_ON: "redis" }) } else { json!({}) };
    match request.rsplit('/').next().unwrap() {
        "containers" => Ok(json!(all)),
        "spec" => {
            Ok(json!({ "hostname": "", "command": [], "env": [], "volumes": [], "options": { "labels": labels } }))
        }
        "runs" => Ok(json!({ "schedule": schedule, "next_ms": 1, "runs": [] })),
        _ if is_of(1) => Err(Kind::Unavailable),
        _ => Ok(json!("")),
    }
}

#[tokio::test]
async fn a_project_starts_in_order_past_a_failure_and_gives_its_job_no_run() {
    let all = fake::containers();
    for verb in ["start", "restart"] {
        let Outcome { requests, error } = typed(&format!("{verb} shop"), shop_with_job).await;
        let posts: Vec<_> =
            requests.into_iter().map(|(sent, _)| sent).filter(|sent| sent.starts_with("POST")).collect();
        assert_eq!(posts, [1, 0].map(|index: usize| format!("POST /v1/containers/{}/{verb}", all[index].container)));
        assert!(error.unwrap().contains("  redis: refused"));
    }
}

#[tokio::test]
async fn the_logs_of_a_project_go_on_past_one_that_fails() {
    let outcome = typed("logs shop --tail 1", shop_with_job).await;
    assert!(
        fake::containers().iter().all(|one| outcome.count(&format!("GET /v1/containers/{}/logs", one.container)) == 1)
    );
    assert!(outcome.error.unwrap().contains("incomplete: redis"));
}

#[tokio::test]
async fn a_name_in_another_tenant_is_not_touched() {
    for line in ["stop cam --tenant acme", "stop shop --tenant acme", "stop cam --all"] {
        let Outcome { requests, error } = typed(line, shop_with_job).await;
        assert!(error.is_some() && requests.iter().all(|(sent, _)| sent.starts_with("GET")), "{line}");
    }
}

#[tokio::test]
async fn a_drain_waits_on_after_each_kind_of_poll_has_failed_once() {
    let script = |request: &str, before| match (request, before) {
        ("POST /v1/drain", 1) => Err(Kind::Unavailable),
        ("POST /v1/drain", _) => Ok(json!({ "on": true, "containers": [] })),
        (_, 0) => Err(Kind::Timeout),
        ("GET /v1/status", _) => Ok(status()),
        _ => Ok(json!([])),
    };
    assert_eq!(typed("drain --wait", script).await.error, None);
}

#[tokio::test]
async fn stats_are_followed_beyond_a_failed_poll_but_not_beyond_a_refusal() {
    let script = |_: &str, before| match before {
        0 => Ok(json!([])),
        1 => Err(Kind::Unavailable),
        _ => Err(Kind::Unauthorized),
    };
    assert_eq!(typed("stats --follow --json", script).await.count("GET /v1/containers"), 3);
}

/// A site without containers, at which the client `car-7` is enrolled. It refuses every deployment.
fn with_car(request: &str, _: usize) -> Answer {
    let (client, home) = ("c7".repeat(32), fake::status().site);
    let car = json!({ "client": client, "name": "car-7", "address": "10.77.3.9", "home": home, "home_name": "porto", "containers": [] });
    match request {
        "GET /v1/projects/shop/docker" => Ok(json!([])),
        "GET /v1/clients" => Ok(json!([car])),
        "GET /v1/status" => Ok(status()),
        "GET /v1/containers" => Ok(json!([])),
        "GET /v1/volumes" => Ok(json!(VolumeList::default())),
        "GET /v1/auth/me" | "GET /v1/events" => Ok(json!({})),
        _ => Err(Kind::Conflict),
    }
}

#[tokio::test]
async fn deploy_and_apply_take_clients_by_name_or_id() {
    let (dir, stranger) = (tempfile::tempdir().unwrap(), "5f".repeat(32));
    let file = dir.path().join("compose.yaml");
    std::fs::write(&file, format!("services: {{ a: {{ image: a, x-godwit: {{ clients: [car-7, {stranger}] }} }} }}"))
        .unwrap();
    for line in [format!("deploy --client car-7 --client {stranger} a"), format!("apply -p shop -f {}", file.display())]
    {
        let Outcome { requests, error } = typed(&line, with_car).await;
        let sent = requests.last().map(|(_, body)| &body["clients"]);
        assert_eq!(sent, Some(&json!(["c7".repeat(32), stranger])), "{line}: {}", error.unwrap_or_default());
    }
    let unknown = typed("deploy --client car-8 a", with_car).await;
    assert_eq!(unknown.count("POST /v1/containers"), 0);
    assert!(unknown.error.unwrap().contains("no client has the name or id prefix `car-8`"));
    // Only those who may see the whole site can list the clients.
    assert_eq!(typed(&format!("deploy --client {stranger} a"), with_car).await.count("GET /v1/clients"), 0);
}

/// The project `shop`, with `cam` at this site and `cam2` at faro, which does not answer. Every deployment is refused.
fn shop_without_faro(request: &str, _: usize) -> Answer {
    let mut own = fake::containers();
    own.retain(|one| one.name != "redis");
    own.iter_mut().for_each(|one| one.project = Some("shop".to_owned()));
    match request {
        _ if request.contains(&own[1].container.to_string()) => Err(Kind::Unavailable),
        "GET /v1/containers" => Ok(json!(own)),
        "GET /v1/sites" => Ok(json!(fake::sites())),
        _ if request.ends_with("/stop") || request.starts_with("DELETE") => Ok(Value::Null),
        _ => with_car(request, 0),
    }
}

#[tokio::test]
async fn apply_names_a_silent_site_and_the_flag_that_skips_it() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("compose.yaml");
    std::fs::write(&file, "services: { far: { image: a, container_name: cam2 } }").unwrap();
    let line = format!("apply -p shop -f {}", file.display());
    let error = typed(&line, shop_without_faro).await.error.unwrap();
    assert!(error.contains("faro") && error.contains("--skip-unreachable"), "{error}");
    let Outcome { requests, error } = typed(&format!("{line} --skip-unreachable"), shop_without_faro).await;
    assert_eq!(error, None);
    assert!(requests.iter().all(|(request, _)| request.starts_with("GET")), "it has changed something");
}

#[tokio::test]
async fn down_goes_on_past_a_silent_site_and_fails_at_the_end() {
    let outcome = typed("down -p shop", shop_without_faro).await;
    assert_eq!(outcome.count(&format!("DELETE /v1/containers/{}", fake::containers()[0].container)), 1);
    assert!(outcome.error.unwrap().contains("cam2 at faro"));
}
