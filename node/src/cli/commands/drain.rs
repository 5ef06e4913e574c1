//! `godwit drain`: empties a site, and reports the containers that remain.

use std::time::Duration;

use clap::Args;
use godwit_api::view::{Draining, SiteView};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_protocol::{Millis, SiteId};
use tokio::time::{Instant, sleep};

use crate::cli::drained_volumes;
use crate::cli::draining::{DrainProgress, POLL, Remaining, copies_at, one_way_notes, request, site_id};
use crate::cli::offers::stayed;

/// Arguments of `godwit drain`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit drain
  godwit drain faro --wait --timeout 30m
  godwit drain --off

On a terminal the command waits until each container has moved or its offer has failed. With a pipe or `--json` it
returns at once. Only with `--wait` does the exit code say whether the site is empty. The drain lasts until `--off`,
also after Ctrl-C. A container that is still here loses its memory if the machine reboots.")]
pub struct DrainArgs {
    /// Site name, id or unique id prefix [default: this site]
    pub site: Option<String>,
    /// Stop draining and accept containers again
    #[arg(long)]
    pub off: bool,
    /// Wait until the containers have left, and none needs the site's checkpoints; fail after the timeout
    #[arg(long, short, conflicts_with_all = ["off", "no_wait"])]
    pub wait: bool,
    /// Return at once, also on a terminal
    #[arg(long)]
    pub no_wait: bool,
    /// How long to wait
    #[arg(long, default_value = "10m", value_name = "TIME", value_parser = input::span)]
    pub timeout: Millis,
}

/// `godwit drain`.
pub async fn drain(api: &ApiClient, args: &DrainArgs, out: Out) -> Result<(), CliError> {
    let (site, begun) = (args.site.as_deref(), Instant::now());
    let mut draining = request(api, site, !args.off).await?;
    if args.off {
        return out.show(&draining, |_| "the site accepts containers again\n".to_owned());
    }
    let leaving = draining.containers.clone();
    let waits = args.wait || out.is_terminal() && !args.no_wait;
    let api = &if waits { api.retrying() } else { api.clone() };
    let remaining =
        if waits { follow(api, args, &mut draining, out).await? } else { Remaining::of(api, &draining).await? };
    let copies = copies_at(api, site).await;
    let copies = if args.wait { copies? } else { copies.unwrap_or_default() };
    if !copies.is_empty() {
        out.remark(&format!("keep the site on: it still has the only checkpoint of {}", copies.join(", ")));
    }
    out.show(&draining, |_| remaining.text())?;
    stayed(&remaining.offers).iter().chain(&one_way_notes(api, &leaving).await).for_each(|note| out.remark(note));
    let wait = Duration::from_millis(if waits { args.timeout.0 } else { 0 }).saturating_sub(begun.elapsed());
    let kept = drained_volumes::remaining(api, site, (wait, args.wait), out).await;
    let kept = if args.wait { kept? } else { kept.unwrap_or_default() };
    if let Some(kept) = &kept {
        out.remark(&format!("these volumes have no container, and are still at the site: {kept}"));
    }
    if args.wait && !(remaining.is_done() && copies.is_empty() && kept.is_none()) {
        return Err(CliError::Verdict("the site is not empty yet; it keeps draining".to_owned()));
    }
    Ok(())
}

/// Waits for the end of a drain or the timeout, and updates `draining`. Without `--wait`, failed offers also end the wait.
async fn follow(api: &ApiClient, args: &DrainArgs, draining: &mut Draining, out: Out) -> Result<Remaining, CliError> {
    let (site, begun) = (args.site.as_deref(), Instant::now());
    let (id, mut progress) = (site_id(api, site).await?, DrainProgress::new(out));
    let mut remaining = Remaining::of(api, draining).await?;
    let earlier: Vec<_> = remaining.failed().map(|offer| offer.offer).collect();
    let mut was_announced = false;
    while begun.elapsed() < Duration::from_millis(args.timeout.0) {
        if remaining.is_stuck() || !args.wait && remaining.is_settled(&earlier) {
            break;
        }
        // Checkpoints are read before containers, because a takeover turns the one into the other.
        let copies = if remaining.is_done() { Some(copies_at(api, site).await?) } else { None };
        match copies.as_deref() {
            Some([]) => {}
            Some(names) => progress.copies(names),
            None => progress.containers(api, &remaining).await,
        }
        let seems_empty = copies.is_some_and(|names| names.is_empty());
        if !seems_empty {
            sleep(POLL).await;
            remaining = Remaining::read(api, |container| Some(container.owner) == id).await?;
            draining.containers = remaining.containers.iter().map(|one| one.container).collect();
        }
        // The request below would undo another operator's `--off`.
        match announced_drain(api, id).await? {
            Some(false) if was_announced => return Err(CliError::Verdict("the drain was ended by `--off`".to_owned())),
            announced => was_announced |= announced == Some(true),
        }
        // Only the answer to a request lists the containers that arrive or are in post-copy.
        if remaining.is_done() || remaining.is_stuck() {
            *draining = request(api, site, true).await?;
            remaining = Remaining::of(api, draining).await?;
        }
        if seems_empty && remaining.is_done() {
            break;
        }
    }
    Ok(remaining)
}

/// Whether a site announces that it is draining; none without a recent announcement.
async fn announced_drain(api: &ApiClient, site: Option<SiteId>) -> Result<Option<bool>, CliError> {
    let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
    Ok(sites.into_iter().find(|one| Some(one.site) == site).and_then(|one| Some(one.announced?.draining)))
}
