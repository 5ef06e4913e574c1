//! `godwit up`, `invite`, `join` and `leave`: a machine's way into a mesh and out of it.

mod departure;
mod files;
pub mod invite;
pub mod join;
pub mod leave;
mod service;
mod unfinished;
pub mod up;

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use clap::Args;
use godwit_api::caller::UserRole;
use godwit_api::view::{AuthView, MachinesView, NewUserInvitation, Rights, SiteView, StatusView};
use godwit_config::Config;
use godwit_config::storage::machine::{self, Board};
use godwit_os::deadline::scaled;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::fields;
use godwit_protocol::record::membership::Role;
use godwit_protocol::{MeshId, SiteId};
use libp2p::Multiaddr;
use serde::Serialize;

use crate::cli::checks;
use crate::cli::checks::check::{CheckResult, Verdict, checks_table};
use crate::cli::passages::newcomer_text;

const POLL: Duration = Duration::from_millis(200);

/// How long a new site may take to answer, and to find itself in the ledger.
const START_WAIT: Duration = Duration::from_secs(120);

/// After this long without its admission, the command says what it waits for.
const SILENT_WAIT: Duration = Duration::from_secs(10);

/// A site that runs gossips its machine within this time.
const GOSSIP_WAIT: Duration = Duration::from_secs(6);

/// The arguments that `up` and `join` share.
#[derive(Args, Clone, Debug)]
pub struct SiteArgs {
    /// The site's name in the mesh [default: the host name]
    #[arg(long)]
    pub name: Option<String>,
    /// The IPv4 or IPv6 address at which other sites reach this one [default: those of the default routes]
    #[arg(long, value_name = "IP")]
    pub address: Option<IpAddr>,
    /// Address to listen on for other sites; repeatable
    #[arg(long, value_name = "MULTIADDR")]
    pub listen: Vec<Multiaddr>,
    /// Label of the network that this site is on
    #[arg(long, value_name = "LABEL")]
    pub network: Option<String>,
    /// Address of the dashboard and the API [default: 0.0.0.0:4180]
    #[arg(long, value_name = "IP:PORT")]
    pub api_listen: Option<SocketAddr>,
    /// Write a setting to the configuration, such as engine=runc or class=cloud; repeatable
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = input::setting)]
    pub set: Vec<(String, String)>,
    /// Leave the engine's configuration as it is, in place of `godwit doctor --fix`
    #[arg(long)]
    pub no_fix: bool,
    /// Only write the files; `godwit run` starts the site
    #[arg(long)]
    pub no_start: bool,
}

/// The result of `up` and `join`.
#[derive(Serialize)]
struct Started {
    site: SiteId,
    name: String,
    role: Option<Role>,
    mesh: MeshId,
    mesh_name: String,
    dashboard: Option<String>,
    /// The link that sets the first admin's password.
    link: Option<String>,
    fingerprint: Option<String>,
}

/// Fails if the site's key belongs to another machine.
fn check_not_held(config: &Config) -> Result<(), CliError> {
    let Some(hold) = machine::hold(&config.data_dir, &Board::here()) else { return Ok(()) };
    let (reason, remedy) = (hold.problem().to_owned(), hold.remedy().to_owned());
    Err(CliError::Input { what: "start the site".to_owned(), reason, remedy })
}

/// Checks the machine, starts the site unless it runs, and prints how to reach it. Fails afterwards if a check still does.
async fn launch(
    file: &Path,
    config: &Config,
    args: &SiteArgs,
    runs_containers: bool,
    out: Out,
) -> Result<(), CliError> {
    check_not_held(config)?;
    unfinished::forget(config);
    let mut has_passed = false;
    if !service::is_running(config) {
        has_passed = check_machine(config, runs_containers, !args.no_fix, out).await;
        if args.no_start {
            let written = serde_json::json!({ "config": file });
            return out.show(&written, |_| format!("start the site with `godwit -c {} run`\n", file.display()));
        }
        service::start(file, config, out).await?;
    }
    let api = ApiClient::local(config)?;
    let status = admitted(&api, config, out).await?;
    departure::forget(config);
    let auth: AuthView = api.get(&["v1", "auth"], &[]).await?;
    let mut first: Option<NewUserInvitation> = None;
    if !auth.has_admin && status.dashboard.is_some() {
        first = Some(api.post(&["v1", "user-invitations"], &Rights { role: UserRole::Admin, tenant: None }).await?);
    }
    let (link, fingerprint) = first.map(|first| (first.link, first.fingerprint)).unwrap_or_default();
    let StatusView { site, name, role, mesh, mesh_name, dashboard, .. } = status;
    let moves = if runs_containers && !out.json {
        heard_machines(&api).await.map(|all| newcomer_text(&all, &name))
    } else {
        None
    };
    out.show(&Started { site, name, role, mesh, mesh_name, dashboard, link, fingerprint }, started_text)?;
    moves.iter().filter(|text| !text.is_empty()).for_each(|text| out.remark(text.trim_end()));
    if has_passed {
        return Ok(());
    }
    let mut failed = findings(config, runs_containers && role != Some(Role::Observer)).await;
    // A machine that has just booted synchronises its clock by itself, and `godwit health` reports a clock that stays wrong.
    failed.retain(|check| check.verdict == Verdict::Fail && check.name != checks::site::CLOCK);
    if failed.is_empty() {
        return Ok(());
    }
    let names = failed.into_iter().map(|check| check.name).collect::<Vec<_>>().join(", ");
    Err(CliError::Verdict(format!("the site runs, but these checks fail: {names}; `godwit doctor` has the remedies")))
}

/// The mesh's machines, once the site has heard all that are connected to it, or after [`GOSSIP_WAIT`].
async fn heard_machines(api: &ApiClient) -> Option<MachinesView> {
    let deadline = tokio::time::Instant::now() + scaled(GOSSIP_WAIT);
    loop {
        let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await.ok()?;
        let view: MachinesView = api.get(&["v1", "machines"], &[]).await.ok()?;
        let is_awaited = |site: &SiteView| site.connected && view.unknown.contains(&site.name);
        if !sites.iter().any(is_awaited) || tokio::time::Instant::now() > deadline {
            return Some(view);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Runs `doctor`, prints what fails, and returns whether nothing does.
/// A site without an engine can still validate, so nothing here stops the start.
async fn check_machine(config: &Config, runs_containers: bool, fix: bool, out: Out) -> bool {
    if runs_containers && fix {
        match checks::engine::register_runtime(config).await {
            Ok(done) => out.remark(done),
            Err(error) => out.remark(&error.text(false)),
        }
    }
    let found = findings(config, runs_containers).await;
    if !found.is_empty() {
        out.remark(checks_table(&found).trim_end());
    }
    let has_passed = found.iter().all(|check| check.verdict != Verdict::Fail);
    if !has_passed {
        out.remark("fix these failures, then check again with `godwit doctor`");
    }
    has_passed
}

/// The checks of `doctor` that warn or fail.
async fn findings(config: &Config, runs_containers: bool) -> Vec<CheckResult> {
    let mut found = checks::site::checks(config).await;
    // A site that joins is never a founder. `admitted` checks its membership in the ledger instead.
    found.retain(|check| check.name != checks::site::GENESIS || check.verdict == Verdict::Fail);
    if runs_containers {
        found.extend(checks::engine::engine_checks(config).await);
    }
    found.retain(|check| check.verdict != Verdict::Pass);
    found
}

/// Waits until the site answers, and has the ledger up to its own admission.
async fn admitted(api: &ApiClient, config: &Config, out: Out) -> Result<StatusView, CliError> {
    let bar = out.progress("start the site");
    let (mut height, mut deadline) = (0, tokio::time::Instant::now() + scaled(START_WAIT));
    let mut remark_at = Some(tokio::time::Instant::now() + scaled(SILENT_WAIT));
    loop {
        let reason = match api.get::<StatusView>(&["v1", "status"], &[]).await {
            Ok(status) if status.role.is_some() => {
                bar.finish_and_clear();
                return Ok(status);
            }
            Ok(status) => {
                if std::mem::replace(&mut height, status.height) != status.height {
                    deadline = tokio::time::Instant::now() + scaled(START_WAIT);
                }
                if remark_at.take_if(|at| *at < tokio::time::Instant::now()).is_some() {
                    let text =
                        "waiting for this site's admission in the ledger; after a removal it needs `godwit join`";
                    out.remark(text);
                }
                bar.set_message(format!("fetch the ledger: block {height}"));
                "it runs, and the ledger that it has does not list it as a member"
            }
            Err(_) if service::has_failed(config).await => return Err(service::failure("it has exited", config).await),
            Err(_) => "it does not answer",
        };
        if tokio::time::Instant::now() > deadline {
            return Err(service::failure(reason, config).await);
        }
        tokio::time::sleep(POLL).await;
    }
}

fn started_text(started: &Started) -> String {
    let role = started.role.map(|role| format!("{role:?}").to_lowercase()).unwrap_or_default();
    let rows = [
        ("site", Some(format!("{} ({role})", started.name))),
        ("mesh", Some(started.mesh_name.clone())),
        ("dashboard", started.dashboard.clone()),
        ("first admin", started.link.clone()),
        ("certificate", started.fingerprint.clone()),
    ];
    let rows: Vec<_> = rows.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
    let mut text = fields(&rows);
    if started.link.is_some() {
        text.push_str("\nOpen the link `first admin` to choose a name and a password. It works once.\n");
    }
    if started.fingerprint.is_some() {
        text.push_str(
            "If the browser warns about the certificate, compare its SHA-256 fingerprint with the one above.\n",
        );
    }
    if started.role != Some(Role::Observer) {
        text.push_str("Next: `godwit apply` runs a Compose project, and `godwit deploy IMAGE` a container (in a cluster, a MobilePod does).\n`godwit invite` adds a site.\n");
    }
    text
}
