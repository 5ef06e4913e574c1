//! `godwit leave`: drains this site, has it removed from the mesh, and stops it.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use godwit_api::view::{
    ContainerView, MeshView, ProposalState, ProposalView, ProposedChange, SetAsideList, SiteView, StatusView,
};
use godwit_config::storage::layout::DRAINED;
use godwit_config::storage::operator;
use godwit_config::{Config, DEFAULT_FILE};
use godwit_daemon_core::stop_signals::StopSignals;
use godwit_os::deadline::scaled;
use godwit_project::client::ApiClient;
use godwit_project::deployment::ports;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_protocol::protection::VALIDATORS_MIN;
use godwit_protocol::record::membership::{Change, Role};
use godwit_protocol::{Millis, SiteId, ephemeral};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{departure, service};
use crate::cli::draining::{DrainProgress, POLL, Remaining, copies_at, request};
use crate::cli::{drained_volumes, proposals};

/// The longest interval between a site's announcements, and the time until this site shows what it has heard.
const ANNOUNCEMENT_WAIT: Duration = Duration::from_secs(12);

/// Arguments of `godwit leave`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit leave
  godwit leave --timeout 1h

Run it on the site itself. It keeps the keys and the ledger; `godwit teardown` then undoes the changes to the host.
It refuses while the site has the only copy of a container, a volume, set-aside data, the ledger's history or the operator key.
Ctrl-C keeps the site in the mesh, and ends the drain that this command began.")]
pub struct LeaveArgs {
    /// How long to wait for the containers to move, and then for the validators' approval
    #[arg(long, default_value = "10m", value_name = "TIME", value_parser = input::span)]
    pub timeout: Millis,
    /// Leave although this site has the operator key, because you have a copy of it
    #[arg(long)]
    pub key_copied: bool,
}

/// `godwit leave`.
pub async fn leave(args: &LeaveArgs, file: Option<&Path>, out: Out) -> Result<(), CliError> {
    let config = Config::load(file, std::env::vars(), &[])?;
    let (api, wait) = (ApiClient::local(&config)?, Duration::from_millis(args.timeout.0));
    let status: StatusView = api.get(&["v1", "status"], &[]).await?;
    let hands_seat_on = api.get::<MeshView>(&["v1", "mesh"], &[]).await?.hands_seat_on;
    let keeps_seat = status.role == Some(Role::Validator) && !hands_seat_on;
    if keeps_seat && status.validators == 1 {
        let remedy = match status.members {
            1 => "stop the service, and run `godwit teardown`",
            _ => successor_remedy(&api).await?,
        };
        return Err(stays("it is the mesh's only validator".to_owned(), remedy));
    }
    if keeps_seat
        && status.validators as usize <= VALIDATORS_MIN
        && containers(&api).await?.iter().any(|one| one.protection.is_some())
    {
        let remedy = format!("{}, or end their protection", successor_remedy(&api).await?);
        return Err(stays("protected containers need validators that survive a loss".to_owned(), &remedy));
    }
    if status.role.is_some() {
        await_archive(&api, &config, out).await?;
        check_last_copies(&api, &config, args).await?;
        let (api, mut interrupt) = (api.retrying(), Interrupt::listen()?);
        let left = async {
            drain(&api, wait, &mut interrupt, out).await?;
            hand_copies_over(&api, wait, &mut interrupt, out).await?;
            // The site may have taken a container over meanwhile.
            drain(&api, wait, &mut interrupt, out).await?;
            if let Some(kept) = interrupt.or(drained_volumes::remaining(&api, None, wait, out)).await?? {
                return Err(stays(format!("it has the only copy of the volumes {kept}"), drained_volumes::REMEDY));
            }
            // The site may have set files aside meanwhile, and another archive may have left.
            interrupt.or(check_last_copies(&api, &config, args)).await??;
            let warning = ports::passing_on(&status.name, &containers(&api).await?);
            warning.iter().for_each(|warning| out.remark(&format!("warning: {warning}")));
            remove(&api, status.site, wait, &mut interrupt, out).await
        }
        .await;
        if left.is_err() && interrupt.has_cancelled && !status.draining {
            request(&api, None, false).await?;
            out.remark("the site accepts containers again");
        }
        left?;
        departure::record(&config, out);
    }
    service::stop(file.unwrap_or(Path::new(DEFAULT_FILE)), &config).await?;
    drop(std::fs::remove_file(config.data_dir.join(DRAINED)));
    out.done(&format!("this site has left the mesh {}, and has stopped", status.mesh_name))
}

/// Gives the other validators time to announce that they are archives, as one does that has just got its seat.
async fn await_archive(api: &ApiClient, config: &Config, out: Out) -> Result<(), CliError> {
    let end = Instant::now() + scaled(ANNOUNCEMENT_WAIT);
    for round in 0.. {
        let status: StatusView = api.get(&["v1", "status"], &[]).await?;
        let has_other_validators = status.validators > u32::from(status.role == Some(Role::Validator));
        if !is_last_archive(&status, config) || !has_other_validators || Instant::now() > end {
            break;
        }
        if round == 0 {
            out.remark("waiting for another validator to announce that it keeps the ledger's history");
        }
        sleep(POLL).await;
    }
    Ok(())
}

fn is_last_archive(status: &StatusView, config: &Config) -> bool {
    config.expect_archive && status.archives == [status.name.as_str()]
}

/// Refuses while the site has data that no drain moves, and that no other site is known to have. Names all of it at once.
async fn check_last_copies(api: &ApiClient, config: &Config, args: &LeaveArgs) -> Result<(), CliError> {
    let status: StatusView = api.get(&["v1", "status"], &[]).await?;
    let aside: SetAsideList = api.get(&["v1", "set-aside"], &[]).await?;
    let (key, mut found) = (operator::key_path(&config.key), Vec::new());
    if !args.key_copied && key.try_exists().unwrap_or(true) {
        let remedy = format!("copy {} to a site that stays, restart that site, and add `--key-copied`", key.display());
        found.push(("the operator key", remedy));
    }
    if is_last_archive(&status, config) {
        let remedy = "add an archive, by joining a site with `retain = \"all\"` or by `godwit follow`, and let it catch up; \
                      if the history is not needed, set `expect_archive = false` and restart this site";
        found.push(("the last archive of the ledger's history", remedy.to_owned()));
    }
    if !aside.items.is_empty() {
        let remedy =
            "save what you need of `godwit aside list` with `godwit aside fetch`, and delete it with `godwit aside rm`";
        found.push(("set-aside data", remedy.to_owned()));
    }
    if found.is_empty() {
        return Ok(());
    }
    let (copies, remedies): (Vec<_>, Vec<_>) = found.into_iter().unzip();
    Err(stays(format!("it has {}", copies.join(", and ")), &remedies.join(". Also ")))
}

/// The step that gives the mesh a validator in place of this site.
async fn successor_remedy(api: &ApiClient) -> Result<&'static str, CliError> {
    let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
    let is_promotable = |site: &SiteView| {
        site.role == Role::Member && site.connected && site.labels.iter().all(|label| label != ephemeral::LABEL)
    };
    Ok(if sites.iter().any(is_promotable) {
        "promote another site first: `godwit member promote SITE`"
    } else {
        "first add a site that can vote with `godwit invite`"
    })
}

/// SIGINT and SIGTERM. They end only waits, so that no request overtakes the one that undoes it. A second signal
/// ends the process.
struct Interrupt {
    signalled: CancellationToken,
    /// Whether a signal has cancelled the departure.
    has_cancelled: bool,
}

impl Interrupt {
    fn listen() -> Result<Self, CliError> {
        let mut signals =
            StopSignals::listen().map_err(|source| CliError::Io { what: "listen for signals".to_owned(), source })?;
        let signalled = CancellationToken::new();
        let first = signalled.clone();
        tokio::spawn(async move {
            signals.recv().await;
            first.cancel();
            signals.recv().await;
            eprintln!("interrupted again; `godwit status` shows whether the site is still draining");
            std::process::exit(1);
        });
        Ok(Self { signalled, has_cancelled: false })
    }

    /// Awaits a future. Fails if a signal has come, or comes meanwhile.
    async fn or<T>(&mut self, wait: impl Future<Output = T>) -> Result<T, CliError> {
        tokio::select! {
            biased;
            () = self.signalled.cancelled() => {}
            value = wait => return Ok(value),
        }
        self.has_cancelled = true;
        Err(stays("interrupted".to_owned(), "run `godwit leave` again to go on"))
    }
}

/// Proposes this site's removal, and waits until it commits. An interrupt withdraws the proposal, which could otherwise remove
/// the site after it has taken containers again.
async fn remove(
    api: &ApiClient,
    site: SiteId,
    wait: Duration,
    interrupt: &mut Interrupt,
    out: Out,
) -> Result<(), CliError> {
    interrupt.or(std::future::ready(())).await?;
    let proposed = proposals::propose(api, ProposedChange::Membership(Change::Remove(site)), false).await?;
    let proposal = match interrupt.or(proposals::settled(api, proposed.clone(), wait, out)).await {
        Ok(settled) => settled?,
        Err(interrupted) => {
            let id = proposed.proposal.to_string();
            match api.post::<_, ProposalView>(&["v1", "proposals", &id, "reject"], &()).await {
                Ok(withdrawn)
                    if withdrawn.state != ProposalState::Committed
                        && withdrawn.approved_by.len() < withdrawn.approvals_needed =>
                {
                    return Err(interrupted);
                }
                // The proposal has ended meanwhile, or has its approvals and may still commit: the drain must last.
                _ => {
                    interrupt.has_cancelled = false;
                    proposals::settled(api, proposed, POLL, out).await?
                }
            }
        }
    };
    if proposal.state != ProposalState::Committed {
        let reason = proposals::state_text(&proposal).trim_end().to_owned();
        return Err(stays(reason, "run `godwit leave` again, or `godwit drain --off` to stay"));
    }
    Ok(())
}

/// Waits between two polls. Fails if another operator has ended the drain, which the next request would begin again.
async fn pause(api: &ApiClient, interrupt: &mut Interrupt) -> Result<(), CliError> {
    interrupt.or(sleep(POLL)).await?;
    if api.get::<StatusView>(&["v1", "status"], &[]).await?.draining {
        return Ok(());
    }
    Err(stays("`godwit drain --off` has ended its drain".to_owned(), "run `godwit leave` again to go on"))
}

fn stays(reason: String, remedy: &str) -> CliError {
    CliError::Input { what: "this site has not left".to_owned(), reason, remedy: remedy.to_owned() }
}

async fn containers(api: &ApiClient) -> Result<Vec<ContainerView>, CliError> {
    Ok(api.get(&["v1", "containers"], &[]).await?)
}

/// Waits until no container depends on a checkpoint at this site.
async fn hand_copies_over(
    api: &ApiClient,
    wait: Duration,
    interrupt: &mut Interrupt,
    out: Out,
) -> Result<(), CliError> {
    let (mut progress, begun) = (DrainProgress::new(out), Instant::now());
    loop {
        let names = copies_at(api, None).await?;
        if names.is_empty() {
            return Ok(());
        }
        if begun.elapsed() > wait {
            let remedy = "make room for them at another site, or run `godwit update NAME --on-site-loss wait`";
            return Err(stays(format!("it has the only checkpoints of {}", names.join(", ")), remedy));
        }
        progress.copies(&names);
        pause(api, interrupt).await?;
    }
}

async fn drain(api: &ApiClient, wait: Duration, interrupt: &mut Interrupt, out: Out) -> Result<(), CliError> {
    let (mut progress, begun) = (DrainProgress::new(out), Instant::now());
    for round in 0.. {
        // A request to drain also shortens the wait after futile offers.
        let draining = request(api, None, true).await?;
        if draining.containers.is_empty() {
            break;
        }
        let remaining = Remaining::of(api, &draining).await?;
        if let Some(staying) = remaining.staying().filter(|_| remaining.is_stuck()) {
            return Err(stays(staying, "`godwit update` or `godwit rm` them, then run `godwit leave` again"));
        }
        let left = &remaining.containers;
        // Their volumes stay, and then move like any other.
        if !left.is_empty() && remaining.is_done() && left.iter().all(|one| one.every_site) {
            for member in left {
                api.act(reqwest::Method::DELETE, &["v1", "containers", &member.container.to_string()], &[]).await?;
            }
            continue;
        }
        let names = left.iter().map(|one| one.name.as_str()).collect::<Vec<_>>().join(", ");
        if !left.is_empty() && remaining.is_done() && left.iter().all(|one| one.local) && round > 2 {
            let reason = format!("it has the only copy of stopped containers that cannot move: {names}");
            return Err(stays(
                reason,
                "`godwit migrate NAME` says why; move or `godwit rm` them, then run `godwit leave` again",
            ));
        }
        if begun.elapsed() > wait {
            let remedy = "`godwit offers` says why; `godwit drain --off` ends the drain";
            return Err(stays(format!("no other site has taken {names}"), remedy));
        }
        progress.containers(api, &remaining).await;
        pause(api, interrupt).await?;
    }
    Ok(())
}
