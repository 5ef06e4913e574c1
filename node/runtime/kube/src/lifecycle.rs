//! Reads a container's probes, hooks and grace period from its template, for the site that runs them.
//!
//! Invariant: a handler names no host, so it can reach only its own Pod.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{self as api, Container, ExecAction, HTTPGetAction};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::Template;

/// Kubernetes' default `terminationGracePeriodSeconds`.
const GRACE_S: i64 = 30;

/// The probes and hooks of one container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerLifecycle {
    /// Holds back the other probes until it passes.
    pub startup: Option<Probe>,
    /// Has the container stopped when it fails.
    pub liveness: Option<Probe>,
    /// Decides whether Services select the Pod.
    pub readiness: Option<Probe>,
    /// Runs after each start, before any probe.
    pub post_start: Option<Handler>,
    /// Runs before the stop signal.
    pub pre_stop: Option<Handler>,
    /// The time from the beginning of a stop until SIGKILL.
    pub grace: Duration,
}

/// A probe, with Kubernetes' defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The test.
    pub handler: Handler,
    /// The time from the container's start until the first test.
    pub delay: Duration,
    /// The time between two tests.
    pub period: Duration,
    /// The time after which a test has failed.
    pub timeout: Duration,
    /// The tests in a row that make the probe pass.
    pub successes: u32,
    /// The tests in a row that make it fail.
    pub failures: u32,
    /// The grace period of a stop after its failure, in place of the Pod's.
    pub grace: Option<Duration>,
}

/// The action of a probe or hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Handler {
    /// A command in the container.
    Exec(Vec<String>),
    /// A GET request.
    Http {
        /// The Pod's port.
        port: u16,
        /// The path and the query.
        path: String,
        /// Whether it uses TLS, with any certificate.
        is_tls: bool,
        /// Further headers.
        headers: Vec<(String, String)>,
    },
    /// A connection to this port.
    Tcp(u16),
    /// A gRPC health check at this port, of this service.
    Grpc(u16, String),
    /// A pause.
    Sleep(Duration),
}

impl Template {
    /// Its container's probes and hooks.
    ///
    /// # Errors
    /// With the name of a field that is invalid, or that aims outside the Pod.
    pub fn lifecycle(&self) -> Result<ContainerLifecycle, String> {
        read(self.container(), self.spec.termination_grace_period_seconds)
    }
}

fn read(container: &Container, grace_s: Option<i64>) -> Result<ContainerLifecycle, String> {
    let named = |field: &str, why: String| format!("the {field} of the container {}: {why}", container.name);
    let probed = |field: &str, given: &Option<api::Probe>| {
        given.as_ref().map(|given| probe(container, given)).transpose().map_err(|why| named(field, why))
    };
    let hooked = |field: &str, given: &Option<api::LifecycleHandler>| {
        given.as_ref().map(|given| hook(container, given)).transpose().map_err(|why| named(field, why))
    };
    let hooks = container.lifecycle.clone().unwrap_or_default();
    Ok(ContainerLifecycle {
        startup: probed("startupProbe", &container.startup_probe)?,
        liveness: probed("livenessProbe", &container.liveness_probe)?,
        readiness: probed("readinessProbe", &container.readiness_probe)?,
        post_start: hooked("lifecycle.postStart", &hooks.post_start)?,
        pre_stop: hooked("lifecycle.preStop", &hooks.pre_stop)?,
        grace: seconds(grace_s.unwrap_or(GRACE_S)),
    })
}

fn seconds(count: i64) -> Duration {
    Duration::from_secs(count.clamp(0, i32::MAX.into()).unsigned_abs())
}

fn probe(container: &Container, given: &api::Probe) -> Result<Probe, String> {
    let handler = match (&given.exec, &given.http_get, &given.tcp_socket, &given.grpc) {
        (Some(exec), None, None, None) => {
            // As with the kubelet, `$(NAME)` stands for a literal value of `env`, and only in a probe.
            let variables = container.env.iter().flatten();
            let values: BTreeMap<_, _> =
                variables.map(|one| (one.name.clone(), one.value.clone().unwrap_or_default())).collect();
            let words = command(exec)?.into_iter().map(|word| godwit_options::pod_data::expand(&word, &values));
            Handler::Exec(bounded(words)?)
        }
        (None, Some(get), None, None) => http(container, get)?,
        (None, None, Some(tcp), None) => {
            refuse_host("tcpSocket", tcp.host.as_deref())?;
            Handler::Tcp(port(container, &tcp.port)?)
        }
        (None, None, None, Some(grpc)) => {
            Handler::Grpc(port(container, &IntOrString::Int(grpc.port))?, grpc.service.clone().unwrap_or_default())
        }
        _ => return Err("it needs exactly one of exec, httpGet, tcpSocket and grpc".to_owned()),
    };
    let or = |given: Option<i32>, default: u32| given.filter(|count| *count > 0).map_or(default, i32::unsigned_abs);
    Ok(Probe {
        handler,
        delay: seconds(or(given.initial_delay_seconds, 0).into()),
        period: seconds(or(given.period_seconds, 10).into()),
        timeout: seconds(or(given.timeout_seconds, 1).into()),
        successes: or(given.success_threshold, 1),
        failures: or(given.failure_threshold, 3),
        grace: given.termination_grace_period_seconds.map(seconds),
    })
}

/// Collects a command's words, which variables may have multiplied.
fn bounded(words: impl Iterator<Item = Result<String, String>>) -> Result<Vec<String>, String> {
    let mut room: usize = 256 << 10;
    let count = |word: Result<String, String>| {
        room = room.checked_sub(word.as_ref().map_or(0, String::len)).ok_or("exec.command has more than 256 KiB")?;
        word
    };
    words.map(count).collect()
}

fn hook(container: &Container, given: &api::LifecycleHandler) -> Result<Handler, String> {
    match (&given.exec, &given.http_get, &given.sleep, &given.tcp_socket) {
        (Some(exec), None, None, None) => command(exec).map(Handler::Exec),
        (None, Some(get), None, None) => http(container, get),
        (None, None, Some(sleep), None) => Ok(Handler::Sleep(seconds(sleep.seconds))),
        _ => Err("it needs exactly one of exec, httpGet and sleep".to_owned()),
    }
}

fn command(exec: &ExecAction) -> Result<Vec<String>, String> {
    exec.command.clone().filter(|words| !words.is_empty()).ok_or_else(|| "exec.command is empty".to_owned())
}

fn http(container: &Container, get: &HTTPGetAction) -> Result<Handler, String> {
    refuse_host("httpGet", get.host.as_deref())?;
    let is_tls = match get.scheme.as_deref().unwrap_or_default() {
        "" | "HTTP" => false,
        "HTTPS" => true,
        _ => return Err("httpGet.scheme is HTTP or HTTPS".to_owned()),
    };
    let headers = get.http_headers.iter().flatten().map(|one| (one.name.clone(), one.value.clone())).collect();
    Ok(Handler::Http { port: port(container, &get.port)?, path: get.path.clone().unwrap_or_default(), is_tls, headers })
}

fn refuse_host(handler: &str, host: Option<&str>) -> Result<(), String> {
    if host.is_none_or(str::is_empty) {
        return Ok(());
    }
    Err(format!("{handler}.host would reach outside the Pod: remove it, or use exec"))
}

fn port(container: &Container, given: &IntOrString) -> Result<u16, String> {
    let number = match given {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => {
            let named = container.ports.iter().flatten().find(|port| port.name.as_ref() == Some(name));
            let number = named.map(|port| port.container_port).or_else(|| name.parse().ok());
            number.ok_or_else(|| format!("the container has no port `{name}`"))?
        }
    };
    u16::try_from(number).ok().filter(|port| *port > 0).ok_or_else(|| format!("{number} is no port"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn with(field: &str, value: Value) -> Result<ContainerLifecycle, String> {
        let (ports, env) = (json!([{ "name": "web", "containerPort": 80 }]), json!([{ "name": "A", "value": "1" }]));
        read(&serde_json::from_value(json!({ "name": "app", "ports": ports, "env": env, field: value })).unwrap(), None)
    }

    #[test]
    fn a_probe_gets_its_defaults_its_named_port_and_its_variables() {
        let probe = |given| with("livenessProbe", given).unwrap().liveness.unwrap();
        let tcp = probe(json!({ "tcpSocket": { "port": "web" }, "periodSeconds": -1 }));
        assert_eq!(
            (tcp.handler, tcp.period, tcp.timeout, tcp.failures),
            (Handler::Tcp(80), seconds(10), seconds(1), 3)
        );
        let exec = probe(json!({ "exec": { "command": ["$(A) $(id)"] } }));
        assert_eq!(exec.handler, Handler::Exec(vec!["1 $(id)".into()]));
    }

    #[test]
    fn a_host_and_an_invalid_handler_are_refused_by_name() {
        let elsewhere = json!({ "host": "other.invalid", "port": 80 });
        for (field, given, why) in [
            ("startupProbe", json!({ "httpGet": elsewhere }), "httpGet.host"),
            ("readinessProbe", json!({ "tcpSocket": elsewhere }), "tcpSocket.host"),
            ("lifecycle", json!({ "preStop": { "httpGet": elsewhere } }), "httpGet.host"),
            ("livenessProbe", json!({ "httpGet": { "port": "admin" } }), "no port `admin`"),
            ("livenessProbe", json!({ "grpc": { "port": 65_616 } }), "65616 is no port"),
            ("livenessProbe", json!({}), "exactly one"),
        ] {
            let refused = with(field, given).unwrap_err();
            assert!(refused.contains(field) && refused.contains(why), "{refused}");
        }
    }
}
