//! The `godwit` command line: parses the arguments, runs one command and reports its error.
//!
//! Commands that concern a running site call its API. `init`, `genesis`, `config`, `doctor`, `audit`, `verify`,
//! `export` and `rebuild` work on files. `run` is the site's daemon, `follow` an observer, and `client report` acts as a
//! vehicle or device.
//!
//! `commands` has each command's arguments and output. The modules beside it have what several commands share.
//!
//! Invariant: no command imports another.

mod actions;
mod amendments;
mod approvals;
mod archive_file;
pub(crate) mod args;
mod blocking;
mod changes;
pub(crate) mod checks;
pub(crate) mod commands;
mod container_text;
mod drain_report;
mod drained_volumes;
mod draining;
mod fleet_changes;
mod founding;
#[cfg(target_env = "gnu")]
mod heap;
mod help;
pub(crate) mod ledger_source;
mod logging;
mod losses;
mod manage;
mod members;
mod offers;
mod panics;
mod passages;
mod period;
mod proposals;
mod settings;
mod several;
mod subjects;
mod transfers;

use std::process::ExitCode;
use std::time::Duration;

pub use args::Cli;
use args::Command;
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use commands::{
    audit, containers, deploy, doctor, drain, export, follow, genesis, host, init, log, member, mesh, migrate, proof,
    rebuild, reclaim, setup, status,
};
use godwit_checkpoint::criu::holder;
use godwit_checkpoint::pages::guard;
use godwit_project::client::ApiClient;
pub use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;

/// How long the process waits for its threads after the command returns. A handoff may wait minutes for its peer; it
/// resumes from the journal at the next start.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(1);

/// Parses the arguments, runs the command, prints what failed. Exit codes: 0, 1 for a failure, 2 for wrong usage.
pub fn main() -> ExitCode {
    godwit_containers::systemd::watchdog::take_variables();
    let matches = Cli::command().get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|usage| usage.exit());
    let (json, only_prints) = (cli.json, only_prints(&matches));
    if let Some(ended) = helper(&cli.command) {
        return ended;
    }
    #[cfg(target_env = "gnu")]
    if matches!(cli.command, Command::Run(_)) {
        heap::keep_small();
    }
    // An unoptimised build copies nested futures on the stack. Only the pages that are touched take memory.
    let runtime = match tokio::runtime::Builder::new_multi_thread().thread_stack_size(8 << 20).enable_all().build() {
        Ok(runtime) => runtime,
        Err(source) => return failed(&CliError::Io { what: "start the async runtime".to_owned(), source }, json),
    };
    let ended = match runtime.block_on(run(cli)) {
        Ok(()) => ExitCode::SUCCESS,
        // The reader closed the pipe, as `head` does. Any other command may have had more to do, or a failure to report.
        Err(failure) if failure.is_broken_pipe() && only_prints => ExitCode::SUCCESS,
        Err(CliError::Exit(code)) => ExitCode::from(code),
        Err(failure) => failed(&failure, json),
    };
    runtime.shutdown_timeout(SHUTDOWN_WAIT);
    ended
}

/// Whether a command changes nothing and gives no verdict, so that its reader may leave early.
fn only_prints(matches: &ArgMatches) -> bool {
    const COMMANDS: &str = "status sites ps logs log events offers timeline explain availability clusters df config \
        whoami completions history fleets inspect stats custody export";
    const SUBCOMMANDS: [&str; 4] = ["list", "log", "show", "pending"];
    let path = std::iter::successors(matches.subcommand(), |&(_, inner)| inner.subcommand());
    match path.map(|(name, _)| name).collect::<Vec<_>>()[..] {
        [command] => COMMANDS.split(' ').any(|name| name == command),
        [.., last] => SUBCOMMANDS.contains(&last),
        [] => false,
    }
}

/// Runs a hidden helper command, single-threaded and without the async runtime to keep the process small.
fn helper(command: &Command) -> Option<ExitCode> {
    let ended = match command {
        Command::HoldDump { socket } => {
            godwit_containers::migration::helpers::take_name(c"godwit-holder");
            guard::harden().map_err(anyhow::Error::from).and_then(|()| Ok(holder::run(socket)?))
        }
        Command::AllocatePages => {
            godwit_containers::migration::helpers::take_name(c"godwit-allocate");
            godwit_containers::migration::file_sync::serve_allocations().map_err(anyhow::Error::from)
        }
        Command::RelayPorts => {
            godwit_containers::migration::helpers::take_name(c"godwit-relay");
            godwit_containers::migration::helpers::run_relay().map_err(anyhow::Error::from)
        }
        Command::TakeConnections { pid, dir } => {
            godwit_containers::migration::helpers::take_name(c"godwit-tcp");
            godwit_containers::migration::connections::run_helper(*pid, dir).map_err(anyhow::Error::from)
        }
        Command::GuardPages { control, lost, restore_s, timeout_s, criu } => {
            godwit_containers::migration::helpers::take_name(c"godwit-guard");
            let [restore, timeout] = [*restore_s, *timeout_s].map(Duration::from_secs);
            let (criu, control, lost) = (criu.clone(), control.clone(), lost.clone());
            let config = guard::Config { criu, control, restore, patience: timeout, lost };
            guard::harden().map_err(anyhow::Error::from).and_then(|()| Ok(guard::run(&config).map(drop)?))
        }
        _ => return None,
    };
    Some(match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("godwit: {error:#}");
            ExitCode::FAILURE
        }
    })
}

fn failed(failure: &CliError, json: bool) -> ExitCode {
    eprintln!("{}", failure.text(json));
    ExitCode::FAILURE
}

/// Runs one command.
///
/// # Errors
/// [`CliError`] says what failed and what to do.
pub async fn run(cli: Cli) -> Result<(), CliError> {
    let out = Out { json: cli.json };
    let config = cli.config.as_deref();
    let api = || ApiClient::new(cli.api.clone(), config, cli.token_file.as_deref());
    match cli.command {
        Command::Deploy(args) if args.has_lost_script(config) => Err(CliError::Input {
            what: "-c".to_owned(),
            reason: "it is godwit's `--config`, and no such file exists".to_owned(),
            remedy: "to pass `-c` to the entrypoint, write `IMAGE -- -c SCRIPT`".to_owned(),
        }),
        Command::Up(args) => setup::up::up(&args, config, out).await,
        Command::Invite(args) => setup::invite::invite(&api()?, &args, out).await,
        Command::Join(args) => setup::join::join(&args, config, out).await,
        Command::Leave(args) => setup::leave::leave(&args, config, out).await,
        Command::Login(args) => commands::login::login(args, out).await,
        Command::Logout => commands::login::logout(out).await,
        Command::Whoami => commands::login::whoami(&api()?, out).await,
        Command::User(command) => commands::users::user(&api()?, command, out).await,
        Command::Token(command) => commands::users::token(&api()?, command, out).await,
        Command::Tenant(command) => commands::tenants::run(&api()?, command, out).await,
        Command::Hosting(command) => commands::hosting::run(&api()?, command, out).await,
        Command::Oidc(command) => commands::oidc::run(&api()?, command, out).await,
        Command::Explain(args) => commands::placement::explain(&api()?, &args, out).await,
        Command::Availability => commands::placement::availability(&api()?, out).await,
        Command::Profile(command) => commands::profile::run(command, api, out).await,
        Command::Init(args) => init::init(&args, config, out),
        Command::Genesis(command) => genesis::run(command, out),
        Command::Config(args) => commands::config::config(&args, config, out),
        Command::Run(settings) => commands::run::run(config, &settings).await,
        Command::Doctor(args) => doctor::doctor(&args, config, out).await,
        Command::Teardown(settings) => host::teardown(config, &settings, out).await,
        Command::DiskMoved(settings) => commands::disk_moved::disk_moved(config, &settings, out),
        Command::RunProject => commands::run_project::run().await,
        Command::EnableForwarding => host::enable_forwarding(),
        Command::Man(args) => host::man(&args, Cli::command()),
        Command::Completions(args) => host::completions(&args, Cli::command(), out),
        // `main` runs these before it starts the async runtime.
        Command::HoldDump { .. }
        | Command::GuardPages { .. }
        | Command::AllocatePages
        | Command::RelayPorts
        | Command::TakeConnections { .. } => Ok(()),
        Command::Status => status::status(&api()?, out).await,
        Command::Health => status::health(&api()?, out).await,
        Command::Df(at) => commands::disk::df(&api()?, &at, out).await,
        Command::Aside(command) => commands::disk::aside(&api()?, command, out).await,
        Command::Clusters => commands::clusters::clusters(&api()?, out).await,
        Command::Sites(args) => status::sites(&api()?, &args, out).await,
        Command::Deploy(args) => deploy::deploy(&api()?, *args, out).await,
        Command::Recover(args) => commands::recover::recover(&api()?, args, out).await,
        Command::Abandon(args) => commands::abandon::abandon(&api()?, args, out).await,
        Command::Check(args) => commands::check::check(&api()?, &args, out).await,
        Command::Ps(args) => containers::ps(&api()?, &args, out).await,
        Command::Manage(manage::ManageCommand::Apply(args)) if args.print => commands::apply::print(&args, out),
        Command::Manage(command) => manage::run(&api()?, command, out).await,
        Command::Rm(args) => containers::remove(&api()?, &args, out).await,
        Command::Logs(args) => commands::logs::logs(&api()?, &args, out).await,
        Command::Exec(args) => commands::exec::exec(&api()?, args, out).await,
        Command::Offers => migrate::offers(&api()?, out).await,
        Command::Migrate(args) => migrate::migrate(&api()?, args, out).await,
        Command::Rebalance(args) => migrate::rebalance::rebalance(&api()?, &args, out).await,
        Command::Drain(args) => drain::drain(&api()?, &args, out).await,
        Command::Reboot(args) => commands::reboot::reboot(&api()?, args, out).await,
        Command::Timeline(args) => migrate::timeline(&api()?, &args.offer, out).await,
        Command::Log(args) => log::log(&api()?, &args, out).await,
        Command::Events => log::events(&api()?, out).await,
        Command::Audit(args) => audit::audit(args, config, api, out).await,
        Command::Custody(args) => commands::custody::custody(args, config, api, out).await,
        Command::Operator(command) => commands::operator::run(command, config, out).await,
        Command::Prove(args) => proof::prove(&args, config, api, out).await,
        Command::Verify(args) => proof::verify(&args, out),
        Command::Export(args) => export::export(args, api, out).await,
        Command::Follow(args) => follow::follow(&args, config, out).await,
        Command::Rebuild(args) => rebuild::rebuild(&args, config, out).await,
        Command::Member(command) => member::run(command, config, api, out).await,
        Command::Upgrade(args) => mesh::upgrade(&api()?, &args, out).await,
        Command::Mesh(command) => mesh::run(&api()?, command, out).await,
        Command::Reclaim(command) => reclaim::run(&api()?, command, out).await,
        Command::Client(command) => commands::client::run(command, api, out).await,
    }
}

#[cfg(test)]
mod scripted_tests;
#[cfg(test)]
mod tests;
