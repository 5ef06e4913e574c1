//! `godwit run`: a site's daemon.
//!
//! Its modules form floors, and each imports only from the floors below. `docs/architecture.md` describes them, and
//! `tests/local/layout.rs` enforces them.

mod backup_commands;
mod commands;
mod deployments;
mod entry;
mod fleets;
mod host;
mod kubernetes;
mod load;
mod membership;
pub mod observer;
mod offline;
mod reads;
mod reboot;
mod requests;
mod revisions;
mod services;
mod start;

use std::sync::Arc;

use anyhow::Context;
use godwit_config::Config;
use godwit_config::storage::machine::{self, Board};
use godwit_containers::migration::helpers;
use godwit_containers::systemd;
use godwit_daemon_core::lifecycle;
use godwit_ledger::replica::BadWal;
use godwit_ledger::store::StoreError;
use godwit_ledger::wal::WalError;
pub use membership::preview;
pub use membership::wire as membership_wire;
use nix::sys::wait::waitpid;
use nix::unistd::Pid;
use procfs::process::Process;
pub use start::engine_config;
use tracing::warn;

/// Runs the site until it is told to stop.
///
/// # Errors
/// Fails if the site cannot start, or on a fatal error such as a failed write to the journal or the ledger.
pub async fn run(config: Config) -> anyhow::Result<()> {
    // A re-execution through `/proc/self/exe` changes the process name, so set it.
    helpers::take_name(c"godwit");
    reap_inherited();
    godwit_os::deadline::set_scale(config.deadline_scale);
    if let Some(hold) = machine::hold(&config.data_dir, &Board::here()) {
        return if offline::wait(&config, hold).await? { reexec() } else { Ok(()) };
    }
    let data = config.data_dir.clone();
    let (mut host, mut sources, api) = match start::start(config).await {
        Err(error) if is_loss(&error) => return rebuild(&data, error),
        started => started?,
    };
    let exit = match host.run(&mut sources).await {
        Err(error) if host.context.disk.can_recover_from(&error) => {
            warn!("the disk was full during a write, so this site restarts: {error:#}");
            return reexec();
        }
        Err(error) if is_loss(&error) => return rebuild(&data, error),
        exit => exit?,
    };
    let (context, platform) = (Arc::clone(&host.context), host.core.site.platform().clone());
    host.stop(api).await;
    let host::Exit::Stop(began) = exit else { return reexec() };
    if systemd::is_shutting_down().await {
        lifecycle::drain::end_containers(&context, &platform, began).await;
    }
    Ok(())
}

/// Whether the error means that the ledger or its write-ahead log is lost, so that a restart cannot help.
#[must_use]
pub fn is_loss(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        cause.downcast_ref::<WalError>().is_some_and(WalError::is_loss)
            || cause.downcast_ref::<StoreError>().is_some_and(StoreError::is_loss)
            || matches!(cause.downcast_ref(), Some(BadWal::StoreBehind { .. }))
    })
}

/// Sets a lost ledger aside and starts again, if the other sites can replace it.
fn rebuild(data: &std::path::Path, loss: anyhow::Error) -> anyhow::Result<()> {
    if loss.chain().any(|cause| cause.downcast_ref().is_some_and(StoreError::is_failed_replay)) {
        return Err(loss.context(
            "the ledger is not rebuilt without a command, because this release of godwit may fail to replay it at every site: \
             go back to the release that ran before, or rebuild it once another site runs with this one",
        ));
    }
    match godwit_config::storage::damage::rebuild_ledger(data, &format!("{loss:#}")) {
        Ok(()) => reexec(),
        Err(refusal) => Err(loss.context(refusal)),
    }
}

/// Re-executes this program, keeping only its process id and its children. This discards in-memory state that is stale
/// after a key rotation, a state sync, a clock that was set back, or a network partition.
fn reexec() -> anyhow::Result<()> {
    use std::os::unix::process::CommandExt;
    let mut command = std::process::Command::new("/proc/self/exe");
    let failed = command.args(std::env::args_os().skip(1)).envs(systemd::watchdog::variables()).exec();
    Err(failed).context("re-execute godwit; start this site again by hand")
}

/// Reaps the children from before a [re-execution](reexec), which would otherwise stay zombies: an unfinished
/// `iptables` call, or the holder of a frozen container. Must be called before this process spawns any child.
fn reap_inherited() {
    let children = Process::myself().and_then(|process| process.task_main_thread()?.children());
    // A kernel that cannot list a task's children cannot run CRIU either.
    for child in children.unwrap_or_default() {
        let reap = move || waitpid(Pid::from_raw(child.cast_signed()), None);
        drop(std::thread::Builder::new().name("inherited".into()).spawn(reap));
    }
}
