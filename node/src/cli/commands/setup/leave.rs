//! `godwit leave`: drains this site, has it removed from the mesh, and stops it.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use godwit_protocol::Millis;
use godwit_protocol::protection::VALIDATORS_MIN;
use godwit_protocol::record::membership::{Change, Role};
use tokio::time::{Instant, sleep};

use super::{POLL, service};
use crate::api::view::{ContainerState, ContainerView, Drain, Draining, ProposalState, ProposedChange, StatusView};
use crate::cli::client::ApiClient;
use crate::cli::commands::member::proposals;
use crate::cli::commands::migrate::copies_at;
use crate::cli::error::CliError;
use crate::cli::input;
use crate::cli::output::Out;
use crate::config::{Config, DEFAULT_FILE};
use crate::storage::layout::DRAINED;

/// Arguments of `godwit leave`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit leave
  godwit leave --timeout 1h

Run it on the site itself. It keeps the keys and the ledger; `godwit teardown` then undoes the changes to the host.")]
pub struct LeaveArgs {
    /// How long to wait for the containers to move, and then for the validators' approval
    #[arg(long, default_value = "10m", value_name = "TIME", value_parser = input::span)]
    pub timeout: Millis,
}

/// `godwit leave`.
pub async fn leave(args: &LeaveArgs, file: Option<&Path>, out: Out) -> Result<(), CliError> {
    let config = Config::load(file, std::env::vars(), &[])?;
    let (api, wait) = (ApiClient::local(&config)?, Duration::from_millis(args.timeout.0));
    let status: StatusView = api.get(&["v1", "status"], &[]).await?;
    if status.role == Some(Role::Validator) && status.validators == 1 {
        let remedy = match status.members {
            1 => "stop the service, and run `godwit teardown`",
            _ => "promote another site first: `godwit member promote SITE`",
        };
        return Err(stays("it is the mesh's only validator".to_owned(), remedy));
    }
    if status.role == Some(Role::Validator)
        && status.validators as usize <= VALIDATORS_MIN
        && containers(&api).await?.iter().any(|one| one.protection.is_some())
    {
        let remedy = "promote another site first (`godwit member promote SITE`), or end their protection";
        return Err(stays(format!("protected containers need {VALIDATORS_MIN} validators"), remedy));
    }
    if status.role.is_some() {
        drain(&api, wait, out).await?;
        hand_copies_over(&api, wait, out).await?;
        let removal = ProposedChange::Membership(Change::Remove(status.site));
        let proposal = proposals::settled(&api, proposals::propose(&api, removal, false).await?, wait, out).await?;
        if proposal.state != ProposalState::Committed {
            let reason = proposals::state_text(&proposal).trim_end().to_owned();
            return Err(stays(reason, "run `godwit leave` again, or `godwit drain --off` to stay"));
        }
    }
    service::stop(file.unwrap_or(Path::new(DEFAULT_FILE)), &config).await?;
    drop(std::fs::remove_file(config.data_dir.join(DRAINED)));
    out.done(&format!("this site has left the mesh {}, and has stopped", status.mesh_name))
}

fn stays(reason: String, remedy: &str) -> CliError {
    CliError::Input { what: "this site has not left".to_owned(), reason, remedy: remedy.to_owned() }
}

async fn containers(api: &ApiClient) -> Result<Vec<ContainerView>, CliError> {
    Ok(api.get(&["v1", "containers"], &[]).await?)
}

/// Waits until no container depends on a checkpoint at this site.
async fn hand_copies_over(api: &ApiClient, wait: Duration, out: Out) -> Result<(), CliError> {
    let (bar, begun) = (out.progress("copies"), Instant::now());
    loop {
        let names = copies_at(api, None).await?.join(", ");
        if names.is_empty() {
            bar.finish_and_clear();
            return Ok(());
        }
        if begun.elapsed() > wait {
            let remedy = "make room for them at another site, or run `godwit update NAME --on-site-loss wait`";
            return Err(stays(format!("it has the only checkpoints of {names}"), remedy));
        }
        bar.set_message(format!("waiting for another standby of {names}"));
        sleep(POLL * 5).await;
    }
}

async fn drain(api: &ApiClient, wait: Duration, out: Out) -> Result<(), CliError> {
    let (bar, begun) = (out.progress("drain"), Instant::now());
    for round in 0.. {
        // A request to drain also shortens the wait after futile offers.
        let Draining { containers, .. } = api.post(&["v1", "drain"], &Drain { on: true }).await?;
        if containers.is_empty() {
            break;
        }
        let mut left = self::containers(api).await?;
        left.retain(|one| containers.contains(&one.container));
        let names = left.iter().map(|one| one.name.as_str()).collect::<Vec<_>>().join(", ");
        let is_stopped =
            |one: &ContainerView| one.local && matches!(one.state, ContainerState::Stopped | ContainerState::Failed);
        if !left.is_empty() && left.iter().all(is_stopped) && round > 2 {
            let reason = format!("stopped containers cannot move: {names}");
            return Err(stays(reason, "`godwit start` or `godwit rm` them, then run `godwit leave` again"));
        }
        if begun.elapsed() > wait {
            let remedy = "`godwit offers` says why; `godwit drain --off` ends the drain";
            return Err(stays(format!("no other site has taken {names}"), remedy));
        }
        bar.set_message(format!("drain: waiting for {names}"));
        sleep(POLL * 5).await;
    }
    bar.finish_and_clear();
    Ok(())
}
