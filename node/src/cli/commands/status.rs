//! `godwit status`, `health` and `sites`: the state of this site and its view of the others.

use clap::Args;
use godwit_api::view::{CapacityView, HealthView, SiteView, StatusView};
use godwit_net::ALONE_REMEDY;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::layout::{Layout, NarrowColumns};
use godwit_project::terminal::output::table::{bytes, cores, fields, moment, or_dash, percent, short, span};
use godwit_protocol::{Bytes, MilliCpu, PerMille};

use crate::cli::checks::check::{Verdict, finding};

/// The end of `godwit status --help`.
pub const STATUS_EXAMPLES: &str = "Examples:\n  godwit status\n  godwit status --json | jq -r .state_root";

/// `godwit status`.
pub async fn status(api: &ApiClient, out: Out) -> Result<(), CliError> {
    let status: StatusView = api.get(&["v1", "status"], &[]).await?;
    out.show(&status, status_table)
}

pub(in crate::cli) fn status_table(status: &StatusView) -> String {
    let role = status.role.map(|role| format!("{role:?}").to_lowercase());
    let (warm, budget) = (bytes(Bytes(status.warm_bytes)), bytes(Bytes(status.warm_budget_bytes)));
    fields(&[
        ("site", format!("{} ({})", status.site, or_dash(Some(status.name.clone())))),
        ("mesh", format!("{} ({})", status.mesh, status.mesh_name)),
        ("role", role.unwrap_or_else(|| "not a member of this mesh".to_owned())),
        (
            "votes",
            if status.abstains { "not yet: its ledger was rebuilt (see `godwit health`)" } else { "as its role says" }
                .to_owned(),
        ),
        ("version", format!("{}, up for {}", status.version, span(status.uptime_ms))),
        ("rules", status.rules.to_string()),
        ("height", format!("{}, {} UTC", status.height, moment(status.block_time))),
        ("blocks", format!("from {} on", status.base)),
        ("archives", archives(&status.archives)),
        ("tip", status.tip.to_string()),
        ("state root", status.state_root.to_string()),
        ("peers", peers(status)),
        ("containers", status.containers.to_string()),
        ("open offers", status.open_offers.to_string()),
        ("warm copies", format!("{}, {warm} of {budget}", status.warm_copies)),
        ("draining", if status.draining { "yes" } else { "no" }.to_owned()),
        ("address", status.address.to_string()),
        ("listening", or_dash(Some(status.listening.join(", ")))),
        ("reached", reached(status)),
        ("dashboard", or_dash(status.dashboard.clone())),
        ("operator", or_dash(status.operator.map(|key| key.to_string()))),
    ])
}

/// In a mesh that `godwit init` has made, every site is an archive.
fn archives(names: &[String]) -> String {
    if names.len() > 8 { format!("{} sites", names.len()) } else { or_dash(Some(names.join(", "))) }
}

fn peers(status: &StatusView) -> String {
    let counts = format!("{} of {} members, {} validators", status.peers, status.members, status.validators);
    let Some(neighbours) = &status.neighbours else { return counts };
    format!("{counts}; others are dialled on demand. Neighbours: {}", or_dash(Some(neighbours.join(", "))))
}

fn reached(status: &StatusView) -> String {
    match (status.reachable, status.relays.as_slice()) {
        (Some(true), _) => "directly".to_owned(),
        (Some(false), []) => format!("by nobody: {ALONE_REMEDY}"),
        (None, []) => "not known yet".to_owned(),
        (_, relays) => format!("through {}", relays.join(", ")),
    }
}

/// The end of `godwit health --help`.
pub const HEALTH_EXAMPLES: &str = "\
Examples:
  godwit health
  godwit health --json | jq -r '.problems[].problem'

Exits with 1 if the site has a problem. That includes a failed container or a dead site of its operator, and a proposal
that waits for this site. For a liveness probe use `GET /v1/live`.";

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
    let findings: String =
        problems.chain(notes).map(|(verdict, it)| finding(verdict, &it.problem, it.remedy.as_deref())).collect();
    let margin = health.validators.as_ref().filter(|it| it.margin >= 0).map(|it| {
        let verdict = if it.margin == 0 && !it.down.is_empty() { Verdict::Warn } else { Verdict::Pass };
        finding(verdict, &format!("{} of {} validators are up; {} more may fail", it.up, it.total, it.margin), None)
    });
    let ages = health.backups.iter().map(|it| format!("the last backup of {} is {} old", it.name, span(it.age_ms)));
    let backups: String = ages.map(|age| finding(Verdict::Pass, &age, None)).collect();
    let findings = margin.unwrap_or_default() + &backups + &findings;
    if health.problems.is_empty() { finding(Verdict::Pass, "the site is healthy", None) + &findings } else { findings }
}

/// Arguments of `godwit sites`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit sites\n  godwit sites --wide\n  godwit sites --moves")]
pub struct SitesArgs {
    /// Show all columns and whole names on a terminal, as piped output does
    #[arg(long)]
    pub wide: bool,
    /// Show between which sites a container can move with its memory, and back
    #[arg(long, conflicts_with = "wide")]
    pub moves: bool,
}

/// `godwit sites`.
pub async fn sites(api: &ApiClient, args: &SitesArgs, out: Out) -> Result<(), CliError> {
    if args.moves {
        return out.show(&api.get(&["v1", "machines"], &[]).await?, crate::cli::passages::matrix_text);
    }
    let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
    out.show(&sites, |sites| sites_table(sites, out.layout(args.wide)) + &devices_table(sites))
}

/// A table of the sites' devices after an empty line; nothing if there are none.
fn devices_table(sites: &[SiteView]) -> String {
    let size = |size: Option<u64>| size.map_or_else(|| "?".to_owned(), |size| bytes(Bytes(size)));
    let devices = sites.iter().flat_map(|site| site.devices.iter().map(move |device| (site, device)));
    let mut rows = Vec::from_iter(devices.map(|(site, device)| {
        vec![
            site.name.clone(),
            format!("{}={}", device.kind, device.name),
            or_dash(device.model.clone()),
            device.load_m.map_or_else(|| "?".to_owned(), |load| percent(PerMille(load))),
            format!("{} / {}", size(device.used_memory_bytes), size(device.memory_bytes)),
            crate::cli::container_text::device_share(device.reserved),
            format!("{:.8}{}", device.driver, if device.checkpoints { ", with checkpoints" } else { "" }),
        ]
    }));
    rows.sort();
    let headings = ["SITE", "DEVICE", "MODEL", ">LOAD", ">MEMORY", ">RESERVED", "DRIVER"];
    if rows.is_empty() {
        String::new()
    } else {
        format!("\n{}", godwit_project::terminal::output::table::table(&headings, &rows))
    }
}

pub(in crate::cli) fn sites_table(sites: &[SiteView], layout: Layout) -> String {
    let mut sites: Vec<_> = sites.iter().collect();
    sites.sort_by_key(|site| (&site.name, site.site));
    let row = |site: &SiteView| {
        let of = |show: fn(&CapacityView) -> String| site.capacity.as_ref().map_or_else(|| "-".to_owned(), show);
        let announced = site.announced.as_ref();
        vec![
            site.name.clone(),
            short(&site.site),
            format!("{:?}", site.role).to_lowercase(),
            state(site),
            of(|c| c.address.to_string()),
            of(|c| or_dash(Some(c.network.clone()))),
            of(|c| format!("{} / {}", milli(c.cpu_m.used), milli(c.cpu_m.total))),
            of(|c| format!("{} / {}", bytes(Bytes(c.memory_bytes.used)), bytes(Bytes(c.memory_bytes.total)))),
            of(|c| {
                percent(PerMille::of(c.memory_bytes.used.saturating_add(c.memory_bytes.reserved), c.memory_bytes.total))
            }),
            of(|c| c.gpu.total.to_string()),
            site.containers.to_string(),
            of(|c| span(c.age_ms)),
            or_dash(announced.map(|a| a.version.clone())),
            or_dash(announced.map(|a| a.newest_rules.to_string())),
            or_dash(announced.and_then(|a| a.cgroup).map(|version| format!("v{version}"))),
            or_dash(announced.and_then(|a| a.page_size_bytes).map(|size| format!("{}k", size >> 10))),
            or_dash(announced.and_then(|a| a.criu.clone())),
            or_dash(site.placement.map(|it| it.class.to_string())),
            or_dash(site.placement.and_then(|it| it.round_trip_us).map(|us| format!("{:.1} ms", f64::from(us) / 1e3))),
            or_dash(site.operator.as_ref().map(short)),
            or_dash(Some(site.labels.join(","))),
            or_dash(
                announced
                    .and_then(|a| a.streams.get("criu-patches")?.last())
                    .map(|level| if *level == 0 { "unpatched".to_owned() } else { level.to_string() }),
            ),
        ]
    };
    let headings = [
        "NAME",
        "SITE",
        "ROLE",
        "STATE",
        "ADDRESS",
        "NETWORK",
        ">CPU",
        ">MEMORY",
        ">MEM %",
        ">GPU",
        ">CONTAINERS",
        ">HEARD",
        "VERSION",
        ">RULES",
        "CGROUP",
        "PAGES",
        "CRIU",
        "CLASS",
        ">RTT",
        "OPERATOR",
        "LABELS",
        "PATCHES",
    ];
    let is_shared = sites.windows(2).any(|pair| pair[0].operator != pair[1].operator);
    let narrow = if is_shared {
        NarrowColumns {
            required: &["NAME", "ROLE", "STATE", "CONTAINERS", "OPERATOR"],
            optional: &["LABELS", "ADDRESS", "CPU", "MEMORY", "GPU", "VERSION", "RTT"],
        }
    } else {
        NarrowColumns {
            required: &["NAME", "ROLE", "STATE", "ADDRESS", "CONTAINERS"],
            optional: &["LABELS", "CPU", "MEMORY", "GPU", "VERSION", "RTT"],
        }
    };
    layout.table(&headings, &sites.into_iter().map(row).collect::<Vec<_>>(), &narrow)
}

fn milli(cpu: u64) -> String {
    cores(MilliCpu(u32::try_from(cpu).unwrap_or(u32::MAX)))
}

fn state(site: &SiteView) -> String {
    let state = match &site.capacity {
        _ if site.announced.as_ref().is_some_and(|announced| announced.engine_absent) => "no-engine",
        _ if site.announced.as_ref().is_some_and(|announced| announced.draining) => "draining",
        // Only its announcement says which.
        Some(capacity) if !capacity.accepting => "draining/no-engine",
        _ if site.placement.is_some_and(|placement| placement.asleep) => "asleep",
        _ if site.local => "here",
        _ if !site.connected => "away",
        Some(capacity) if capacity.stale => "silent",
        None => "unheard",
        Some(_) => "up",
    };
    site.relay.as_ref().map_or_else(|| state.to_owned(), |relay| format!("{state} via {relay}"))
}
