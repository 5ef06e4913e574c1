//! The typed handles through which routes reach the site, one for each feature.
//!
//! A method begins its work at once, in the name of [`Caller::current`] unless it takes a caller, and returns a [`Pending`]
//! answer. The daemon implements every method. The tests' fake site implements only some.
//!
//! Invariant: a method that acts on a container builds an [`Operation`], so that its permissions are judged in one place.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use godwit_ledger::block::Height;
use godwit_protocol::operator::TenantName;
use godwit_protocol::record::abort::ReclaimApproval;
use godwit_protocol::record::amendment::{Amendment, MeshProposal};
use godwit_protocol::record::membership::Proposal;
use godwit_protocol::record::trust::Revocation;
use godwit_protocol::{ClientId, ContainerId, FleetId, Hash, Message, OfferId, ProfileId, RecordId, Signed, SiteId};
use serde::de::DeserializeOwned;
use tokio::sync::broadcast;
use tokio::sync::mpsc::Receiver;

use super::application::{CopyTarget, StagedBackup};
use super::caller::Caller;
use super::download::Download;
use super::error::ApiProblem;
use super::operation::{ImageAction, ImageSites, Operation, Target, unexpected};
use super::pending::Pending;
use super::query::{Audience, Upload};
use super::request::Notice;
use super::tenancy::Tenancy;
use super::view::*;

/// The handle through which routes send requests to the site, and subscribe to its notices.
#[derive(Clone)]
pub struct SiteHandle {
    pub reads: Arc<dyn ReadApi>,
    pub containers: Arc<dyn ContainerApi>,
    pub volumes: Arc<dyn VolumeApi>,
    pub images: Arc<dyn ImageApi>,
    pub backups: Arc<dyn BackupApi>,
    pub clients: Arc<dyn ClientApi>,
    pub mesh: Arc<dyn MeshApi>,
    pub membership: Arc<dyn MembershipApi>,
    pub services: Arc<dyn ServiceApi>,
    pub notices: broadcast::Sender<Notice>,
}

impl SiteHandle {
    /// Sends an operation to its target, and waits for the answer.
    pub async fn command<T: DeserializeOwned>(
        &self,
        wait: Duration,
        target: Target,
        operation: Operation,
    ) -> Result<T, ApiProblem> {
        serde_json::from_value(self.containers.operate(target, operation).within(wait).await?).map_err(|_| unexpected())
    }

    /// Subscribes to the site's future notices.
    #[must_use]
    pub fn notices(&self) -> broadcast::Receiver<Notice> {
        self.notices.subscribe()
    }
}

impl std::fmt::Debug for SiteHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SiteHandle").finish_non_exhaustive()
    }
}

/// Declares traits whose methods answer "unsupported" by default, so that a new method needs no entry in the fake site.
/// The daemon's implementations deny `clippy::missing_trait_methods`.
macro_rules! handles {
    ($($(#[$doc:meta])* trait $name:ident {
        $($(#[$method_doc:meta])* fn $method:ident(&self $(, $argument:ident: $kind:ty)*) -> $answer:ty;)*
    })*) => {$(
        $(#[$doc])*
        pub trait $name: Send + Sync + 'static {$(
            $(#[$method_doc])*
            fn $method(&self $(, _: $kind)*) -> $answer {
                Pending::unsupported(stringify!($method))
            }
        )*}
    )*};
}

handles! {
    /// Views of the mesh and of the ledger. None waits for the event loop.
    trait ReadApi {
        fn status(&self) -> Pending<StatusView>;
        fn compose_support(&self) -> Pending<ComposeSupport>;
        fn health(&self) -> Pending<HealthView>;
        /// The problems that concern the caller.
        fn problems(&self, caller: Caller) -> Pending<Vec<ProblemView>>;
        /// All sites of the mesh with their last capacity.
        fn sites(&self) -> Pending<Vec<SiteView>>;
        /// The moves between all pairs of sites.
        fn machines(&self) -> Pending<MachinesView>;
        fn members(&self) -> Pending<MembersView>;
        /// All live containers of the mesh, of all tenants.
        fn containers(&self) -> Pending<Vec<ContainerView>>;
        /// All fleets of the mesh, of all tenants.
        fn fleets(&self) -> Pending<Vec<FleetView>>;
        /// The present or last round of reboots of this site's operator.
        fn reboots(&self) -> Pending<RebootRound>;
        /// Whether the caller may see a container.
        fn shows(&self, caller: Caller, container: ContainerId) -> Pending<bool>;
        fn clients(&self) -> Pending<Vec<ClientView>>;
        /// A part of the caller's vehicles, in the order of their names.
        fn vehicles(&self, caller: Caller, page: Range<usize>) -> Pending<VehiclePage>;
        /// The vehicle with a name or id prefix.
        fn vehicle(&self, caller: Caller, name: String) -> Pending<VehicleView>;
        fn overview(&self, audience: Audience) -> Pending<Overview>;
        /// The overview and then its changes, until the receiver is dropped.
        fn watch(&self, audience: Audience) -> Pending<Receiver<OverviewEvent>>;
        /// A site's resource use over the last hour.
        fn site_usage(&self, site: SiteId) -> Pending<UsageSeries>;
        /// A container's resource use over the last hour.
        fn container_usage(&self, container: ContainerId) -> Pending<UsageSeries>;
        /// The failures that this site has seen, and its forecasts.
        fn availability(&self) -> Pending<Vec<AvailabilityView>>;
        /// Open offers and those that ended lately, newest first.
        fn offers(&self) -> Pending<Vec<OfferView>>;
        /// The recent handoffs of the caller's containers, or of one of them, newest first.
        fn moves(&self, caller: Caller, only: Option<ContainerId>) -> Pending<Vec<Move>>;
        /// One handoff, step by step.
        fn timeline(&self, offer: OfferId) -> Pending<TimelineView>;
        /// One handoff, however old.
        fn handoff(&self, offer: OfferId) -> Pending<HandoffView>;
        /// The explanation of an offer's award.
        fn explain(&self, offer: OfferId) -> Pending<Explanation>;
        /// Committed blocks; fewer than `most` at the end of the chain.
        fn blocks(&self, from: Height, most: u16) -> Pending<Vec<BlockView>>;
        /// As `blocks`, in their canonical encoding; fewer also if they are large.
        fn raw_blocks(&self, from: Height, most: u16) -> Pending<Vec<Vec<u8>>>;
        /// The ids of at most `FOUND_MAX` committed records with this id prefix.
        fn find_records(&self, prefix: String) -> Pending<Vec<RecordId>>;
        /// One page of the records that the caller may see.
        fn search(&self, caller: Caller, filter: RecordQuery) -> Pending<RecordPage>;
        /// The proof of a committed record, as a file.
        fn prove(&self, record: RecordId) -> Pending<Vec<u8>>;
        fn check_proof(&self, caller: Caller, proof: Bytes) -> Pending<ProofCheck>;
    }

    /// Operations, and the requests that need work at the caller's site before or after their operation.
    trait ContainerApi {
        /// Carries out an operation that has one answer.
        fn operate(&self, target: Target, operation: Operation) -> Pending<serde_json::Value>;
        /// Starts an operation that has the streams of an exec session. Dropping the output ends it.
        fn session(&self, target: Target, operation: Operation, input: Receiver<ExecInput>) -> Pending<Receiver<ExecOutput>>;
        /// Runs and registers a container, at this site or the one that the deployment names.
        fn deploy(&self, deploy: Deploy) -> Pending<ContainerView>;
        /// Whether a deployment's site admits it, and has its image or can pull it. An empty image is not looked for.
        fn check_deployment(&self, deploy: Deploy) -> Pending<()>;
        /// The site at which a deployment would start.
        fn first_site(&self, deploy: Deploy) -> Pending<SiteId>;
        fn stats(&self, container: ContainerId) -> Pending<StatsView>;
        /// The last `tail` lines or all. With `is_timed`, each begins with its time and a space.
        fn logs(&self, container: ContainerId, tail: Option<u32>, follow: bool, is_timed: bool) -> Pending<Receiver<LogItem>>;
        /// Copies files into or out of a container or a volume, with the streams of an exec session.
        fn copy(&self, target: CopyTarget, action: FileAction, input: Receiver<ExecInput>) -> Pending<Receiver<ExecOutput>>;
        fn revisions(&self, container: ContainerId) -> Pending<Vec<RevisionView>>;
        /// Changes a fleet, or creates one.
        fn change_fleet(&self, fleet: Option<FleetId>, request: ChangeFleet, tenancy: Tenancy) -> Pending<FleetChanged>;
        fn remove_fleet(&self, fleet: FleetId) -> Pending<()>;
        /// Asks the sites at which a fleet has failed for their own words.
        fn fleet_failures(&self, fleet: FleetId) -> Pending<Vec<FleetFailure>>;
        /// The containers that this site's Docker has for a project of Compose.
        fn docker_project(&self, project: String, with_files: bool) -> Pending<Vec<DockerContainerView>>;
        fn switch_docker_project(&self, project: String, switch: DockerSwitch) -> Pending<()>;
        /// Takes a backup of a container of this site.
        fn back_up(&self, container: ContainerId, files_only: bool) -> Pending<Download>;
        /// Receives and checks a backup, for [`Operation::Restore`].
        fn stage_backup(&self, body: Body) -> Pending<StagedBackup>;
    }

    /// A tenant's named volumes, at all sites.
    trait VolumeApi {
        /// Makes a volume at a site from the one of this site's Docker.
        fn copy_from_docker(&self, source: String, name: String, site: Option<SiteId>) -> Pending<Receiver<ExecOutput>>;
        /// Finds out whether that copy would be whole.
        fn check_copy_from_docker(&self, source: String, site: Option<SiteId>) -> Pending<Receiver<ExecOutput>>;
        fn list(&self, tenant: Option<TenantName>) -> Pending<VolumeList>;
        /// Moves a volume from the first site to the second.
        fn move_to(&self, tenant: Option<TenantName>, sites: (SiteId, SiteId), name: String) -> Pending<()>;
        /// Frees the name of a volume that a site keeps.
        fn give_up(&self, tenant: Option<TenantName>, site: SiteId, name: String) -> Pending<()>;
        /// Deletes a volume that a site keeps.
        fn remove(&self, tenant: Option<TenantName>, site: SiteId, name: String) -> Pending<()>;
    }

    /// This site's named images, and those that sites store.
    trait ImageApi {
        fn list(&self, caller: Caller) -> Pending<ImageList>;
        /// The reference by which a tenant's user may deploy an image.
        fn resolve(&self, caller: Caller, image: String) -> Pending<String>;
        /// Pulls an image, unless its last pull is recent.
        fn pull(&self, pull: PullImage) -> Pending<ImageView>;
        /// Loads an archive from the site's machine.
        fn load(&self, load: LoadImage) -> Pending<ImageView>;
        /// Receives an archive, and loads it.
        fn upload(&self, upload: Upload) -> Pending<ImageView>;
        /// Removes an image's name, and with its last name the image.
        fn remove(&self, caller: Caller, name: String) -> Pending<()>;
        /// Lists or removes the images that sites store.
        fn stored(&self, sites: ImageSites, action: ImageAction) -> Pending<StoredImageList>;
    }

    /// The operator's stores, and the backups in them.
    trait BackupApi {
        fn stores(&self) -> Pending<Vec<BackupStoreView>>;
        fn add_store(&self, store: BackupStore) -> Pending<BackupStoreView>;
        fn remove_store(&self, name: String) -> Pending<()>;
        fn list(&self, store: Option<String>) -> Pending<BackupList>;
        fn create(&self, container: ContainerId, request: CreateBackup) -> Pending<CreatedBackup>;
        fn create_of_volume(&self, tenant: Option<TenantName>, volume: VolumeView, store: Option<String>) -> Pending<CreatedBackup>;
        fn restore(&self, request: RestoreBackup, tenancy: Tenancy) -> Pending<RestoredBackup>;
        fn restore_project(&self, request: RestoreProject, tenancy: Tenancy) -> Pending<RestoredProject>;
        fn remove(&self, backup: String, store: Option<String>) -> Pending<()>;
    }

    /// The enrolment of clients.
    trait ClientApi {
        /// Gives a client a free address, unless it has one, and the labels if there are any.
        fn enroll(&self, enroll: Enroll) -> Pending<Enrolled>;
        fn unenroll(&self, client: ClientId) -> Pending<()>;
        fn client_tokens(&self) -> Pending<Vec<ClientTokenView>>;
        fn create_client_token(&self, wanted: NewClientToken) -> Pending<ClientTokenView>;
        fn revoke_client_token(&self, id: String) -> Pending<()>;
    }

    /// The mesh's rules and operator keys, and the changes that this site signs or appends. `force` goes ahead although sites
    /// are too old for a change, or a parameter is unknown.
    trait MeshApi {
        /// The mesh's rules version and parameters.
        fn parameters(&self) -> Pending<MeshView>;
        /// The same with the outdated vehicles, for which it asks all sites.
        fn parameters_with_vehicles(&self) -> Pending<MeshView>;
        fn approve(&self, proposal: Proposal) -> Pending<Signed<Proposal>>;
        fn approve_reclaim(&self, approval: ReclaimApproval) -> Pending<Signed<ReclaimApproval>>;
        fn approve_amendment(&self, proposal: MeshProposal, force: bool) -> Pending<Signed<MeshProposal>>;
        /// Appends a membership change or a reclaim that enough validators have signed.
        fn submit(&self, message: Message) -> Pending<RecordId>;
        fn amend(&self, amendment: Amendment, force: bool) -> Pending<RecordId>;
        fn revoke_mandate(&self, revocation: Signed<Revocation>) -> Pending<RecordId>;
        /// Reads the operator's files again.
        fn reload_operator(&self) -> Pending<()>;
        /// Sets or removes the operator's identity provider.
        fn choose_provider(&self, settings: Option<OidcSettings>) -> Pending<()>;
        /// The other operators, and the agreements with them.
        fn hosting(&self) -> Pending<HostingView>;
        fn change_hosting(&self, change: HostingChange) -> Pending<HostingView>;
        /// Appends the head of the log of actions, and exports the log up to there.
        fn export_actions(&self) -> Pending<Download>;
        /// Adds sites to the round of reboots. `named` is the site that the request names.
        fn reboot(&self, named: Option<SiteId>, wanted: Reboot) -> Pending<RebootRound>;
        fn cancel_reboots(&self) -> Pending<()>;
    }

    /// Proposals, and the invitations of sites.
    trait MembershipApi {
        /// The proposals that this site has made or was asked to approve, newest first.
        fn proposals(&self) -> Pending<Vec<ProposalView>>;
        /// Sends a proposal to the validators.
        fn propose(&self, propose: Propose) -> Pending<ProposalView>;
        /// Approves or rejects a proposal as this site.
        fn decide(&self, proposal: Hash, approves: bool) -> Pending<ProposalView>;
        /// The sites that `promote` would propose.
        fn candidates(&self) -> Pending<Vec<SiteView>>;
        /// Proposes the promotions that give the mesh four validators.
        fn promote(&self) -> Pending<Vec<ProposalView>>;
        /// Continues the ledger without the lost validators, or says what that would do.
        fn recover(&self, recover: Recover) -> Pending<RecoveryView>;
        /// Has this site take part in a recovery, or follow it.
        fn accept_recovery(&self, hash: Hash) -> Pending<()>;
        fn cancel_recovery(&self) -> Pending<()>;
        /// This site's invitations, newest first.
        fn invitations(&self) -> Pending<Vec<InvitationView>>;
        fn invite(&self, terms: Invite) -> Pending<Invited>;
        fn revoke(&self, invitation: SiteId) -> Pending<()>;
    }

    /// Profiles and their services.
    trait ServiceApi {
        /// All profiles of the mesh, of all tenants.
        fn profiles(&self) -> Pending<Vec<ProfileView>>;
        /// Adds or replaces a profile.
        fn add_profile(&self, add: AddProfile) -> Pending<ProfileView>;
        fn remove_profile(&self, profile: ProfileId) -> Pending<()>;
        /// Finds or starts a container that meets a deadline.
        fn assign(&self, assign: Assign) -> Pending<AssignmentView>;
    }
}
