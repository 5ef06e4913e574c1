//! The routes for proposals and for invitations of sites.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use godwit_options::clock::now;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, Created};
use crate::body::{Body, PathParam};
use crate::error::ApiProblem;
use crate::guard::Visit;
use crate::resolve::{Candidate, one};
use crate::users::Users;
use crate::view::{InvitationView, Invite, Invited, ProposalView, Propose, SiteView};

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(proposals, propose))
        .routes(routes!(approve_proposal))
        .routes(routes!(reject_proposal))
        .routes(routes!(promote))
        .routes(routes!(validator_candidates))
        .routes(routes!(invitations, invite))
        .routes(routes!(revoke_invitation))
}

impl Api {
    async fn decide(&self, visit: &Visit, name: &str, approves: bool) -> Answer<ProposalView> {
        let all = self.site.membership.proposals().await?;
        let all: Vec<_> = all.iter().map(|view| Candidate { id: view.proposal, name: String::new() }).collect();
        let id = one("proposal", name, &all)?;
        let decided = self.site.membership.decide(id, approves).await?;
        visit.describe(&decided.what);
        Ok(Json(decided))
    }
}

/// List the proposals that this site has made or was asked to approve, newest first.
#[utoipa::path(get, path = "/v1/proposals", responses((status = OK, body = Vec<ProposalView>), (status = "default", body = ApiProblem)))]
async fn proposals(State(api): State<Api>) -> Answer<Vec<ProposalView>> {
    api.site.membership.proposals().await.map(Json)
}

/// Approve a change as this site, and send it to the validators. This site appends it once enough have approved.
#[utoipa::path(post, path = "/v1/proposals", request_body = Propose,
    responses((status = ACCEPTED, body = ProposalView), (status = "default", body = ApiProblem)))]
async fn propose(State(api): State<Api>, visit: Visit, Body(propose): Body<Propose>) -> Created<ProposalView> {
    let proposal = api.site.membership.propose(propose).await?;
    visit.describe(&proposal.what);
    Ok((StatusCode::ACCEPTED, Json(proposal)))
}

/// Approve a proposal as this site. A site with an operator key approves for all of that operator's sites.
#[utoipa::path(post, path = "/v1/proposals/{proposal}/approve", params(("proposal" = String, Path, description = "Proposal id or unique id prefix.")),
    responses((status = OK, body = ProposalView), (status = "default", body = ApiProblem)))]
async fn approve_proposal(State(api): State<Api>, visit: Visit, PathParam(name): PathParam) -> Answer<ProposalView> {
    api.decide(&visit, &name, true).await
}

/// Reject a proposal as this site, or withdraw one that this site has made.
#[utoipa::path(post, path = "/v1/proposals/{proposal}/reject", params(("proposal" = String, Path, description = "Proposal id or unique id prefix.")),
    responses((status = OK, body = ProposalView), (status = "default", body = ApiProblem)))]
async fn reject_proposal(State(api): State<Api>, visit: Visit, PathParam(name): PathParam) -> Answer<ProposalView> {
    api.decide(&visit, &name, false).await
}

/// List the sites that `POST /v1/validators/promote` would propose, those of this site's operator first.
#[utoipa::path(get, path = "/v1/validators/candidates",
    responses((status = OK, body = Vec<SiteView>), (status = "default", body = ApiProblem)))]
async fn validator_candidates(State(api): State<Api>) -> Answer<Vec<SiteView>> {
    api.site.membership.candidates().await.map(Json)
}

/// Propose the promotions that give the mesh four validators.
#[utoipa::path(post, path = "/v1/validators/promote",
    responses((status = ACCEPTED, body = Vec<ProposalView>), (status = "default", body = ApiProblem)))]
async fn promote(State(api): State<Api>) -> Created<Vec<ProposalView>> {
    Ok((StatusCode::ACCEPTED, Json(api.site.membership.promote().await?)))
}

/// List the invitations that this site has issued, newest first.
#[utoipa::path(get, path = "/v1/invitations", responses((status = OK, body = Vec<InvitationView>), (status = "default", body = ApiProblem)))]
async fn invitations(State(api): State<Api>) -> Answer<Vec<InvitationView>> {
    api.site.membership.invitations().await.map(Json)
}

/// Invite one site or several. The invitation expires at the latest with the caller's token.
#[utoipa::path(post, path = "/v1/invitations", request_body = Invite,
    responses((status = CREATED, body = Invited), (status = "default", body = ApiProblem)))]
async fn invite(
    State(api): State<Api>,
    users: Result<Users, ApiProblem>,
    visit: Visit,
    Body(mut invite): Body<Invite>,
) -> Created<Invited> {
    if let Some((_, Some(expires))) = visit.credential
        && visit.token_key().is_some()
    {
        invite.expires_ms = Some(invite.expires_ms.unwrap_or(Invite::LIFETIME).min(expires.since(now())));
    }
    let invited = api.site.membership.invite(invite).await?;
    visit.describe(&invited.invitation.short());
    if let Some(parent) = visit.token_key() {
        users?.bind_site_invitation(invited.invitation, invited.expires, parent).await?;
    }
    Ok((StatusCode::CREATED, Json(invited)))
}

/// Revoke an open invitation. The sites that have joined with it stay.
#[utoipa::path(delete, path = "/v1/invitations/{invitation}", params(("invitation" = String, Path, description = "Invitation id or unique id prefix.")),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn revoke_invitation(State(api): State<Api>, PathParam(name): PathParam) -> Result<StatusCode, ApiProblem> {
    let all = api.site.membership.invitations().await?;
    let all: Vec<_> = all.iter().map(|view| Candidate { id: view.invitation, name: String::new() }).collect();
    let id = one("invitation", &name, &all)?;
    api.site.membership.revoke(id).await.map(|()| StatusCode::NO_CONTENT)
}
