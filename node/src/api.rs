//! The site's HTTP API, used by the CLI, scripts and the dashboard.

pub use godwit_api::{ApiProblem, Kind, Listeners, Notice, ServeError, SiteHandle};

pub use crate::compat::api::*;

/// The arguments of requests for a restoration and for a copy of files.
pub mod application {
    pub use godwit_api::application::{ApplicationRequest, RevisionRequest};
    pub use godwit_api::application::{CopyTarget, RevisionDraft, StagedBackup};
}

/// The bearer token in `api_token_file`, which gives an admin's rights without a user.
pub mod auth {
    pub use godwit_api::auth::{BadToken, Token, require};
}

/// The authenticated caller of a request: a name, a role, and the tenant to which it is confined.
pub mod caller {
    pub use godwit_api::caller::{Caller, UserRole};
}

/// Serves the dashboard's files, which `node/build.rs` embeds compressed with gzip.
pub mod dashboard {
    pub use godwit_api::dashboard::is_page;
}

/// The body of the API's error responses, and its mapping to HTTP statuses.
pub mod error {
    pub use godwit_api::error::{ApiProblem, Kind, UNKNOWN_COMMAND};
}

/// The arguments of requests for an overview and for an upload.
pub mod query {
    pub use godwit_api::query::{Audience, Upload};
    pub use godwit_api::query::{MembershipRequest, Query, Reader, ServiceRequest, TrustRequest};
}

/// The framing of `/v1/blocks/raw`: each block is a four-byte little-endian length followed by its canonical bytes.
pub mod raw {
    pub use godwit_api::raw::{join, split};
}

/// The site's notices, and the bounds on requests.
pub mod request {
    pub use godwit_api::request::{ASKS_MAX, FOUND_MAX, LOG_LINES_MAX, NOTICES_MAX, Notice, SiteHandle};
    pub use godwit_api::request::{ApiRequest, Reply, SiteEnd, channel};
}

/// The API's routes and their OpenAPI document.
pub mod routes {
    pub use godwit_api::routes::{
        __path_amend, __path_approve, __path_approve_amendment, __path_approve_reclaim, __path_blocks,
        __path_container, __path_containers, __path_deploy, __path_drain, __path_events, __path_health,
        __path_load_image, __path_logs, __path_members, __path_mesh, __path_metrics, __path_migrate, __path_offer,
        __path_offers, __path_openapi, __path_proof, __path_raw_blocks, __path_remove, __path_sites, __path_start,
        __path_status, __path_stop, __path_submit_membership, __path_submit_reclaim, __path_timeline,
    };
    pub use godwit_api::routes::{Api, BLOCKS_MAX, router};
}

/// Binds and serves the API's listeners: a UNIX socket of mode 0600 and, if configured, TCP.
pub mod serve {
    pub use godwit_api::serve::{Listeners, ServeError, Tcp};
}

/// The API's TLS identity: the operator's certificate, or a self-signed one that clients pin by its fingerprint.
pub mod tls {
    pub use godwit_api::tls::{BadIdentity, Identity, fingerprint};
}

/// The site's users, their sessions and tokens, its tenants, and the log of their actions.
pub mod users {
    pub use godwit_api::users::Users;
}

/// The JSON bodies of the API's requests and responses, with units in the field names.
pub mod view {
    pub use godwit_api::view::RecordFilter;
    pub use godwit_api::view::{
        AcceptRecovery, ActionView, ActorView, AddProfile, AddTenant, AddUser, AnnouncedView, Appended, Assign,
        AssignmentCase, AssignmentView, AuthView, AvailabilityView, BackupAge, BackupStatus, BackupStore, Base64,
        BidView, BlockView, CapacityView, ChangePassword, CheckView, ClientView, ConfinementView, ConstraintsView,
        ContainerPage, ContainerState, ContainerTotals, ContainerView, CreateBackup, CreateToken, DeclineView,
        DefaultLimitsView, DelayForm, DelayPoint, Deploy, DeviceNeedsView, DeviceView, Drain, Draining, EndCause,
        EndingView, Enroll, Enrolled, Exec, ExecInput, ExecOutput, ExplainedSite, Explanation, FailureView, FileAction,
        FoundRecord, GroupView, HandoffView, Health, HealthView, IdentityView, ImageList, ImageNeed, ImageNeedKind,
        ImageOrigin, ImageSiteFailure, ImageView, InvitationSecret, InvitationState, InvitationView, Invite, Invited,
        JobRunView, JobView, LatLon, LimitsView, ListedImage, LoadImage, LogItem, LogLine, Login, MAX_ARGUMENTS,
        MAX_ENV, MAX_PORTS, MAX_VOLUMES, MachineView, MachinesView, MembersView, MemoryLossView, MeshView, Migrate,
        Move, NewToken, NewUserInvitation, ObstacleView, OfferState, OfferView, Offered, OnSiteLoss, OutdatedView,
        Overview, OverviewChanges, OverviewContainer, OverviewEvent, OverviewHandoff, OverviewLoad, OverviewRemoved,
        OverviewSite, OverviewVehicle, ParameterView, PassageVerdict, PassageView, PlacementView, Port,
        PortRefusalView, PortView, Problem, ProblemSeverity, ProblemView, ProfileView, ProofCheck, ProposalState,
        ProposalView, Propose, ProposedChange, ProtectionView, ProvedRecord, PruneImages, Quota, QuotaUse, RecordPage,
        RecordView, Recover, RecoveryView, Redeem, Registration, RemoveImage, ReservationView, RestoreBackup, Revise,
        Revised, RevisionOutcome, RevisionState, RevisionView, Rights, Rollback, RouteView, ServiceView, ShareView,
        SiteCondition, SiteImages, SitePassage, SiteView, SpecView, StatsView, StatusView, StepView, StoredImage,
        StoredImageList, Stream, TakeoverView, TenantView, TermView, TerminalSize, TimelineView, TokenLogin, TokenView,
        TransferView, Transport, Update, Updated, UsagePoint, UsageSeries, UsageView, UserInvitationView, UserView,
        ValidatorsView, VehicleContainer, VehiclePage, VehicleSignal, VehicleView, Verdict, VolumeList, VolumeState,
        VolumeView, WaterfallBar, WorkloadView,
    };
}
