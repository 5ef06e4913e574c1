//! `run`, `doctor`, `config`, `status`, `health`, `sites`.

use std::path::Path;

use godwit_net::ALONE_REMEDY;
use godwit_protocol::{Bytes, MilliCpu, PerMille};

use super::doctor;
use crate::api::view::{CapacityView, HealthView, SiteView, StatusView};
use crate::cli::args::SettingArgs;
use crate::cli::client::ApiClient;
use crate::cli::error::CliError;
use crate::cli::logging;
use crate::cli::output::Out;
use crate::cli::output::table::{bytes, cores, fields, moment, or_dash, percent, short, span, table};
use crate::cli::seam::{self, Check, Verdict};
use crate::config::{Config, example};

/// Reads the configuration, and applies its `deadline_scale` to this process.
pub(in crate::cli) fn load(config: Option<&Path>, settings: &SettingArgs) -> Result<Config, CliError> {
    let config = Config::load(config, std::env::vars(), &settings.settings())?;
    godwit_deadline::set_scale(config.deadline_scale);
    Ok(config)
}

/// `godwit run`.
pub async fn run(config: Option<&Path>, settings: &SettingArgs) -> Result<(), CliError> {
    let config = load(config, settings)?;
    logging::start(&config.log);
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    seam::run(config).await
}

/// `godwit config`.
pub fn config(print: bool, file: Option<&Path>, settings: &SettingArgs, out: Out) -> Result<(), CliError> {
    if print {
        return out.text(&example(&[]));
    }
    let config = load(file, settings)?;
    for warning in &config.warnings {
        out.remark(&format!("warning: {warning}"));
    }
    out.show(&serde_json::json!({ "valid": true, "warnings": config.warnings }), |_| "valid\n".to_owned())
}

/// `godwit doctor`.
pub async fn doctor(config: Option<&Path>, fix: bool, settings: &SettingArgs, out: Out) -> Result<(), CliError> {
    let config = load(config, settings)?;
    if fix {
        out.remark(seam::register_runtime(&config).await?);
    }
    let mut found = doctor::checks(&config).await;
    found.extend(seam::engine_checks(&config).await);
    out.show(&found, |found| checks_table(found))?;
    match found.iter().filter(|check| check.verdict == Verdict::Fail).count() {
        0 => Ok(()),
        failed => Err(CliError::Verdict(format!("{failed} of {} checks failed", found.len()))),
    }
}

fn checks_table(checks: &[Check]) -> String {
    let line =
        |check: &Check| finding(check.verdict, &format!("{}: {}", check.name, check.found), check.remedy.as_deref());
    checks.iter().map(line).collect()
}

/// What was found, and below it what to do.
fn finding(verdict: Verdict, found: &str, remedy: Option<&str>) -> String {
    let mark = match verdict {
        Verdict::Pass => console::style("ok  ").green(),
        Verdict::Warn => console::style("warn").yellow(),
        Verdict::Fail => console::style("FAIL").red().bold(),
    };
    let remedy = remedy.map(|remedy| format!("      {remedy}\n"));
    format!("{mark}  {found}\n{}", remedy.unwrap_or_default())
}

/// `godwit status`.
pub async fn status(api: &ApiClient, out: Out) -> Result<(), CliError> {
    let status: StatusView = api.get(&["v1", "status"], &[]).await?;
    out.show(&status, status_table)
}

pub(in crate::cli) fn status_table(status: &StatusView) -> String {
    let role = status.role.map(|role| format!("{role:?}").to_lowercase());
    fields(&[
        ("site", format!("{} ({})", status.site, or_dash(Some(status.name.clone())))),
        ("mesh", format!("{} ({})", status.mesh, status.mesh_name)),
        ("role", role.unwrap_or_else(|| "no member of this mesh".to_owned())),
        (
            "votes",
            if status.abstains { "not yet: its ledger was rebuilt (see `godwit health`)" } else { "as its role says" }
                .to_owned(),
        ),
        ("version", format!("{}, up for {}", status.version, span(status.uptime_ms))),
        ("height", format!("{}, {} UTC", status.height, moment(status.block_time))),
        ("blocks", format!("from {} on", status.base)),
        ("tip", status.tip.to_string()),
        ("state root", status.state_root.to_string()),
        ("peers", format!("{} of {} members, {} validators", status.peers, status.members, status.validators)),
        ("containers", status.containers.to_string()),
        ("open offers", status.open_offers.to_string()),
        ("draining", if status.draining { "yes" } else { "no" }.to_owned()),
        ("address", status.address.to_string()),
        ("listening", or_dash(Some(status.listening.join(", ")))),
        ("reached", reached(status)),
    ])
}

fn reached(status: &StatusView) -> String {
    match (status.reachable, status.relays.as_slice()) {
        (Some(true), _) => "directly".to_owned(),
        (Some(false), []) => format!("by nobody: {ALONE_REMEDY}"),
        (None, []) => "not known yet".to_owned(),
        (_, relays) => format!("through {}", relays.join(", ")),
    }
}

/// `godwit health`.
pub async fn health(api: &ApiClient, out: Out) -> Result<(), CliError> {
    let health = api.health().await?;
    out.show(&health, health_text)?;
    match health.problems.len() {
        0 => Ok(()),
        1 => Err(CliError::Verdict("the site has a problem".to_owned())),
        several => Err(CliError::Verdict(format!("the site has {several} problems"))),
    }
}

pub(in crate::cli) fn health_text(health: &HealthView) -> String {
    let problems = health.problems.iter().map(|problem| (Verdict::Fail, problem));
    let notes = health.notes.iter().map(|note| (Verdict::Warn, note));
    let told: String =
        problems.chain(notes).map(|(verdict, it)| finding(verdict, &it.problem, it.remedy.as_deref())).collect();
    if health.problems.is_empty() { finding(Verdict::Pass, "the site is well", None) + &told } else { told }
}

/// `godwit sites`.
pub async fn sites(api: &ApiClient, out: Out) -> Result<(), CliError> {
    let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
    out.show(&sites, |sites| sites_table(sites))
}

pub(in crate::cli) fn sites_table(sites: &[SiteView]) -> String {
    let row = |site: &SiteView| {
        let of = |show: fn(&CapacityView) -> String| site.capacity.as_ref().map_or_else(|| "-".to_owned(), show);
        vec![
            site.name.clone(),
            short(&site.site),
            format!("{:?}", site.role).to_lowercase(),
            state(site),
            of(|c| c.address.to_string()),
            of(|c| or_dash(Some(c.network.clone()))),
            or_dash(site.route.map(|route| format!("{route:?}").to_lowercase())),
            of(|c| format!("{} / {}", milli(c.cpu_m.used), milli(c.cpu_m.total))),
            of(|c| format!("{} / {}", bytes(Bytes(c.memory_bytes.used)), bytes(Bytes(c.memory_bytes.total)))),
            of(|c| {
                percent(PerMille::of(c.memory_bytes.used.saturating_add(c.memory_bytes.reserved), c.memory_bytes.total))
            }),
            of(|c| c.gpu.total.to_string()),
            site.containers.to_string(),
            of(|c| span(c.age_ms)),
        ]
    };
    let headings = [
        "NAME",
        "SITE",
        "ROLE",
        "STATE",
        "ADDRESS",
        "NETWORK",
        "ROUTE",
        ">CPU",
        ">MEMORY",
        ">MEM %",
        ">GPU",
        ">CONTAINERS",
        ">HEARD",
    ];
    table(&headings, &sites.iter().map(row).collect::<Vec<_>>())
}

fn milli(cpu: u64) -> String {
    cores(MilliCpu(u32::try_from(cpu).unwrap_or(u32::MAX)))
}

fn state(site: &SiteView) -> String {
    let state = match &site.capacity {
        // Gossip does not tell the two apart.
        Some(capacity) if !capacity.accepting => "draining/no-engine",
        _ if site.local => "here",
        _ if !site.connected => "away",
        Some(capacity) if capacity.stale => "silent",
        None => "unheard",
        Some(_) => "up",
    };
    site.relay.as_ref().map_or_else(|| state.to_owned(), |relay| format!("{state} via {relay}"))
}
