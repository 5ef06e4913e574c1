//! The reasons for refusing a record. A refused record has no effect, and a block that holds one is invalid.

use godwit_protocol::bounded::Text;
use godwit_protocol::constraints::Exclusion;
use godwit_protocol::container::Mode;
use godwit_protocol::group::MAX_GROUP_MEMBERS;
use godwit_protocol::parameters::BadParameter;
use godwit_protocol::profile::BadProfile;
use godwit_protocol::record::membership::MAX_VALIDATORS;
use godwit_protocol::record::offer::MAX_WINDOW;
use godwit_protocol::vote::Height;
use godwit_protocol::{Address, ClientId, ContainerId, Epoch, Millis, OfferId, SiteId, Time};

use crate::apply::MAX_KEPT;
use crate::record::{MAX_LIFETIME_MS, MAX_RECORD, SEQUENCE_WINDOW};

/// The precondition that a record violates.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    // What holds for every record.
    #[error("the record has {size} bytes; the limit is {MAX_RECORD}")]
    TooLarge { size: usize },
    #[error("the record expired at {expires}; the time is {at}")]
    Expired { expires: Time, at: Time },
    #[error("the record expires at {expires}, more than {MAX_LIFETIME_MS} ms after {at}")]
    LifetimeTooLong { expires: Time, at: Time },
    #[error("its author {0} is not a member")]
    NotAMember(SiteId),
    #[error("its author {0} is an observer")]
    Observer(SiteId),
    #[error("{0} is suspended for equivocation")]
    Suspended(SiteId),
    #[error("sequence {sequence} was already used")]
    SequenceUsed { sequence: u64 },
    #[error("sequence {sequence} is more than {SEQUENCE_WINDOW} behind {top}")]
    SequenceOld { sequence: u64, top: u64 },
    #[error("sequence {sequence} is more than {SEQUENCE_WINDOW} ahead of {top}")]
    SequenceAhead { sequence: u64, top: u64 },
    #[error("the block is full")]
    BlockFull,

    // Register and retire.
    #[error("container {0} is already registered")]
    ContainerKnown(ContainerId),
    #[error("container {0} is not registered")]
    UnknownContainer(ContainerId),
    #[error("address {0} is not a container address of the mesh's range")]
    AddressOutside(Address),
    #[error("address {address} belongs to container {container}")]
    AddressTaken { address: Address, container: ContainerId },
    #[error("a {} container cannot use migration mode {mode}", if *stateful { "stateful" } else { "stateless" })]
    ModeOfKind { stateful: bool, mode: Mode },
    #[error("a dependency limit does not apply to mode {0}, in which a container never depends on its source")]
    NothingDepends(Mode),
    #[error("client {0} occurs twice")]
    ClientTwice(ClientId),
    #[error("the mesh has reached its limit of {0} containers")]
    MeshFull(usize),
    #[error("its author has reached its quota of {0} containers: remove some, or deploy at another site")]
    TooManyContainers(u32),
    #[error("its author does not own the container: {0} does")]
    NotTheOwner(SiteId),
    #[error("the container's offer {0} is still open")]
    OfferOpen(OfferId),

    // Offer.
    #[error("its author owns the container at epoch {current}, not {got}")]
    WrongEpoch { current: Epoch, got: Epoch },
    #[error("its author has reached the limit of {0} open offers")]
    TooManyOffers(u32),
    #[error("the offer names {0} twice")]
    NamedTwice(SiteId),
    #[error("the offer names its own author")]
    NamedSource,
    #[error("the offer names {0}, which may not bid")]
    NamedNotEligible(SiteId),
    #[error("the offer names {got} sites; it must name none or at least {least}")]
    TooFewNamed { got: usize, least: usize },
    #[error("a bidding window of {got} is shorter than the {least} that the mesh's clock bound requires")]
    WindowTooShort { got: Millis, least: Millis },
    #[error("a bidding window of {0} exceeds the limit of {MAX_WINDOW}")]
    WindowTooLong(Millis),
    #[error("the report is from {0}, which is not a client of the container")]
    NotItsClient(ClientId),
    #[error("the report's signature is invalid")]
    ReportForged,
    #[error("the report names {0} twice")]
    ReportTwice(SiteId),
    #[error("the report was made at {made}, too long before {at} (`max_report_age_ms`)")]
    ReportStale { made: Time, at: Time },
    #[error("the report was made at {made}, ahead of {at} by more than the clock bound")]
    ReportAhead { made: Time, at: Time },

    // Bid, decline and what follows.
    #[error("offer {0} is not open")]
    UnknownOffer(OfferId),
    #[error("its author cannot answer its own offer")]
    OwnOffer,
    #[error("bidding has ended")]
    BiddingOver,
    #[error("bidding has not ended")]
    NotAwarded,
    #[error("its author has bid already")]
    AlreadyBid,
    #[error("its author has declined already")]
    AlreadyDeclined,
    #[error("the offer has reached its limit of {0} bids from sites that it does not name")]
    TooManyBids(usize),
    #[error("its author is not named by the offer")]
    NotNamed,
    #[error("attempt {got} is not the current one, {current}")]
    WrongAttempt { current: u32, got: u32 },
    #[error("its author is not the winner of this attempt")]
    NotTheWinner,
    #[error("its author is neither source nor winner")]
    NotAParty,
    #[error("the winner is ready already")]
    AlreadyReady,
    #[error("the winner's receipt is already committed")]
    AlreadyReceived,
    #[error("the winner's receipt is not committed")]
    NotReceived,
    #[error("a winner cannot abort before its receipt; it must decline")]
    WinnerDeclines,
    #[error("the yield is signed by {0}, not by the offer's source")]
    YieldNotBySource(SiteId),
    #[error("the yield is for another offer")]
    YieldOffer,
    #[error("the yield is for another attempt, {0}")]
    YieldAttempt(u32),
    #[error("the yield is for another target, {0}")]
    YieldTarget(SiteId),
    #[error("the yield is for another epoch, {0}")]
    YieldEpoch(Epoch),
    #[error("the yield's signature is invalid")]
    YieldForged,
    #[error("its author did not make the offer")]
    NotTheSource,

    // Approvals and membership.
    #[error("its author is not a validator")]
    NotAValidator,
    #[error("approver {0} is not a validator")]
    ApproverNotAValidator(SiteId),
    #[error("{0} approves twice")]
    ApprovedTwice(SiteId),
    #[error("the approval by {0} is for a different proposal")]
    ApprovedOther(SiteId),
    #[error("the approval by {0} has an invalid signature")]
    ApprovalForged(SiteId),
    #[error("{votes} of {of} validators approve, which is no quorum")]
    TooFewApprovals { votes: usize, of: usize },
    #[error("the membership is at epoch {current}, not {got}")]
    WrongMembership { current: u64, got: u64 },
    #[error("the block already holds another membership change")]
    MembershipPending,
    #[error("the proposal changes nothing")]
    NoChange,
    #[error("{0} is not a member")]
    UnknownMember(SiteId),
    #[error("{0} is not an ed25519 public key, or a weak one")]
    NotAKey(SiteId),
    #[error("the change leaves {0} validators; there must be 1 to {MAX_VALIDATORS}")]
    Validators(usize),
    #[error("the mesh has reached its limit of {0} members")]
    TooManyMembers(usize),
    #[error("key {0} belongs to a current or former member")]
    KeyUsed(SiteId),
    #[error("the rotation lacks a valid signature by the new key for this mesh")]
    RotationForged,
    #[error(
        "{site} must first finish offer {offer} with its current key; make it an observer so that it starts no other"
    )]
    PartyOf { site: SiteId, offer: OfferId },

    // Evidence.
    #[error("the two messages of the evidence do not conflict")]
    NoContradiction,
    #[error("a signature in the evidence is invalid")]
    EvidenceForged,
    #[error("the evidence is for height {height}, but the next height is {next}")]
    EvidenceAhead { height: Height, next: Height },
    #[error("the evidence is for height {height}; heights before {least} are too old to judge")]
    EvidenceOld { height: Height, least: Height },
    #[error("{site} was not a validator at height {height}, or was already penalised for that height")]
    NoVoteThen { site: SiteId, height: Height },
    #[error("{0} is suspended already")]
    AlreadySuspended(SiteId),

    // Rules versions, attributes and parameters.
    /// Final, so that no site stores or forwards a record that older sites cannot decode. An author that is a block ahead
    /// sends it again.
    #[error("it needs rules {needed}, and the mesh follows rules {rules}: run `godwit upgrade`")]
    NeedsRules { needed: u16, rules: u16 },
    #[error("the mesh follows rules {rules} already")]
    NoUpgrade { rules: u16 },
    #[error("this godwit does not support rules {0}: upgrade godwit")]
    UnknownRules(u16),
    #[error(transparent)]
    Parameter(BadParameter),
    #[error("the attributes of a bid may have at most {most} bytes")]
    BidAttributes { most: usize },

    // Clients.
    #[error("client {0} is already enrolled")]
    ClientKnown(ClientId),
    #[error("client {0} is not enrolled")]
    UnknownClient(ClientId),
    #[error("address {address} belongs to client {client}")]
    AddressOfClient { address: Address, client: ClientId },
    #[error("the mesh has the most clients that its address range allows, {0}")]
    TooManyClients(usize),
    #[error("its author has enrolled its share of {0} clients: remove some, or enrol at another site")]
    TooManyClientsOfSite(usize),
    #[error("only a validator or the site that enrolled the client, {0}, may remove it")]
    NotItsHome(SiteId),

    // Profiles.
    #[error(transparent)]
    Profile(BadProfile),
    #[error("the profile's home is not its author, or the mandate in it is invalid")]
    ProfileHome,
    #[error("a profile of this name exists already")]
    ProfileKnown,
    #[error("the profile does not exist")]
    UnknownProfile,
    #[error("only the site that added the profile, {0}, or its operator may change it")]
    ForeignProfile(SiteId),
    #[error("the limit of {0} profiles is reached: remove one")]
    TooManyProfiles(usize),

    // Homes and names.
    #[error("the container's home cannot be decoded, or its tenant's name is empty")]
    MalformedHome,
    #[error("the container has no home, which it needs in a mesh with operators")]
    Homeless,
    #[error("the container's home is {0}, and not the record's author")]
    HomeNotAuthor(SiteId),
    #[error("the mandate is for {0}, and not for the record's author")]
    MandateOfOther(SiteId),
    #[error("the mandate's signature is invalid")]
    MandateForged,
    #[error("the name `{0}` is taken in the container's tenant")]
    NameTaken(Text<63>),

    // Protection and takeovers.
    #[error("protection needs validators that survive a loss, and the mesh has {0}")]
    TooFewToProtect(usize),
    #[error("the time between two checkpoints must be from {least} to {most}")]
    CheckpointInterval { least: Millis, most: Millis },
    #[error("a stateless container has nothing to resume")]
    NothingToResume,
    #[error("a container with the capability NET_ADMIN could remove its fence")]
    CannotFence,
    #[error("container {0} is not protected")]
    NotProtected(ContainerId),
    #[error("its author is not the standby")]
    NotTheStandby,
    #[error("the suspicion is not open")]
    NotSuspected,
    #[error("the site has just refuted its author's suspicion")]
    JustRefuted,
    #[error("the checkpoint is not by an owner during this standby's term")]
    StaleCheckpoint,
    #[error("the copy is stale: it may lack writes that were acknowledged")]
    StaleCopy,
    #[error("another statement on the container's copies has come first")]
    StatusOvertaken,
    #[error("the checkpoint's signature is invalid")]
    CheckpointForged,
    #[error("the container did not run at its last checkpoint")]
    WasStopped,
    #[error("a lease of the validators of membership epoch {0} may still run")]
    FormerLeases(u64),
    #[error("its author has not ended its old copy of the container")]
    HasLeftover,
    #[error("container {0} is being brought up after the loss of its site")]
    Recovering(ContainerId),
    #[error("it would leave {0} validators, and protected containers need some that survive a loss")]
    TooFewForProtected(usize),

    // Operators and constraints.
    #[error("{0}")]
    Excluded(Exclusion),
    #[error("the constraints are malformed or too large: list fewer sites, or select them by a label")]
    BadConstraints,
    #[error(
        "only the container's home, {0}, and the sites that give its operator's commands may change its constraints"
    )]
    ForeignContainer(SiteId),
    #[error("a pinned container cannot have a standby: it needs `--on-site-loss wait`")]
    PinnedAndProtected,
    #[error("this site's mandate was revoked, or its operator key was replaced: see `godwit health`")]
    MandateVoid,
    #[error("its author has already revoked {0} mandates")]
    TooManyRevocations(u16),
    #[error("its author has declared its operator and labels too often, and must wait some seconds")]
    TooManyDeclarations,
    #[error("the container uses its host, and so stays pinned: deploy it again without that access")]
    HostBound,

    // Groups.
    #[error("its group is malformed, or has no member with the network that it is to share")]
    BadGroup,
    #[error("the group `{0}` has been founded or dissolved, or has another leader by now: try again")]
    GroupChanged(Text<63>),
    #[error("the group of that name is another operator's")]
    ForeignGroup,
    #[error("its group moves in the mode `{0}`, and all members need the same mode")]
    GroupMode(Mode),
    #[error("its group is migrating: try again when it has arrived")]
    GroupMoving,
    #[error(
        "its group is being brought up after the loss of its site: no member joins, and its leader is removed last"
    )]
    GroupRecovering,
    #[error("a group has at most {MAX_GROUP_MEMBERS} members")]
    GroupFull,
    #[error("the container follows its group's leader, {0}")]
    NotTheLeader(ContainerId),
    #[error("the container `{0}` shares its network: remove that one first")]
    NetworkInUse(Text<63>),

    // Revisions.
    #[error("only the container's home, {0}, and the sites that give its operator's commands may update it")]
    NotTheReviser(SiteId),
    #[error("the revision's signature is invalid")]
    RevisionForged,
    #[error("the container has moved or was updated since this revision was prepared: try again")]
    StaleRevision,
    #[error("an update cannot change a container's {0}")]
    NotRevisable(&'static str),
    #[error("the revision's names, volumes and ports are too large for the ledger: use fewer or shorter ones")]
    RevisionTooLarge,
    #[error("a container that uses its host must be pinned first: `godwit update NAME --pin`")]
    NeedsPin,
    #[error("`{0}` is being updated: try again when that has ended")]
    OnTrial(Text<63>),
    #[error("revision {0} is not on trial")]
    NotOnTrial(u32),
    #[error("its author has no copy that could be of revision {0}")]
    NotRestorable(u32),
    #[error("no standby has a copy of its last revisions: see `godwit health`, or set `--on-site-loss wait`")]
    StandbyBehind,

    // Seats and recoveries.
    #[error("the validators cannot make this change by themselves: {0}")]
    Seating(&'static str),
    #[error("the recovery is invalid: {0}")]
    Recovery(&'static str),
    #[error("a recovery has banned the key {0}: the machine must join with a new one")]
    Banned(SiteId),
    #[error("{0} took no part in the recovery, and may be running the container: `godwit reclaim` ends the handoff")]
    InDoubt(SiteId),
    #[error("no recovery has left the container in doubt")]
    NotInDoubt,
    #[error("only `godwit recover` puts a recovery into a block")]
    NotByConsensus,

    // Volumes.
    #[error("the volume `{0}` {1}")]
    Volume(Text<127>, VolumeObstacle),

    // Fleets.
    #[error("{0}")]
    Fleet(&'static str),

    // Users.
    #[error("the operator's identity provider was changed meanwhile")]
    ProviderChanged,

    // Reboots.
    #[error("{0}")]
    Reboot(&'static str),

    // Hosting.
    #[error("the operator's agreements were changed meanwhile")]
    AgreementsChanged,
}

/// The reason why a volume cannot be mounted or changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VolumeObstacle {
    #[error("is used by the container {0}")]
    UsedBy(ContainerId),
    #[error("is kept at the site {0}")]
    KeptAt(SiteId),
    #[error("was lost with the site {0}")]
    LostAt(SiteId),
    #[error("has a namesake at the site {0}")]
    AlsoAt(SiteId),
    #[error("is not this site's to use or change")]
    NotAllowed,
    #[error("has changed meanwhile")]
    Changed,
    #[error("has an invalid name")]
    BadName,
    #[error("does not fit: the site keeps {MAX_KEPT} volumes without a container")]
    TooMany,
}

impl Refusal {
    /// Whether what is missing may yet come, so that the record is worth keeping until it expires.
    #[must_use]
    pub fn may_pass_later(&self) -> bool {
        match self {
            Self::NotAMember(_)
            | Self::SequenceAhead { .. }
            | Self::BlockFull
            | Self::AddressTaken { .. }
            | Self::OfferOpen(_)
            | Self::Recovering(_)
            | Self::TooManyOffers(_)
            | Self::ReportAhead { .. }
            | Self::UnknownOffer(_)
            | Self::NotAwarded
            | Self::NotReceived
            | Self::MembershipPending
            | Self::PartyOf { .. }
            | Self::EvidenceAhead { .. } => true,
            Self::WrongEpoch { current, got } => got > current,
            Self::WrongAttempt { current, got } => got > current,
            Self::WrongMembership { current, got } => got > current,
            _ => false,
        }
    }
}
