//! `godwit reboot`: asks for reboots in turn, and follows the round in the ledger.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use godwit_api::view::{
    ContainerView, DrainOutcome, OfferView, Reboot, RebootRound, RebootState, RebootView, SiteView,
};
use godwit_os::deadline::scaled;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_protocol::Millis;
use godwit_protocol::container::Kind;
use godwit_protocol::record::membership::Role;
use godwit_protocol::record::reboot::MAX_TIMEOUT;
use reqwest::Method;
use tokio::time::{Instant, sleep};

use crate::cli::drain_report;
use crate::cli::draining::POLL;
use crate::cli::losses::{EarlierLosses, lossy_moves};

const PATH: &[&str] = &["v1", "reboots"];

/// The command stops waiting for returns when none has been under way for this long.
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
The command waits for the end. Exit code 1 if a site was not rebooted, or a container has lost its memory or has not
returned. The reboot of this machine also ends the command; `--status --wait` takes it up again.")]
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
    /// Wait until the sites are back and their containers have returned, which is the default except with `--status`
    #[arg(long, short, conflicts_with_all = ["cancel", "no_wait"])]
    pub wait: bool,
    /// Return once the reboots are requested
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
    if !(wait || asks && !no_wait) {
        return out.show(&round, text);
    }
    let earlier = EarlierLosses::read(api).await;
    follow(api, &mut round.sites, timeout.unwrap_or(MAX_TIMEOUT), out).await?;
    out.show(&round, text)?;
    if round.sites.iter().any(|one| matches!(one.state, RebootState::Failed | RebootState::Cancelled)) {
        return Err(CliError::Verdict("the round has stopped before its end: see `godwit health`".to_owned()));
    }
    let api = &api.retrying();
    let mut failures = Vec::from_iter(await_returns(api, &round.sites, out).await?);
    failures.extend(restarted(api, &round.sites).await?);
    if all {
        failures.extend(left_out(api, &round.sites).await?);
    }
    if failures.is_empty() {
        earlier.check(api, None).await
    } else {
        Err(CliError::Verdict(failures.join("; ").replace(char::is_control, " ")))
    }
}

/// Names the containers that have lost their memory, because their site has stopped them for its reboot, or in its drain.
async fn restarted(api: &ApiClient, sites: &[RebootView]) -> Result<Option<String>, CliError> {
    let (mut names, mut running) = (Vec::new(), api.get::<Vec<ContainerView>>(&["v1", "containers"], &[]).await?);
    // The report also lists containers that were stopped before, and those that restart in any drain.
    running.retain(|one| {
        one.exit_code.is_none() && one.schedule.is_none() && !one.every_site && one.kind == Kind::Stateful
    });
    let lossy = lossy_moves(api).await?;
    for site in sites.iter().filter(|one| one.losses.is_some()) {
        let mut outcomes = drain_report::read(api, Some(&site.site.to_string())).await?.outcomes;
        outcomes.retain(|one| match one.outcome {
            DrainOutcome::Stopped | DrainOutcome::Stays => running.iter().any(|its| its.container == one.container),
            DrainOutcome::Restarted => {
                lossy.iter().any(|its| (its.container, its.source) == (one.container, site.site))
            }
            _ => false,
        });
        names.extend(outcomes.iter().map(|one| format!("{} at {}", one.name, site.name)));
    }
    Ok((!names.is_empty()).then(|| format!("these were restarted, and have lost their memory: {}", names.join(", "))))
}

/// Names the operator's sites that a round of all sites has not included. An observer takes no turn.
async fn left_out(api: &ApiClient, round: &[RebootView]) -> Result<Option<String>, CliError> {
    let mut sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
    sites.retain(|site| !site.foreign && site.role != Role::Observer && round.iter().all(|one| one.site != site.site));
    let names = sites.into_iter().map(|site| site.name).collect::<Vec<_>>().join(", ");
    Ok((!names.is_empty()).then(|| format!("these sites were left out: {names}; `godwit reboot SITE` says why")))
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
async fn await_returns(api: &ApiClient, sites: &[RebootView], out: Out) -> Result<Option<String>, CliError> {
    let is_rebooted = |name: &String| sites.iter().any(|one| one.name == *name && one.state == RebootState::Rebooted);
    let (mut away, mut changed) = (String::new(), Instant::now());
    while changed.elapsed() < scaled(RETURN_WAIT) {
        let mut returning: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await?;
        returning.retain(|one| one.returns_to.as_ref().is_some_and(is_rebooted));
        let names = returning.iter().map(|one| one.name.as_str()).collect::<Vec<_>>().join(", ");
        if names.is_empty() {
            if !away.is_empty() {
                out.remark("the containers have returned");
            }
            return Ok(None);
        }
        if away.is_empty() {
            out.remark(&format!("waiting for the return of {names}"));
        }
        // Nothing returns while a site has the turn, and a large container needs longer than the wait.
        let is_under_way = is_transferring(api, &returning).await?
            || api.get::<RebootRound>(PATH, &[]).await?.sites.iter().any(is_open);
        if names != away || is_under_way {
            (away, changed) = (names, Instant::now());
        }
        sleep(POLL).await;
    }
    Ok(Some(format!("these have not returned yet: {away}; see `godwit offers`")))
}

/// Whether a site has won an offer of one of these containers.
async fn is_transferring(api: &ApiClient, containers: &[ContainerView]) -> Result<bool, CliError> {
    let offers: Vec<OfferView> = api.get(&["v1", "offers"], &[]).await?;
    Ok(offers.iter().any(|offer| offer.winner.is_some() && containers.iter().any(|one| one.offer == Some(offer.offer))))
}
