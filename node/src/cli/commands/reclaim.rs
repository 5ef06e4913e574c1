//! `reclaim`: a container comes back from a site that took it over and is gone for good, if enough validators consent.

use godwit_protocol::record::abort::{Reclaim, ReclaimApproval};

use super::member::members;
use crate::api::view::{Appended, ContainerView, OfferState, OfferView, SiteView, StatusView};
use crate::cli::approvals::{Petition, bad};
use crate::cli::client::ApiClient;
use crate::cli::error::CliError;
use crate::cli::output::Out;

/// `godwit reclaim propose`.
pub async fn propose(api: &ApiClient, container: &str, force: bool, out: Out) -> Result<(), CliError> {
    let found: ContainerView = api.get(&["v1", "containers", container], &[]).await?;
    let offer = found.offer.ok_or_else(|| bad(container, "it is not on its way anywhere".to_owned()))?;
    let proposal = ReclaimApproval { offer, epoch: found.epoch };
    let (what, source) = outlook(api, &proposal, force, out).await?;
    let status: StatusView = api.get(&["v1", "status"], &[]).await?;
    out.remark(&format!(
        "proposed: {what}\nhave {} validators approve it: `godwit reclaim approve FILE`, then `submit` at {source} what they print",
        members(api).await?.approvals_needed
    ));
    out.json_line(&Petition { what, mesh: status.mesh, proposal, approvals: Vec::new() })
}

/// `godwit reclaim approve`.
pub async fn approve(api: &ApiClient, sources: &[String], force: bool, out: Out) -> Result<(), CliError> {
    let petition = Petition::<ReclaimApproval>::read(sources)?;
    let (what, _) = outlook(api, &petition.proposal, force, out).await?;
    let approval = api.post(&["v1", "reclaims", "approvals"], &petition.proposal).await?;
    petition.approved(what, approval, members(api).await?.approvals_needed, out)
}

/// `godwit reclaim submit`, at the site that the container comes back to.
pub async fn submit(api: &ApiClient, sources: &[String], force: bool, out: Out) -> Result<(), CliError> {
    let petition = Petition::<ReclaimApproval>::read(sources)?;
    let (proposal, approvals) = petition.enough(members(api).await?.approvals_needed)?;
    let (what, _) = outlook(api, &proposal, force, out).await?;
    let appended: Appended = api.post(&["v1", "reclaims"], &Reclaim { offer: proposal.offer, approvals }).await?;
    out.show(&appended, |appended| format!("appended as {}: {what}\n", appended.record))
}

/// What it does, in words, and the site that the container comes back to; refused while the other one answers.
async fn outlook(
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
