//! Answers the API's requests about proposals and invitations. A change goes on if its caller disconnects.

use std::sync::Arc;

use godwit_api::handles::MembershipApi;
use godwit_api::pending::Pending;
use godwit_api::view::{InvitationView, Invite, Invited, ProposalView, Propose, Recover, RecoveryView, SiteView};
use godwit_protocol::{Hash, SiteId};

use super::Governance;

pub struct MembershipHandle(pub Arc<Governance>);

#[deny(clippy::missing_trait_methods)]
impl MembershipApi for MembershipHandle {
    fn proposals(&self) -> Pending<Vec<ProposalView>> {
        Pending::ready(Ok(Governance::proposals(&self.0)))
    }

    fn propose(&self, propose: Propose) -> Pending<ProposalView> {
        let this = Arc::clone(&self.0);
        Pending::detach(async move { Governance::propose(&this, propose.action, propose.force, None).await })
    }

    fn decide(&self, proposal: Hash, approves: bool) -> Pending<ProposalView> {
        let this = Arc::clone(&self.0);
        Pending::detach(async move { Governance::decide(&this, &proposal, approves).await })
    }

    fn candidates(&self) -> Pending<Vec<SiteView>> {
        let this = Arc::clone(&self.0);
        Pending::spawn(async move { this.validator_candidates().await })
    }

    fn promote(&self) -> Pending<Vec<ProposalView>> {
        let this = Arc::clone(&self.0);
        Pending::detach(async move { Governance::promote(&this).await })
    }

    fn recover(&self, recover: Recover) -> Pending<RecoveryView> {
        let this = Arc::clone(&self.0);
        Pending::detach(async move { Governance::recover(&this, recover).await })
    }

    fn accept_recovery(&self, hash: Hash) -> Pending<()> {
        let this = Arc::clone(&self.0);
        Pending::detach(async move { Governance::accept_recovery(&this, hash).await })
    }

    fn cancel_recovery(&self) -> Pending<()> {
        let this = Arc::clone(&self.0);
        Pending::detach(async move { Governance::cancel_recovery(&this).await })
    }

    fn invitations(&self) -> Pending<Vec<InvitationView>> {
        Pending::ready(Ok(Governance::invitations(&self.0)))
    }

    fn invite(&self, terms: Invite) -> Pending<Invited> {
        let this = Arc::clone(&self.0);
        Pending::detach(async move { Governance::invite(&this, &terms) })
    }

    fn revoke(&self, invitation: SiteId) -> Pending<()> {
        let this = Arc::clone(&self.0);
        Pending::detach(async move { Governance::revoke(&this, &invitation) })
    }
}
