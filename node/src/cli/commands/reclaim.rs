//! `reclaim`: a container comes back from a site that took it over and is gone for good, if enough validators consent.

use clap::{Args, Subcommand};
use godwit_protocol::record::abort::{Reclaim, ReclaimApproval};

use super::member::members;
use crate::api::view::{Appended, ContainerView, OfferState, OfferView, SiteView, StatusView};
use crate::cli::approvals::{PendingApproval, bad};
use crate::cli::client::ApiClient;
use crate::cli::error::CliError;
use crate::cli::output::Out;

/// `godwit reclaim`.
#[derive(Debug, Subcommand)]
#[allow(missing_docs)] // fields are documented as the help that they become
pub enum ReclaimCommand {
    /// Propose that a container come back to the site that it left
    #[command(after_help = "\
Examples:
  godwit reclaim propose redis > proposal.json

For a container whose new site was lost before it said that all of it had arrived. If that site may come back, wait for it:
it goes on where it stood. Prints a proposal for the operators of the validators: each runs `godwit reclaim approve` on it.")]
    Propose {
        /// Name, id or a unique beginning of it
        container: String,
        /// Even if the site that has it answers
        #[arg(long)]
        force: bool,
    },
    /// Sign a proposal as this site, which must be a validator
    #[command(after_help = "\
Examples:
  godwit reclaim approve proposal.json > porto.json
  godwit reclaim approve porto.json > porto-faro.json")]
    Approve(ReclaimArgs),
    /// Have it done, at the site that the container left
    #[command(after_help = "\
Examples:
  godwit reclaim submit porto.json faro.json sines.json
  godwit reclaim submit porto-faro-sines.json

The container runs there again, as it was when it left. The ledger keeps that something may have been lost.")]
    Submit(ReclaimArgs),
}

/// `godwit reclaim approve`, `submit`.
#[derive(Args, Debug)]
#[allow(missing_docs)]
pub struct ReclaimArgs {
    /// Files with one and the same proposal, or - for standard input
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<String>,
    /// Even if the site that has it answers
    #[arg(long)]
    pub force: bool,
}

/// Runs a subcommand of `godwit reclaim`.
pub async fn run(api: &ApiClient, command: ReclaimCommand, out: Out) -> Result<(), CliError> {
    match command {
        ReclaimCommand::Propose { container, force } => propose(api, &container, force, out).await,
        ReclaimCommand::Approve(args) => approve(api, &args.files, args.force, out).await,
        ReclaimCommand::Submit(args) => submit(api, &args.files, args.force, out).await,
    }
}

/// `godwit reclaim propose`.
async fn propose(api: &ApiClient, container: &str, force: bool, out: Out) -> Result<(), CliError> {
    let found: ContainerView = api.get(&["v1", "containers", container], &[]).await?;
    let offer = found.offer.ok_or_else(|| bad(container, "it is not on its way anywhere".to_owned()))?;
    let proposal = ReclaimApproval { offer, epoch: found.epoch };
    let (what, source) = review(api, &proposal, force, out).await?;
    let status: StatusView = api.get(&["v1", "status"], &[]).await?;
    out.remark(&format!(
        "proposed: {what}\nhave {} validators approve it: `godwit reclaim approve FILE`, then `submit` at {source} what they print",
        members(api).await?.approvals_needed
    ));
    out.json_line(&PendingApproval { what, mesh: status.mesh, proposal, approvals: Vec::new() })
}

/// `godwit reclaim approve`.
async fn approve(api: &ApiClient, sources: &[String], force: bool, out: Out) -> Result<(), CliError> {
    let pending = PendingApproval::<ReclaimApproval>::read(sources)?;
    let (what, _) = review(api, &pending.proposal, force, out).await?;
    let approval = api.post(&["v1", "reclaims", "approvals"], &pending.proposal).await?;
    pending.approved(what, approval, members(api).await?.approvals_needed, out)
}

/// `godwit reclaim submit`, at the site that the container comes back to.
async fn submit(api: &ApiClient, sources: &[String], force: bool, out: Out) -> Result<(), CliError> {
    let pending = PendingApproval::<ReclaimApproval>::read(sources)?;
    let (proposal, approvals) = pending.enough(members(api).await?.approvals_needed)?;
    let (what, _) = review(api, &proposal, force, out).await?;
    let appended: Appended = api.post(&["v1", "reclaims"], &Reclaim { offer: proposal.offer, approvals }).await?;
    out.show(&appended, |appended| format!("appended as {}: {what}\n", appended.record))
}

/// What it does, in words, and the site that the container comes back to; refused while the other one answers.
async fn review(
    api: &ApiClient,
    proposal: &ReclaimApproval,
    force: bool,
    out: Out,
) -> Result<(String, String), CliError> {
    let offer: OfferView = api.get(&["v1", "offers", &proposal.offer.to_string()], &[]).await?;
    let (OfferState::Received, Some(winner), Some(name)) = (offer.state, offer.winner, &offer.winner_name) else {
        return Err(bad(
            &offer.container_name,
            "no other site has taken it over without saying that it runs".to_owned(),
        ));
    };
    let what = format!(
        "take {} back from {name} to {}, as it was when it left; whatever it did at {name} is lost",
        offer.container_name, offer.source_name
    );
    let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
    // A connection to a site that was cut off stays open for minutes; what it says of itself is soon forgotten.
    if sites.iter().any(|site| site.site == winner && (site.local || site.capacity.is_some())) {
        if !force {
            let remedy = "see what keeps it from finishing, or say --force if you know better".to_owned();
            return Err(CliError::Input { what, reason: format!("{name} answers: it is not gone"), remedy });
        }
        out.remark(&format!("warning, overruled by --force: {name} answers"));
    }
    out.remark(&format!("make sure that {name} is off: until it hears of this, a copy may go on there"));
    Ok((what, offer.source_name))
}
