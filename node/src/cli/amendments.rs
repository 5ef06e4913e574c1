//! Proposes an amendment of the mesh, and adds this site's approval to a printed one.

use godwit_api::view::{Appended, MeshView, ProposedChange};
use godwit_daemon_core::history::describe::mesh_change;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::output::Out;
use godwit_protocol::Signed;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::record::amendment::{Amendment, MeshChange, MeshProposal};

use super::approvals::{PendingApproval, bad};
use super::proposals::{self, Delivery};

/// Proposes an amendment other than an upgrade.
pub async fn amend(
    api: &ApiClient,
    change: MeshChange,
    force: bool,
    delivery: Delivery,
    out: Out,
) -> Result<(), CliError> {
    let mesh = view(api).await?;
    if mesh.rules < change.since_rules() {
        godwit_api::gate::check(mesh.rules).map_err(ApiError::Refused)?;
    }
    if delivery.is_sent(api).await? {
        return proposals::send(api, ProposedChange::Mesh(change), force, delivery, out).await;
    }
    advance(api, &mesh, propose(&mesh, change), force, Some(delivery), out).await
}

pub async fn view(api: &ApiClient) -> Result<MeshView, CliError> {
    Ok(api.get(&["v1", "mesh"], &[]).await?)
}

pub fn propose(mesh: &MeshView, change: MeshChange) -> PendingApproval<MeshProposal> {
    let what = mesh_change(&change);
    let proposal = MeshProposal { epoch: mesh.epoch, change, attributes: Attributes::default() };
    PendingApproval { what, mesh: mesh.mesh, proposal, approvals: Vec::new() }
}

/// Adds this site's approval. Appends the record if that completes the approvals, and prints the proposal otherwise.
/// Only the command that makes the proposal has a `delivery`.
pub async fn advance(
    api: &ApiClient,
    mesh: &MeshView,
    mut pending: PendingApproval<MeshProposal>,
    force: bool,
    delivery: Option<Delivery>,
    out: Out,
) -> Result<(), CliError> {
    if pending.mesh != mesh.mesh {
        return Err(bad(
            "FILE",
            format!("it is for mesh {}, and this site is in {}", pending.mesh.short(), mesh.mesh.short()),
        ));
    }
    pending.what = mesh_change(&pending.proposal.change);
    let (what, needed, force) = (pending.what.clone(), mesh.approvals_needed, [("force", force.to_string())]);
    if mesh.validator {
        let approval: Signed<MeshProposal> =
            api.post_with(&["v1", "mesh", "approvals"], &force, &pending.proposal).await?;
        pending.approvals.retain(|known| known.author != approval.author);
        pending.approvals.push(approval);
    }
    let has = pending.approvals.len();
    if has < needed as usize || !mesh.validator {
        let next = match pending.proposal.change {
            MeshChange::Upgrade { .. } => "godwit upgrade FILE",
            MeshChange::Parameters(_)
            | MeshChange::Abandon { .. }
            | MeshChange::Seats(_)
            | MeshChange::SetTimeBack
            | MeshChange::Reclaim { .. } => "godwit mesh approve FILE",
        };
        out.remark(&format!(
            "proposed: {what}\nit has {has} of {needed} approvals: pass it to `{next}` at another validator"
        ));
        out.json_line(&pending)?;
        return delivery.map_or(Ok(()), Delivery::judge_printed);
    }
    let (proposal, approvals) = pending.enough(needed)?;
    let appended: Appended = api.post_with(&["v1", "mesh"], &force, &Amendment { proposal, approvals }).await?;
    out.show(&appended, |appended| format!("appended as {}: {what}\n", appended.record))
}
