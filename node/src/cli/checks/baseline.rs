//! The check of the site's default baseline, and the advice to set one.

use godwit_api::view::MachinesView;
use godwit_config::Config;
use godwit_containers::config::EngineKind;
use godwit_containers::monitor::machine::ThisMachine;
use godwit_options::BaselineChoice;
use godwit_project::client::ApiClient;
use godwit_project::terminal::endpoint::Endpoint;

use super::check::{CheckResult, Verdict};

/// Says whether the site can apply a baseline, and warns if its setting has no effect, or if one would help.
pub async fn check(config: &Config) -> Option<CheckResult> {
    let is_set = config.baseline != BaselineChoice::Host;
    let runs_pods = matches!(config.engine, EngineKind::Kubernetes(_));
    if !is_set && (runs_pods || !cfg!(target_arch = "x86_64")) {
        return None;
    }
    let machine = ThisMachine::with(&config.criu).await.running_pods(runs_pods).machine();
    let (found, remedy) = match if is_set { config.baseline } else { BaselineChoice::Mesh }.check(&machine) {
        Err(misfit) => (
            format!("containers start here without one: this site {misfit}"),
            is_set.then(|| "change or remove the setting `baseline`".to_owned()),
        ),
        Ok(()) if is_set => ("containers start here with the one of the setting `baseline`".to_owned(), None),
        Ok(()) => match advised(config).await {
            Some(name) => (
                "the sites' machines differ, which limits the moves of containers that start here".to_owned(),
                Some(format!(
                    "deploy with `--baseline {name}`, or set `baseline = \"{name}\"` at every site; see `godwit sites --moves`"
                )),
            ),
            None => ("this site can apply one".to_owned(), None),
        },
    };
    let verdict = if remedy.is_some() { Verdict::Warn } else { Verdict::Pass };
    Some(CheckResult { name: "baseline".to_owned(), verdict, found, remedy })
}

/// The baseline that the running site advises for its own machine.
async fn advised(config: &Config) -> Option<String> {
    let api = ApiClient::new(Some(Endpoint::Socket(config.api.socket.clone())), None, None).ok()?;
    let MachinesView { machines, .. } = api.get(&["v1", "machines"], &[]).await.ok()?;
    machines.into_iter().find(|machine| machine.is_own)?.advised_baseline
}
