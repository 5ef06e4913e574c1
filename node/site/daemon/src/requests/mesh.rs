//! Implements the API's handles for changes of the mesh and for its clients.

use godwit_api::download::Download;
use godwit_api::handles::{ClientApi, MeshApi};
use godwit_api::pending::Pending;
use godwit_api::view::{
    ClientTokenView, Enroll, Enrolled, HostingChange, HostingView, MeshView, NewClientToken, OidcSettings, Reboot,
    RebootRound,
};
use godwit_protocol::record::abort::ReclaimApproval;
use godwit_protocol::record::amendment::{Amendment, MeshProposal};
use godwit_protocol::record::membership::Proposal;
use godwit_protocol::record::trust::Revocation;
use godwit_protocol::{ClientId, Message, RecordId, Signed, SiteId};
use std::sync::Arc;

use super::Requests;

#[deny(clippy::missing_trait_methods)]
impl MeshApi for Requests {
    fn parameters(&self) -> Pending<MeshView> {
        self.backlog.admit(self.validator.clone().mesh())
    }

    fn parameters_with_vehicles(&self) -> Pending<MeshView> {
        let validator = self.validator.clone();
        self.run(move |commands, _| async move {
            let mesh = validator.mesh().await?;
            Ok(MeshView { outdated_vehicles: commands.outdated_vehicles(&mesh).await, ..mesh })
        })
    }

    fn approve(&self, proposal: Proposal) -> Pending<Signed<Proposal>> {
        self.backlog.admit(self.validator.clone().approve(proposal))
    }

    fn approve_reclaim(&self, approval: ReclaimApproval) -> Pending<Signed<ReclaimApproval>> {
        self.backlog.admit(self.validator.clone().approve_reclaim(approval))
    }

    fn approve_amendment(&self, proposal: MeshProposal, force: bool) -> Pending<Signed<MeshProposal>> {
        self.backlog.admit(self.validator.clone().approve_amendment(proposal, force))
    }

    fn submit(&self, message: Message) -> Pending<RecordId> {
        self.backlog.admit(self.validator.clone().submit(message))
    }

    fn amend(&self, amendment: Amendment, force: bool) -> Pending<RecordId> {
        self.backlog.admit(self.validator.clone().amend(amendment, force))
    }

    fn revoke_mandate(&self, revocation: Signed<Revocation>) -> Pending<RecordId> {
        self.run(|commands, _| commands.revoke(revocation))
    }

    fn choose_provider(&self, settings: Option<OidcSettings>) -> Pending<()> {
        self.change(|commands, _| commands.choose_provider(settings))
    }

    fn hosting(&self) -> Pending<HostingView> {
        self.run(|commands, _| commands.hosting())
    }

    fn change_hosting(&self, change: HostingChange) -> Pending<HostingView> {
        self.change(|commands, _| commands.change_hosting(change))
    }

    fn export_actions(&self) -> Pending<Download> {
        self.run(|commands, _| commands.export_actions())
    }

    fn reboot(&self, named: Option<SiteId>, wanted: Reboot) -> Pending<RebootRound> {
        self.change(|commands, _| Arc::clone(&commands.reboots).ask_reboot(named, wanted))
    }

    fn cancel_reboots(&self) -> Pending<()> {
        self.run(|commands, _| Arc::clone(&commands.reboots).cancel_reboots())
    }

    fn reload_operator(&self) -> Pending<()> {
        self.run(|commands, _| commands.reload_operator())
    }
}

#[deny(clippy::missing_trait_methods)]
impl ClientApi for Requests {
    fn enroll(&self, enroll: Enroll) -> Pending<Enrolled> {
        self.run(|commands, _| commands.enroll(enroll))
    }

    fn client_tokens(&self) -> Pending<Vec<ClientTokenView>> {
        self.run(|commands, _| commands.client_tokens())
    }

    fn create_client_token(&self, wanted: NewClientToken) -> Pending<ClientTokenView> {
        self.change(|commands, _| commands.create_client_token(wanted))
    }

    fn revoke_client_token(&self, id: String) -> Pending<()> {
        self.run(|commands, _| commands.revoke_client_token(id))
    }

    fn unenroll(&self, client: ClientId) -> Pending<()> {
        self.run(|commands, _| commands.unenroll(client))
    }
}
