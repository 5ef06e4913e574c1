//! The released requests of the API, for a program that answers the routes through its own [`SiteEnd`] or [`Reader`].
//!
//! Invariant: the daemon and the routes use none of these. A new request is a method of a handle, or an operation.

use std::any::Any;
use std::fmt::Debug;
use std::fs::File;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use godwit_ledger::block::Height;
use godwit_protocol::operator::TenantName;
use godwit_protocol::record::abort::ReclaimApproval;
use godwit_protocol::record::amendment::{Amendment, MeshProposal};
use godwit_protocol::record::membership::Proposal;
use godwit_protocol::record::trust::Revocation;
use godwit_protocol::{ClientId, ContainerId, Hash, Message, Millis, OfferId, ProfileId, RecordId, Signed, SiteId};
use tokio::sync::{broadcast, mpsc, oneshot};

use crate::application::{CopyTarget, RevisionDraft, StagedBackup};
use crate::caller::Caller;
use crate::error::{ApiProblem, Kind};
use crate::operation::{ImageAction, ImageSites};
use crate::pending::Pending;
use crate::query::{Audience, Upload};
use crate::request::{ASKS_MAX, NOTICES_MAX, Notice, SiteHandle, overloaded};
use crate::view::*;

/// The site's ends of a [`SiteHandle`]'s channels.
#[derive(Debug)]
pub struct SiteEnd {
    /// The requests that no [`Reader`] has answered.
    pub asks: mpsc::Receiver<ApiRequest>,
    /// The sender of notices to the event stream. Having no subscriber is normal.
    pub notices: broadcast::Sender<Notice>,
}

/// Creates a connected [`SiteHandle`] and [`SiteEnd`].
#[must_use]
pub fn channel() -> (SiteHandle, SiteEnd) {
    let ((asks, asked), notices) = (mpsc::channel(ASKS_MAX), broadcast::Sender::new(NOTICES_MAX));
    (SiteHandle::of(Adapter { asks, reader: None }, notices.clone()), SiteEnd { asks: asked, notices })
}

/// Answers API requests directly, without the queue of a [`SiteEnd`].
pub trait Reader: Send + Sync + Debug {
    /// Starts to answer a request, or returns it if this reader does not handle it. Never blocks.
    fn answer(&self, request: ApiRequest) -> Option<ApiRequest>;
}

/// Implements the handles by sending requests to a [`Reader`] or a [`SiteEnd`].
pub(crate) struct Adapter {
    asks: mpsc::Sender<ApiRequest>,
    reader: Option<Arc<dyn Reader>>,
}

impl Adapter {
    pub fn send<T>(&self, request: impl FnOnce(Reply<T>) -> ApiRequest) -> Pending<T> {
        let (answer, pending) = Pending::channel();
        let request = request(Reply(answer, Box::new(Caller::current())));
        let unanswered = match &self.reader {
            Some(reader) => reader.answer(request),
            None => Some(request),
        };
        match unanswered.and_then(|request| self.asks.try_send(request).err()) {
            None => pending,
            Some(mpsc::error::TrySendError::Full(_)) => Pending::ready(Err(overloaded())),
            Some(_) => Pending::ready(Err(ApiProblem::new(Kind::Unavailable, "the site is stopping"))),
        }
    }

    fn behind(site: &SiteHandle) -> &Self {
        let reads: &dyn Any = &*site.reads;
        reads.downcast_ref().expect("only `channel` gives a handle to another program")
    }
}

impl SiteHandle {
    /// Passes each request to `reader` first. Only the requests that it returns are queued for the [`SiteEnd`].
    #[must_use]
    pub fn with_reader(self, reader: Arc<dyn Reader>) -> Self {
        Self::of(Adapter { asks: Adapter::behind(&self).asks.clone(), reader: Some(reader) }, self.notices)
    }

    /// Sends a request, and waits for its answer.
    ///
    /// # Errors
    /// The site's own error; [`Kind::Unavailable`] if it cannot take the request; [`Kind::Timeout`] after `wait`.
    pub async fn ask<T>(&self, wait: Duration, ask: impl FnOnce(Reply<T>) -> ApiRequest) -> Result<T, ApiProblem> {
        Adapter::behind(self).send(ask).within(wait).await
    }
}

/// The channel for a request's answer. Dropping it unused answers "unavailable".
#[derive(Debug)]
pub struct Reply<T>(oneshot::Sender<Result<T, ApiProblem>>, Box<Caller>);

impl<T> Reply<T> {
    /// The user who waits for the reply.
    #[must_use]
    pub fn caller(&self) -> &Caller {
        &self.1
    }

    /// Sends the reply; it is dropped if the caller has disconnected.
    pub fn send(self, answer: Result<T, ApiProblem>) {
        drop(self.0.send(answer));
    }

    /// Resolves when the caller has disconnected, so that work on its request can stop.
    pub async fn abandoned(&mut self) {
        self.0.closed().await;
    }
}

/// One request to the site.
#[derive(Debug)]
pub enum ApiRequest {
    /// A summary of the site's status.
    Status(Reply<StatusView>),
    /// The site's current problems.
    Health(Reply<HealthView>),
    /// All sites of the mesh with their last capacity.
    Sites(Reply<Vec<SiteView>>),
    /// The mesh's current members.
    Members(Reply<MembersView>),
    /// Sign a membership change as this site.
    Approve(Box<Proposal>, Reply<Signed<Proposal>>),
    /// Sign this site's approval to reclaim a container from a lost target.
    ApproveReclaim(ReclaimApproval, Reply<Signed<ReclaimApproval>>),
    /// Append a membership change or a reclaim that enough validators have signed.
    Submit(Box<Message>, Reply<RecordId>),
    /// All live containers of the mesh.
    Containers(Reply<Vec<ContainerView>>),
    /// Load an image from an archive.
    LoadImage(Box<LoadImage>, Reply<ImageView>),
    /// Run and register a container, at this site or the one that the request names.
    Deploy(Box<Deploy>, Reply<ContainerView>),
    /// Start a stopped container.
    Start(ContainerId, Reply<()>),
    /// Stop a container; it stays registered.
    Stop(ContainerId, Reply<()>),
    /// Retire a container, and remove it from the engine.
    Remove {
        /// The container to remove.
        container: ContainerId,
        /// Whether to remove a running container too.
        force: bool,
        /// The reply, sent once the container is removed.
        reply: Reply<()>,
    },
    /// A container's log.
    Logs {
        /// The container whose log is read.
        container: ContainerId,
        /// The number of lines from the end of the log; all if absent.
        tail: Option<u32>,
        /// Whether to stream new output until the receiver is dropped.
        follow: bool,
        /// A channel of at most `LOG_LINES_MAX` lines.
        reply: Reply<mpsc::Receiver<LogItem>>,
    },
    /// Offer a container to other sites.
    Migrate {
        /// The container to offer.
        container: ContainerId,
        /// The preferred target, which is favoured when bids are scored.
        prefer: Option<SiteId>,
        /// The offer that was appended.
        reply: Reply<OfferId>,
    },
    /// Begin or end a drain, in which the site offers all its containers and accepts none.
    Drain {
        /// Whether to begin or to end the drain.
        on: bool,
        /// The containers that the site owns, still serves pages for, or may receive.
        reply: Reply<Vec<ContainerId>>,
    },
    /// Open offers and those that ended lately, newest first.
    Offers(Reply<Vec<OfferView>>),
    /// One handoff, step by step.
    Timeline(OfferId, Reply<TimelineView>),
    /// Committed blocks.
    Log {
        /// The height of the first block.
        from: Height,
        /// The maximum number of blocks.
        most: u16,
        /// The blocks; fewer than `most` at the end of the chain.
        reply: Reply<Vec<BlockView>>,
    },
    /// Committed blocks in their canonical encoding, for verification.
    Raw {
        /// The height of the first block.
        from: Height,
        /// The maximum number of blocks.
        most: u16,
        /// The encoded blocks; fewer than `most` at the end of the chain, or if they are large.
        reply: Reply<Vec<Vec<u8>>>,
    },
    /// The ids of at most `FOUND_MAX` committed records with this id prefix.
    Find(String, Reply<Vec<RecordId>>),
    /// The proof of a committed record, as a file.
    Prove(RecordId, Reply<Vec<u8>>),
    /// The mesh's rules version and parameters.
    Mesh(Reply<MeshView>),
    /// Sign an upgrade or a change of parameters as this site.
    ApproveAmendment {
        /// The change.
        proposal: Box<MeshProposal>,
        /// Whether to sign even if sites are too old for the change, or a parameter is unknown.
        force: bool,
        /// The approval.
        reply: Reply<Signed<MeshProposal>>,
    },
    /// Append an amendment that has enough approvals.
    Amend {
        /// The record.
        amendment: Box<Amendment>,
        /// Whether to append even if sites are too old for the change, or a parameter is unknown.
        force: bool,
        /// The record's id, once it is committed.
        reply: Reply<RecordId>,
    },
    /// All enrolled clients.
    Clients(Reply<Vec<ClientView>>),
    /// Give a client a free address, unless it has one.
    Enroll(Enroll, Reply<Enrolled>),
    /// Free a client's address.
    Unenroll(ClientId, Reply<()>),
    /// Change the clients of a container of this site.
    Bind {
        /// The container.
        container: ContainerId,
        /// Clients to bind, unless they are bound.
        add: Vec<ClientId>,
        /// Clients to unbind, if they are bound.
        remove: Vec<ClientId>,
        /// The container's clients, once the change is committed.
        reply: Reply<Updated>,
    },
    /// A request of the dashboard.
    Query(Box<Query>),
    /// The current resource use of a container at any site.
    Stats(ContainerId, Reply<StatsView>),
    /// A request about a container's specification, volumes or backups.
    Application(Box<ApplicationRequest>),
    /// Run a command in a container at any site.
    Exec {
        /// The container.
        container: ContainerId,
        /// The command.
        exec: Box<Exec>,
        /// The command's input.
        input: mpsc::Receiver<ExecInput>,
        /// The command's output, once it runs. Dropping the receiver kills the command.
        reply: Reply<mpsc::Receiver<ExecOutput>>,
    },
    /// As [`Self::Drain`], for any site.
    DrainSite {
        /// The site.
        site: SiteId,
        /// Whether to begin or to end the drain.
        on: bool,
        /// The containers that still depend on the site.
        reply: Reply<Vec<ContainerId>>,
    },
    /// A request about proposals and invitations.
    Membership(Box<MembershipRequest>),
    /// A request about profiles and their services.
    Service(Box<ServiceRequest>),
    /// A request about constraints and operator keys.
    Trust(Box<TrustRequest>),
}

/// A request of the dashboard.
#[derive(Debug)]
pub enum Query {
    /// An overview of the mesh.
    Overview(Audience, Reply<Overview>),
    /// The overview and then its changes, until the receiver is dropped.
    Watch(Audience, Reply<mpsc::Receiver<OverviewEvent>>),
    /// A site's resource use over the last hour.
    SiteUsage(SiteId, Reply<UsageSeries>),
    /// A container's resource use over the last hour.
    ContainerUsage(ContainerId, Reply<UsageSeries>),
    /// The recent handoffs of the caller's containers, or of one of them, newest first.
    Moves(Caller, Option<ContainerId>, Reply<Vec<Move>>),
    /// One handoff, however old.
    Handoff(OfferId, Reply<HandoffView>),
    /// One page of the records that the caller may see.
    Search(Caller, RecordFilter, Reply<RecordPage>),
    /// Verify a proof file.
    CheckProof(Caller, Bytes, Reply<ProofCheck>),
    /// The site's named images.
    Images(Caller, Reply<ImageList>),
    /// The reference by which a tenant's user may deploy an image.
    ResolveImage(Caller, String, Reply<String>),
    /// Receive an archive and load its image.
    Upload(Upload, Reply<ImageView>),
    /// Remove an image's name, and with its last name the image.
    RemoveImage(Caller, String, Reply<()>),
    /// The explanation of an offer's award.
    Explain(OfferId, Reply<Explanation>),
    /// The failures that this site has seen, and its forecasts.
    Availability(Reply<Vec<AvailabilityView>>),
    /// The problems that concern the caller.
    Problems(Caller, Reply<Vec<ProblemView>>),
    /// A part of the caller's vehicles, in the order of their names.
    Vehicles(Caller, std::ops::Range<usize>, Reply<VehiclePage>),
    /// The vehicle with a name or id prefix.
    Vehicle(Caller, String, Reply<VehicleView>),
    /// Whether the caller may see a container.
    Shows(Caller, ContainerId, Reply<bool>),
}

/// A request about proposals and invitations.
#[derive(Debug)]
pub enum MembershipRequest {
    /// The proposals that this site has made or was asked to approve, newest first.
    Proposals(Reply<Vec<ProposalView>>),
    /// Send a proposal to the validators.
    Propose(Propose, Reply<ProposalView>),
    /// Approve a proposal as this site, or with `false` reject it.
    Decide(Hash, bool, Reply<ProposalView>),
    /// Propose the promotions that give the mesh four validators.
    Promote(Reply<Vec<ProposalView>>),
    /// The sites that [`Self::Promote`] would propose.
    Candidates(Reply<Vec<SiteView>>),
    /// This site's invitations, newest first.
    Invitations(Reply<Vec<InvitationView>>),
    /// Invite a site.
    Invite(Invite, Reply<Invited>),
    /// Revoke an open invitation.
    Revoke(SiteId, Reply<()>),
}

/// A request about profiles and their services.
#[derive(Debug)]
pub enum ServiceRequest {
    /// All profiles of the mesh.
    Profiles(Reply<Vec<ProfileView>>),
    /// Add or replace a profile.
    AddProfile(AddProfile, Reply<ProfileView>),
    /// Remove a profile.
    RemoveProfile(ProfileId, Reply<()>),
    /// Find or start a container that meets a deadline.
    Assign(Assign, Reply<AssignmentView>),
}

/// A request about constraints and operator keys.
#[derive(Debug)]
#[non_exhaustive]
pub enum TrustRequest {
    /// Replace the given fields of a container's constraints.
    Constrain(ContainerId, ConstraintsView, Reply<()>),
    /// Append the revocation of a mandate.
    Revoke(Signed<Revocation>, Reply<RecordId>),
    /// Read the operator's files again.
    Reload(Reply<()>),
}

/// A request about a container's specification, protection and backups, or about named volumes.
#[derive(Debug)]
pub enum ApplicationRequest {
    /// Whether a container can move now, and whether its inventory is wanted too.
    Check(ContainerId, bool, Reply<CheckView>),
    /// How a container is run.
    Inspect(ContainerId, Reply<SpecView>),
    /// Whether a deployment's site admits it, and has its image or can pull it. An empty image is not looked for.
    Vet(Box<Deploy>, Reply<()>),
    /// Change what happens to a container when its site is lost, or the time between its checkpoints.
    Protect(ContainerId, Option<OnSiteLoss>, Option<Millis>, Reply<()>),
    /// Take a backup of a local container, of its files only if that is set.
    BackUp(ContainerId, bool, Reply<File>),
    /// Receive a backup.
    StageBackup(Mutex<Body>, Reply<StagedBackup>),
    /// Create a container from a backup, from its files only if that is set.
    Restore(Box<StagedBackup>, bool, Reply<ContainerView>),
    /// The named volumes of a tenant.
    Volumes(Option<TenantName>, Reply<VolumeList>),
    /// Delete a tenant's volume that a site keeps.
    RemoveVolume(Option<TenantName>, SiteId, String, Reply<()>),
    /// Copy files, with the streams of an exec session.
    Copy(CopyTarget, FileAction, mpsc::Receiver<ExecInput>, Reply<mpsc::Receiver<ExecOutput>>),
    /// The site at which a deployment would start.
    FirstSite(Box<Deploy>, Reply<SiteId>),
    /// The log of a Pod's container, with each line's time and a space before it: so many last lines, followed if that is set.
    TimedLogs(ContainerId, Option<u32>, bool, Reply<mpsc::Receiver<LogItem>>),
    /// List or remove the images of sites.
    Images(ImageSites, ImageAction, Reply<StoredImageList>),
    /// A request about a container's revisions.
    Revision(ContainerId, RevisionRequest),
}

/// A request about a container's revisions.
#[derive(Debug)]
#[non_exhaustive]
pub enum RevisionRequest {
    /// Its history.
    History(Reply<Vec<RevisionView>>),
    /// A draft that equals its present revision, or that of a rollback.
    Draft(Option<Rollback>, Reply<RevisionDraft>),
    /// Carry out a draft.
    Submit(Box<RevisionDraft>, Reply<Revised>),
}

/// The conditions of [`Query::Search`].
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct RecordFilter {
    pub id: Option<String>,
    pub container: Option<String>,
    pub site: Option<String>,
    pub kind: Option<String>,
    pub text: Option<String>,
    pub cursor: Option<String>,
    pub most: Option<u16>,
}
