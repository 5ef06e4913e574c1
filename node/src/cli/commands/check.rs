//! `godwit check` and `inspect`: whether a container can move now, and how it is run.

use clap::Args;
use godwit_api::view::{CheckView, CommitCostView, DataView, SpecView};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{bytes, span};
use godwit_protocol::Bytes;

use crate::cli::offers::RESTART_REMEDY;
use crate::cli::passages::{baseline_remedy, sites_table};
use crate::cli::several::Failures;

/// Arguments of `godwit check`.
#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  godwit check cam\n  godwit check cam --inventory\n\nExit code 1 if the container cannot move."
)]
pub struct CheckArgs {
    /// Container name, id or unique id prefix
    pub container: String,
    /// Print JSON with the container's kernel state: descriptors, sockets, timers, locks, limits and threads
    #[arg(long)]
    pub inventory: bool,
}

/// `godwit check`.
pub async fn check(api: &ApiClient, args: &CheckArgs, out: Out) -> Result<(), CliError> {
    let query = [("inventory", args.inventory.to_string())];
    let view: CheckView = api.get(&["v1", "containers", &args.container, "check"], &query).await?;
    Out { json: out.json || args.inventory }.show(&view, |view| {
        verdict(view)
            + &sites_table(&view.sites)
            + &baseline(view)
            + &view.commit_cost.as_ref().map(commit_cost).unwrap_or_default()
    })?;
    if view.movable { Ok(()) } else { Err(CliError::Exit(1)) }
}

fn baseline(view: &CheckView) -> String {
    let present = view.baseline.iter().map(|baseline| format!("its baseline is {baseline}"));
    present.chain(baseline_remedy(view)).map(|line| format!("\n{line}\n")).collect()
}

fn commit_cost(CommitCostView { applies, standby_name, round_trip_us }: &CommitCostView) -> String {
    let subject = if *applies {
        "each commit waits"
    } else {
        "with `--on-site-loss restart` or `resume`, each commit would wait"
    };
    let time = round_trip_us.map(|micros| format!(" ({:.1} ms)", f64::from(micros) / 1e3)).unwrap_or_default();
    format!("\n{subject} for a round trip to {standby_name}{time}, and for that site's disk\n")
}

fn verdict(view: &CheckView) -> String {
    let (name, downtime) = (&view.name, span(view.predicted_downtime_ms));
    let obstacles = view.obstacles.iter().map(|one| format!("  {}\n    remedy: {}\n", one.problem, one.remedy));
    let restart = if view.restartable { format!("{RESTART_REMEDY}\n") } else { String::new() };
    match view.processes {
        _ if !view.movable => format!(
            "{name} cannot move now:\n{}{restart}",
            obstacles.collect::<String>().replace(|c: char| c.is_control() && c != '\n', "?")
        ),
        _ if view.stopped => format!("{name} can move: it is stopped or asleep, and moves with its files\n"),
        0 => format!(
            "{name} can move: it is stateless, and restarts in about {downtime}; only named volumes, and those of a Compose service, move with it\n"
        ),
        processes => {
            let noun = if processes == 1 { "process" } else { "processes" };
            let data = view.data.as_ref().map(data_line).unwrap_or_default();
            let way = view.way.map(|way| format!("it moves {way}\n")).unwrap_or_default();
            let left: String =
                view.left_to_hook.iter().map(|it| format!("  its before-move hook must end this: {it}\n")).collect();
            format!(
                "{name} can move: {processes} {noun}, {} of memory, predicted downtime {downtime}\n{data}{way}{left}",
                bytes(view.memory_bytes)
            )
        }
    }
}

fn data_line(data: &DataView) -> String {
    let counted = |count: u64, noun| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    format!(
        "it has {} with {}, changes {}/s of them, and has {}\n",
        counted(data.files, "file"),
        bytes(data.file_bytes),
        bytes(Bytes(data.changed_bytes_per_s)),
        counted(data.connections.into(), "TCP connection"),
    )
}

/// Arguments of `godwit inspect`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit inspect cam")]
pub struct InspectArgs {
    /// Container name, id or unique id prefix
    #[arg(required = true, value_name = "CONTAINER")]
    pub containers: Vec<String>,
}

/// `godwit inspect`.
pub async fn inspect(api: &ApiClient, args: &InspectArgs, out: Out) -> Result<(), CliError> {
    let mut failures = Failures::default();
    for container in &args.containers {
        let answer = api.get::<SpecView>(&["v1", "containers", container, "spec"], &[]).await;
        if let Some(spec) = failures.check(container, answer)? {
            out.json(&spec)?;
        }
    }
    failures.finish()
}
