//! Translates the calls of the API's handles into the released requests. A new method or operation needs no entry here.

use std::ops::Range;
use std::sync::Mutex;

use axum::body::Body;
use bytes::Bytes;
use godwit_ledger::block::Height;
use godwit_protocol::operator::TenantName;
use godwit_protocol::record::abort::ReclaimApproval;
use godwit_protocol::record::amendment::{Amendment, MeshProposal};
use godwit_protocol::record::membership::Proposal;
use godwit_protocol::record::trust::Revocation;
use godwit_protocol::{ClientId, ContainerId, Hash, Message, OfferId, ProfileId, RecordId, Signed, SiteId};
use serde::Serialize;
use tokio::sync::mpsc::Receiver;

use super::requests::*;
use crate::application::{CopyTarget, StagedBackup};
use crate::caller::Caller;
use crate::download::Download;
use crate::error::{ApiProblem, Kind, UNKNOWN_COMMAND};
use crate::handles::*;
use crate::operation::{ImageAction, ImageSites, Operation, Target, unexpected};
use crate::pending::Pending;
use crate::query::{Audience, Upload};
use crate::view::*;

impl Adapter {
    fn query<T>(&self, request: impl FnOnce(Reply<T>) -> Query) -> Pending<T> {
        self.send(|reply| ApiRequest::Query(Box::new(request(reply))))
    }

    fn application<T>(&self, request: impl FnOnce(Reply<T>) -> ApplicationRequest) -> Pending<T> {
        self.send(|reply| ApiRequest::Application(Box::new(request(reply))))
    }

    fn membership<T>(&self, request: impl FnOnce(Reply<T>) -> MembershipRequest) -> Pending<T> {
        self.send(|reply| ApiRequest::Membership(Box::new(request(reply))))
    }

    fn service<T>(&self, request: impl FnOnce(Reply<T>) -> ServiceRequest) -> Pending<T> {
        self.send(|reply| ApiRequest::Service(Box::new(request(reply))))
    }

    fn trust<T>(&self, request: impl FnOnce(Reply<T>) -> TrustRequest) -> Pending<T> {
        self.send(|reply| ApiRequest::Trust(Box::new(request(reply))))
    }

    /// Another program cannot build a draft, so its answer is a refusal.
    fn draft(&self, container: ContainerId, rollback: Option<Rollback>) -> Pending<serde_json::Value> {
        let draft = |reply| ApplicationRequest::Revision(container, RevisionRequest::Draft(rollback, reply));
        self.application(draft).and_then(|_| Err(unexpected()))
    }
}

fn json<T: Serialize + Send + 'static>(answer: Pending<T>) -> Pending<serde_json::Value> {
    answer.and_then(|answer| serde_json::to_value(answer).map_err(|error| ApiProblem::failed(&error)))
}

impl ReadApi for Adapter {
    fn status(&self) -> Pending<StatusView> {
        self.send(ApiRequest::Status)
    }

    fn health(&self) -> Pending<HealthView> {
        self.send(ApiRequest::Health)
    }

    fn problems(&self, caller: Caller) -> Pending<Vec<ProblemView>> {
        self.query(|reply| Query::Problems(caller, reply))
    }

    fn sites(&self) -> Pending<Vec<SiteView>> {
        self.send(ApiRequest::Sites)
    }

    fn members(&self) -> Pending<MembersView> {
        self.send(ApiRequest::Members)
    }

    fn containers(&self) -> Pending<Vec<ContainerView>> {
        self.send(ApiRequest::Containers)
    }

    fn shows(&self, caller: Caller, container: ContainerId) -> Pending<bool> {
        self.query(|reply| Query::Shows(caller, container, reply))
    }

    fn fleets(&self) -> Pending<Vec<FleetView>> {
        Pending::ready(Ok(Vec::new()))
    }

    fn clients(&self) -> Pending<Vec<ClientView>> {
        self.send(ApiRequest::Clients)
    }

    fn vehicles(&self, caller: Caller, page: Range<usize>) -> Pending<VehiclePage> {
        self.query(|reply| Query::Vehicles(caller, page, reply))
    }

    fn vehicle(&self, caller: Caller, name: String) -> Pending<VehicleView> {
        self.query(|reply| Query::Vehicle(caller, name, reply))
    }

    fn overview(&self, audience: Audience) -> Pending<Overview> {
        self.query(|reply| Query::Overview(audience, reply))
    }

    fn watch(&self, audience: Audience) -> Pending<Receiver<OverviewEvent>> {
        self.query(|reply| Query::Watch(audience, reply))
    }

    fn site_usage(&self, site: SiteId) -> Pending<UsageSeries> {
        self.query(|reply| Query::SiteUsage(site, reply))
    }

    fn container_usage(&self, container: ContainerId) -> Pending<UsageSeries> {
        self.query(|reply| Query::ContainerUsage(container, reply))
    }

    fn availability(&self) -> Pending<Vec<AvailabilityView>> {
        self.query(Query::Availability)
    }

    fn offers(&self) -> Pending<Vec<OfferView>> {
        self.send(ApiRequest::Offers)
    }

    fn moves(&self, caller: Caller, only: Option<ContainerId>) -> Pending<Vec<Move>> {
        self.query(|reply| Query::Moves(caller, only, reply))
    }

    fn timeline(&self, offer: OfferId) -> Pending<TimelineView> {
        self.send(|reply| ApiRequest::Timeline(offer, reply))
    }

    fn handoff(&self, offer: OfferId) -> Pending<HandoffView> {
        self.query(|reply| Query::Handoff(offer, reply))
    }

    fn explain(&self, offer: OfferId) -> Pending<Explanation> {
        self.query(|reply| Query::Explain(offer, reply))
    }

    fn blocks(&self, from: Height, most: u16) -> Pending<Vec<BlockView>> {
        self.send(|reply| ApiRequest::Log { from, most, reply })
    }

    fn raw_blocks(&self, from: Height, most: u16) -> Pending<Vec<Vec<u8>>> {
        self.send(|reply| ApiRequest::Raw { from, most, reply })
    }

    fn find_records(&self, prefix: String) -> Pending<Vec<RecordId>> {
        self.send(|reply| ApiRequest::Find(prefix, reply))
    }

    fn search(&self, caller: Caller, query: RecordQuery) -> Pending<RecordPage> {
        let RecordQuery {
            id,
            container,
            site,
            kind,
            text,
            cursor,
            most,
            user: None,
            since_ms: None,
            until_ms: None,
            ..
        } = query
        else {
            return Pending::unsupported("a search by user or time");
        };
        let filter = RecordFilter { id, container, site, kind, text, cursor, most };
        self.query(|reply| Query::Search(caller, filter, reply))
    }

    fn prove(&self, record: RecordId) -> Pending<Vec<u8>> {
        self.send(|reply| ApiRequest::Prove(record, reply))
    }

    fn check_proof(&self, caller: Caller, proof: Bytes) -> Pending<ProofCheck> {
        self.query(|reply| Query::CheckProof(caller, proof, reply))
    }
}

impl ContainerApi for Adapter {
    fn operate(&self, target: Target, operation: Operation) -> Pending<serde_json::Value> {
        use Target::{Container, Site, ThisSite};
        match (target, operation) {
            (Container(id), Operation::Start) => json(self.send(|reply| ApiRequest::Start(id, reply))),
            (Container(id), Operation::Stop) => json(self.send(|reply| ApiRequest::Stop(id, reply))),
            (Container(container), Operation::Remove { force }) => {
                json(self.send(|reply| ApiRequest::Remove { container, force, reply }))
            }
            (Container(container), Operation::Migrate { prefer, .. }) => {
                json(self.send(|reply| ApiRequest::Migrate { container, prefer, reply }))
            }
            (Container(container), Operation::Bind { add, remove }) => {
                let (add, remove) = (add.into_inner(), remove.into_inner());
                json(self.send(|reply| ApiRequest::Bind { container, add, remove, reply }))
            }
            (Container(id), Operation::Check { inventory }) => {
                json(self.application(|reply| ApplicationRequest::Check(id, inventory, reply)))
            }
            (Container(id), Operation::Inspect) => {
                json(self.application(|reply| ApplicationRequest::Inspect(id, reply)))
            }
            (Container(id), Operation::Protect { on_site_loss, every }) => {
                json(self.application(|reply| ApplicationRequest::Protect(id, on_site_loss, every, reply)))
            }
            (Container(id), Operation::Constrain(wanted)) => {
                json(self.trust(|reply| TrustRequest::Constrain(id, *wanted, reply)))
            }
            (Container(id), Operation::Update(..)) => self.draft(id, None),
            (Container(id), Operation::RollBack(to, _)) => self.draft(id, Some(to)),
            (_, Operation::Restore { backup, files_only }) => match backup.take() {
                Ok(backup) => {
                    json(self.application(|reply| ApplicationRequest::Restore(Box::new(backup), files_only, reply)))
                }
                Err(problem) => Pending::ready(Err(problem)),
            },
            (ThisSite, Operation::Drain { on }) => json(self.send(|reply| ApiRequest::Drain { on, reply })),
            (Site(site), Operation::Drain { on }) => json(self.send(|reply| ApiRequest::DrainSite { site, on, reply })),
            // `godwit drain` goes on after this refusal, as with a site of an earlier release.
            (_, Operation::RemainingVolumes) => Pending::ready(Err(ApiProblem::new(Kind::Conflict, UNKNOWN_COMMAND))),
            (_, other) => Pending::unsupported(other.scope().0),
        }
    }

    fn session(
        &self,
        target: Target,
        operation: Operation,
        input: Receiver<ExecInput>,
    ) -> Pending<Receiver<ExecOutput>> {
        match (target, operation) {
            (Target::Container(container), Operation::Exec(exec)) => {
                self.send(|reply| ApiRequest::Exec { container, exec, input, reply })
            }
            (_, other) => Pending::unsupported(other.scope().0),
        }
    }

    fn deploy(&self, deploy: Deploy) -> Pending<ContainerView> {
        self.send(|reply| ApiRequest::Deploy(Box::new(deploy), reply))
    }

    fn check_deployment(&self, deploy: Deploy) -> Pending<()> {
        self.application(|reply| ApplicationRequest::Vet(Box::new(deploy), reply))
    }

    fn first_site(&self, deploy: Deploy) -> Pending<SiteId> {
        self.application(|reply| ApplicationRequest::FirstSite(Box::new(deploy), reply))
    }

    fn stats(&self, container: ContainerId) -> Pending<StatsView> {
        self.send(|reply| ApiRequest::Stats(container, reply))
    }

    fn logs(
        &self,
        container: ContainerId,
        tail: Option<u32>,
        follow: bool,
        is_timed: bool,
    ) -> Pending<Receiver<LogItem>> {
        if is_timed {
            self.application(|reply| ApplicationRequest::TimedLogs(container, tail, follow, reply))
        } else {
            self.send(|reply| ApiRequest::Logs { container, tail, follow, reply })
        }
    }

    fn copy(
        &self,
        target: CopyTarget,
        action: FileAction,
        input: Receiver<ExecInput>,
    ) -> Pending<Receiver<ExecOutput>> {
        self.application(|reply| ApplicationRequest::Copy(target, action, input, reply))
    }

    fn revisions(&self, container: ContainerId) -> Pending<Vec<RevisionView>> {
        self.application(|reply| ApplicationRequest::Revision(container, RevisionRequest::History(reply)))
    }

    fn back_up(&self, container: ContainerId, files_only: bool) -> Pending<Download> {
        self.application(|reply| ApplicationRequest::BackUp(container, files_only, reply))
            .and_then(|file| Ok(Download { file, charge: Box::new(()) }))
    }

    fn stage_backup(&self, body: Body) -> Pending<StagedBackup> {
        self.application(|reply| ApplicationRequest::StageBackup(Mutex::new(body), reply))
    }
}

impl VolumeApi for Adapter {
    fn list(&self, tenant: Option<TenantName>) -> Pending<VolumeList> {
        self.application(|reply| ApplicationRequest::Volumes(tenant, reply))
    }

    fn remove(&self, tenant: Option<TenantName>, site: SiteId, name: String) -> Pending<()> {
        self.application(|reply| ApplicationRequest::RemoveVolume(tenant, site, name, reply))
    }
}

impl ImageApi for Adapter {
    fn list(&self, caller: Caller) -> Pending<ImageList> {
        self.query(|reply| Query::Images(caller, reply))
    }

    fn resolve(&self, caller: Caller, image: String) -> Pending<String> {
        self.query(|reply| Query::ResolveImage(caller, image, reply))
    }

    fn load(&self, load: LoadImage) -> Pending<ImageView> {
        self.send(|reply| ApiRequest::LoadImage(Box::new(load), reply))
    }

    fn upload(&self, upload: Upload) -> Pending<ImageView> {
        self.query(|reply| Query::Upload(upload, reply))
    }

    fn remove(&self, caller: Caller, name: String) -> Pending<()> {
        self.query(|reply| Query::RemoveImage(caller, name, reply))
    }

    fn stored(&self, sites: ImageSites, action: ImageAction) -> Pending<StoredImageList> {
        self.application(|reply| ApplicationRequest::Images(sites, action, reply))
    }
}

impl ClientApi for Adapter {
    fn enroll(&self, enroll: Enroll) -> Pending<Enrolled> {
        self.send(|reply| ApiRequest::Enroll(enroll, reply))
    }

    fn unenroll(&self, client: ClientId) -> Pending<()> {
        self.send(|reply| ApiRequest::Unenroll(client, reply))
    }
}

impl MeshApi for Adapter {
    fn parameters(&self) -> Pending<MeshView> {
        self.send(ApiRequest::Mesh)
    }

    fn parameters_with_vehicles(&self) -> Pending<MeshView> {
        self.parameters()
    }

    fn approve(&self, proposal: Proposal) -> Pending<Signed<Proposal>> {
        self.send(|reply| ApiRequest::Approve(Box::new(proposal), reply))
    }

    fn approve_reclaim(&self, approval: ReclaimApproval) -> Pending<Signed<ReclaimApproval>> {
        self.send(|reply| ApiRequest::ApproveReclaim(approval, reply))
    }

    fn approve_amendment(&self, proposal: MeshProposal, force: bool) -> Pending<Signed<MeshProposal>> {
        self.send(|reply| ApiRequest::ApproveAmendment { proposal: Box::new(proposal), force, reply })
    }

    fn submit(&self, message: Message) -> Pending<RecordId> {
        self.send(|reply| ApiRequest::Submit(Box::new(message), reply))
    }

    fn amend(&self, amendment: Amendment, force: bool) -> Pending<RecordId> {
        self.send(|reply| ApiRequest::Amend { amendment: Box::new(amendment), force, reply })
    }

    fn revoke_mandate(&self, revocation: Signed<Revocation>) -> Pending<RecordId> {
        self.trust(|reply| TrustRequest::Revoke(revocation, reply))
    }

    fn reload_operator(&self) -> Pending<()> {
        self.trust(TrustRequest::Reload)
    }
}

impl MembershipApi for Adapter {
    fn proposals(&self) -> Pending<Vec<ProposalView>> {
        self.membership(MembershipRequest::Proposals)
    }

    fn propose(&self, propose: Propose) -> Pending<ProposalView> {
        self.membership(|reply| MembershipRequest::Propose(propose, reply))
    }

    fn decide(&self, proposal: Hash, approves: bool) -> Pending<ProposalView> {
        self.membership(|reply| MembershipRequest::Decide(proposal, approves, reply))
    }

    fn candidates(&self) -> Pending<Vec<SiteView>> {
        self.membership(MembershipRequest::Candidates)
    }

    fn promote(&self) -> Pending<Vec<ProposalView>> {
        self.membership(MembershipRequest::Promote)
    }

    fn invitations(&self) -> Pending<Vec<InvitationView>> {
        self.membership(MembershipRequest::Invitations)
    }

    fn invite(&self, terms: InvitationTerms) -> Pending<Invited> {
        let InvitationTerms { role, expires_ms, commands, uses: None | Some(1), ephemeral: None | Some(false) } = terms
        else {
            return Pending::unsupported("an invitation of several or ephemeral sites");
        };
        let invite = Invite { role, expires_ms, commands };
        self.membership(|reply| MembershipRequest::Invite(invite, reply))
    }

    fn revoke(&self, invitation: SiteId) -> Pending<()> {
        self.membership(|reply| MembershipRequest::Revoke(invitation, reply))
    }
}

impl ServiceApi for Adapter {
    fn profiles(&self) -> Pending<Vec<ProfileView>> {
        self.service(ServiceRequest::Profiles)
    }

    fn add_profile(&self, add: AddProfile, gpu_share: Option<godwit_options::DeviceShare>) -> Pending<ProfileView> {
        if gpu_share.is_some() {
            return Pending::ready(Err(ApiProblem::new(Kind::Invalid, "this site knows no `gpu_share`")));
        }
        self.service(|reply| ServiceRequest::AddProfile(add, reply))
    }

    fn remove_profile(&self, profile: ProfileId) -> Pending<()> {
        self.service(|reply| ServiceRequest::RemoveProfile(profile, reply))
    }

    fn assign(&self, assign: Assign) -> Pending<AssignmentView> {
        self.service(|reply| ServiceRequest::Assign(assign, reply))
    }
}

#[cfg(test)]
mod tests;
