//! `godwit reboot`: asks for reboots in turn, and follows the round in the ledger.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use godwit_api::view::{ContainerView, Reboot, RebootRound, RebootState, RebootView};
use godwit_deadline::scaled;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_protocol::Millis;
use godwit_protocol::record::reboot::MAX_TIMEOUT;
use reqwest::Method;
use tokio::time::{Instant, sleep};

use crate::cli::draining::POLL;

const PATH: &[&str] = &["v1", "reboots"];

/// The command stops waiting for returns when none has ended for this long.
const RETURN_WAIT: Duration = Duration::from_secs(60);

/// Arguments of `godwit reboot`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit reboot faro
  godwit reboot --all --if-needed
  godwit reboot --status --wait

Each site takes the mesh's turn, drains, reboots, and gives the turn back once it is healthy. Its containers then return.
The round stops at the first site that does not come back healthy. It goes on after Ctrl-C, and while this machine reboots.
On a terminal the command waits for the end. With a pipe or `--json` it returns at once.")]
pub struct RebootArgs {
    /// Site name, id or unique id prefix [default: this site]
    #[arg(group = "subject")]
    pub site: Option<String>,
    /// Reboot all sites of this site's operator, this one last
    #[arg(long, group = "subject")]
    pub all: bool,
    /// Skip a site unless it has the file /run/reboot-required or /run/reboot-needed
    #[arg(long, conflicts_with_all = ["status", "cancel"])]
    pub if_needed: bool,
    /// Time that a site has for each stage: getting the turn, draining, and coming back healthy; at most 1h [default: 20m]
    #[arg(long, value_name = "TIME", value_parser = input::span, conflicts_with_all = ["status", "cancel"])]
    pub timeout: Option<Millis>,
    /// Show the present or last round, and reboot nothing
    #[arg(long, group = "subject")]
    pub status: bool,
    /// Cancel the reboots that have not begun, and stop waiting for a site that is overdue
    #[arg(long, group = "subject")]
    pub cancel: bool,
    /// Wait until the sites are back and their containers have returned; fail if the round stops
    #[arg(long, short, conflicts_with_all = ["cancel", "no_wait"])]
    pub wait: bool,
    /// Return at once, also on a terminal
    #[arg(long)]
    pub no_wait: bool,
}

/// `godwit reboot`.
pub async fn reboot(api: &ApiClient, args: RebootArgs, out: Out) -> Result<(), CliError> {
    let RebootArgs { site, all, if_needed, timeout, status, cancel, wait, no_wait } = args;
    if cancel {
        api.act(Method::DELETE, PATH, &[]).await?;
        out.remark("cancelled; the sites accept new reboots");
    }
    let asks = !(status || cancel);
    let mut round: RebootRound = match asks {
        true => api.post(PATH, &Reboot { site, all, if_needed, timeout_ms: timeout }).await?,
        false => api.get(PATH, &[]).await?,
    };
    round.notes.iter().for_each(|note| out.remark(note));
    if asks {
        out.remark("the sites go on without this command: `godwit reboot --status` shows them from any site");
    }
    if !(wait || asks && out.is_terminal() && !no_wait) {
        return out.show(&round, text);
    }
    follow(api, &mut round.sites, timeout.unwrap_or(MAX_TIMEOUT), out).await?;
    out.show(&round, text)?;
    if round.sites.iter().any(|one| matches!(one.state, RebootState::Failed | RebootState::Cancelled)) {
        return Err(CliError::Verdict("the round has stopped before its end: see `godwit health`".to_owned()));
    }
    await_returns(&api.retrying(), &round.sites, out).await
}

fn text(round: &RebootRound) -> String {
    if round.sites.is_empty() {
        return "no reboot has been requested\n".to_owned();
    }
    round.sites.iter().map(|one| one.to_string() + "\n").collect()
}

fn is_open(reboot: &RebootView) -> bool {
    matches!(reboot.state, RebootState::Waiting | RebootState::Draining | RebootState::Rebooting)
}

/// Updates `sites` until their reboots have ended. The site that answers may be away for `patience`, because it reboots too.
async fn follow(api: &ApiClient, sites: &mut [RebootView], patience: Millis, out: Out) -> Result<(), CliError> {
    let mut answered = Instant::now();
    while sites.iter().any(is_open) {
        sleep(POLL).await;
        let round: RebootRound = match api.get(PATH, &[]).await {
            Err(error) if error.is_transient() && answered.elapsed() < Duration::from_millis(patience.0) => continue,
            answer => answer?,
        };
        answered = Instant::now();
        let mut latest: BTreeMap<_, _> = round.sites.into_iter().map(|one| (one.site, one)).collect();
        for known in sites.iter_mut().filter(|one| is_open(one)) {
            let replaced =
                || CliError::Verdict("another round has begun: `godwit log` has the end of this one".to_owned());
            let new = latest.remove(&known.site).ok_or_else(replaced)?;
            if new != *known && is_open(&new) {
                out.remark(&new.to_string());
            }
            *known = new;
        }
    }
    Ok(())
}

/// Waits while containers return to the rebooted sites, and names those that do not.
async fn await_returns(api: &ApiClient, sites: &[RebootView], out: Out) -> Result<(), CliError> {
    let is_rebooted = |name: &String| sites.iter().any(|one| one.name == *name && one.state == RebootState::Rebooted);
    let (mut away, mut changed) = (String::new(), Instant::now());
    while changed.elapsed() < scaled(RETURN_WAIT) {
        let containers: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await?;
        let returning = containers.into_iter().filter(|one| one.returns_to.as_ref().is_some_and(is_rebooted));
        let names = returning.map(|one| one.name).collect::<Vec<_>>().join(", ");
        if names.is_empty() {
            if !away.is_empty() {
                out.remark("the containers have returned");
            }
            return Ok(());
        }
        if away.is_empty() {
            out.remark(&format!("waiting for the return of {names}"));
        }
        if names != away {
            (away, changed) = (names, Instant::now());
        }
        sleep(POLL).await;
    }
    out.remark(&format!("these have not returned yet: {away}; see `godwit offers`"));
    Ok(())
}
