//! `godwit reclaim`: returns a container to its source when the target is permanently lost, with a quorum's approval.

use clap::{Args, Subcommand};
use godwit_api::view::{Appended, ContainerView, OfferState, OfferView, SiteView, StatusView};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_protocol::record::abort::{Reclaim, ReclaimApproval};
use godwit_protocol::record::amendment::MeshChange;

use crate::cli::amendments;
use crate::cli::approvals::{PendingApproval, bad};
use crate::cli::members::members;
use crate::cli::proposals::Delivery;

/// `godwit reclaim`.
#[derive(Debug, Subcommand)]
pub enum ReclaimCommand {
    /// Propose to return a container to the source of its handoff
    #[command(after_help = "\
Examples:
  godwit reclaim propose redis > proposal.json

Use it when the target was lost after its receipt and before it reported the handoff done. If the target may return,
wait for it: the handoff then continues. Prints a proposal, on which the operator of each validator runs
`godwit reclaim approve`. For a container that `godwit recover` has left in doubt, the proposal is sent through the mesh.")]
    Propose {
        /// Container name, id or unique id prefix
        container: String,
        /// Proceed even if the target still responds
        #[arg(long)]
        force: bool,
    },
    /// Sign a proposal with this site's key; the site must be a validator
    #[command(after_help = "\
Examples:
  godwit reclaim approve proposal.json > porto.json
  godwit reclaim approve porto.json > porto-faro.json")]
    Approve(ReclaimArgs),
    /// Submit an approved proposal; run it at the container's source
    #[command(after_help = "\
Examples:
  godwit reclaim submit porto.json faro.json sines.json
  godwit reclaim submit porto-faro-sines.json

The container resumes at the source in the state in which it left. The ledger records a possible loss of state.")]
    Submit(ReclaimArgs),
}

/// `godwit reclaim approve`, `submit`.
#[derive(Args, Debug)]
pub struct ReclaimArgs {
    /// Copies of one proposal, or - for standard input
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<String>,
    /// Proceed even if the target still responds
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
    if let Some(site) = &found.in_doubt_at {
        out.remark(&format!(
            "make sure that {} does not run at {site}: nothing proves it, so a second copy is possible",
            found.name
        ));
        let container = found.group.map_or(found.container, |group| group.leader);
        let print = !Delivery::default().is_sent(api).await?;
        let delivery = Delivery { print, ..Delivery::default() };
        return amendments::amend(api, MeshChange::Reclaim { container }, force, delivery, out).await;
    }
    let offer = found.offer.ok_or_else(|| bad(container, "it has no handoff in progress".to_owned()))?;
    let proposal = ReclaimApproval { offer, epoch: found.epoch };
    let (what, source) = review(api, &proposal, force, out).await?;
    let status: StatusView = api.get(&["v1", "status"], &[]).await?;
    out.remark(&format!(
        "proposed: {what}\nhave {} validators approve it: `godwit reclaim approve FILE`, then `submit` their output at {source}",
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

/// Describes a reclaim and returns the source's name. Without `force`, fails while the target responds.
async fn review(
    api: &ApiClient,
    proposal: &ReclaimApproval,
    force: bool,
    out: Out,
) -> Result<(String, String), CliError> {
    let offer: OfferView = api.get(&["v1", "offers", &proposal.offer.to_string()], &[]).await?;
    let (OfferState::Ready | OfferState::Received, Some(winner), Some(name)) =
        (offer.state, offer.winner, &offer.winner_name)
    else {
        return Err(bad(&offer.container_name, "its handoff has reached no target, or has ended".to_owned()));
    };
    let what = format!(
        "take {} back from {name} to {}, as it was when it left; whatever it did at {name} is lost",
        offer.container_name, offer.source_name
    );
    let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
    // A connection to a site that was cut off stays open for minutes; its capacity gossip expires sooner.
    if sites.iter().any(|site| site.site == winner && (site.local || site.capacity.is_some())) {
        if !force {
            let remedy = "find out why it does not finish the handoff, or pass --force".to_owned();
            return Err(CliError::Input { what, reason: format!("{name} still responds"), remedy });
        }
        out.remark(&format!("warning, overridden by --force: {name} still responds"));
    }
    out.remark(&format!("make sure that {name} is off: until it learns of the reclaim, a second copy may run there"));
    Ok((what, offer.source_name))
}
