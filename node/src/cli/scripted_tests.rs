//! Tests of commands against a site whose answers are scripted, so that chosen requests fail.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use clap::Parser;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Cli, run};
use crate::api::error::{ApiProblem, Kind};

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

/// Runs a command. The script gets each request as `METHOD PATH`, and the number of equal ones before it.
async fn typed(line: &str, script: impl Fn(&str, usize) -> Answer + Send + Sync + 'static) -> Outcome {
    let (dir, requests, script) = (tempfile::tempdir().unwrap(), Arc::new(Mutex::new(Vec::new())), Arc::new(script));
    let (socket, seen) = (dir.path().join("api.sock"), Arc::clone(&requests));
    let handler = move |request: Request| async move {
        let name = format!("{} {}", request.method(), request.uri().path());
        let body = axum::body::to_bytes(request.into_body(), usize::MAX).await.unwrap();
        let before = seen.lock().iter().filter(|(sent, _)| *sent == name).count();
        seen.lock().push((name.clone(), serde_json::from_slice(&body).unwrap_or_default()));
        match script(&name, before) {
            Ok(Value::String(text)) => (StatusCode::OK, text),
            Ok(body) => (StatusCode::OK, body.to_string()),
            Err(kind) => (StatusCode::CONFLICT, json!(ApiProblem::new(kind, format!("refused {name}"))).to_string()),
        }
    };
    let listener = tokio::net::UnixListener::bind(&socket).unwrap();
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
    let line = format!("godwit --api {} {line}", socket.display());
    let error = match Cli::try_parse_from(line.split(' ')) {
        Ok(cli) => run(cli).await.err().map(|error| error.text(true)),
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
