//! The public paths of `godwit_ledger` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_ledger::{alone, attested, audit, author, block, bundle, custody, failover, fleet, frames, genesis,
        harness, light, lineage, merkle, mesh_time, neighbourhood, pending, proof, quorum, record, recover, refusal,
        replica, rules, seats, state, store, sync, testing, wal};
}
module! {
    use godwit_ledger::alone::{Doubt, LISTEN, doubt};
    Doubt { variants(NotOwned Protected Leaving{0} Arriving{0}) }
}
module! {
    use godwit_ledger::attested::{Attested, BadAttested, CertifiedRecord};
    Attested { literal(header certificate inclusion record) methods(of check check_included) }
    BadAttested { variants(Undecided{0} Forged{0} NotIncluded) }
}
module! {
    use godwit_ledger::audit::{Auditor, Checkpoint, Fault, Finding, NoCheckpoint, Progress, Report, Stored, audit};
    Auditor { methods(new founded since accepting trusting) calls(T::run(any(), [Ok::<Vec<u8>, std::io::Error>(any())],
        any()); T::replay(any(), [Ok::<Vec<u8>, std::io::Error>(any())], any(), any());) }
    Checkpoint { literal(height hash) }
    Fault { variants(Genesis{0} Unreadable{0} Missing{0} Certificate{0} Block{0} Checkpoint{0} Ends Recovery{0}) }
    Finding { fields(height fault) }
    Progress { literal(height signatures) }
    Report { fields(mesh height time tip root records members containers open_offers signatures recoveries) }
    Stored { variants(Bytes{0} Block{0}) }
}
module! {
    use godwit_ledger::author::{Author, Pending};
    Author { methods(new write settle expire seen) }
    Pending { fields(message expires) }
}
module! {
    use godwit_ledger::block::{BadCertificate, Block, Certificate, Committed, Header, Height, MAX_BLOCK, MAX_RECORDS,
        RULES, Vote, VoteKind, is_quorum, may_decide, precommit_bytes, tolerated, validators_hash};
    BadCertificate { variants(Height{height got} Block{block got} NotAValidator{0} Twice{0} Forged{0} TooFew{votes of})
        }
    Block { literal(header records) }
    Certificate { literal(height round block signatures) methods(check) }
    Committed { literal(block certificate) }
    Header { literal(rules mesh height parent time proposer validators records state) methods(hash) }
}
module! {
    use godwit_ledger::bundle::{BadBundle, Bundle, MAGIC, MAX_BUNDLE, Proved, VERSION};
    BadBundle { variants(Magic Version{0} Malformed{0} Lineage{0} Record{0}) }
    Bundle { fields(genesis lineage attested) methods(to_bytes from_bytes check check_accepting) }
    Proved { fields(mesh record author height time index count block signers validators changes message recoveries) }
}
module! {
    use godwit_ledger::custody::{Boundary, CitedRecord, Custody, CustodyRole, CustodyTracker, Period};
    Boundary { fields(height time_ms records) }
    CitedRecord { fields(record kind) }
    Custody { fields(container name tenant periods) }
    CustodyRole { variants(Winner Owner FormerOwner Standby) methods(name) }
    CustodyTracker<fn(&godwit_protocol::record::register::Register) -> bool> { methods(new follow finish) }
    Period { fields(site site_name operator role from to) }
}
module! {
    use godwit_ledger::failover::{Copied, CopyOrder, Effect, Failover, Input, Lease, Now, RecoveryOrder, RecoveryResult,
        StandbyDoubt, Stored, may_pass_on, yields_after_reboot};
    Copied { variants(Stored StandbyFailed Failed) }
    CopyOrder { fields(container epoch standby term lease_membership recovery) }
    Effect { variants(KeepLongestLease{0} Send{0 1} Append{0} Fence{0 1 2} Suspend{0} Copy{0} Activate{0 1} Evict{0}
        Vet{0 1} Recover{0} KeepVerdict{0}) }
    Failover { methods(new set_standby_doubts set_awaits_engine set_pledged step lease copy is_activating has_verdict
        has_last_copies) calls(T::with_verdicts(any(), []);) }
    Input { variants(Tick Message{0 1} Fenced{0 1 2} Copied{0 1} Outdated{0} Stored{0} Activated{0 1 2} Evicted{0 1}
        Restarting{0} Stopping Reexecuting{0 1} Unfenced{0} Vetted{0 1} Attempted{0 1} Rebooted{container
        are_copies_stale}) }
    Lease { literal(until membership) }
    Now { literal(wall uptime) methods(after) }
    RecoveryOrder { fields(container epoch record is_own_copy is_stopped may_restart has_fence) }
    RecoveryResult { variants(Up{0 1} Failed{0} Unclear) }
    StandbyDoubt { variants(Unreported Unready) }
    Stored { literal(longest_lease copies activated) }
}
module! {
    use godwit_ledger::fleet::{Duty, Failure, Fleet, FleetMember, FleetRevision, KEEPERS, Lane, LocalView, Rollout,
        SpareAddress, Turn, duties};
    Duty { variants(Record{0} Prepare{0} Bid{revision is_open} Fill{0 1} Update{0 1 2} Judge{0 1 2} Stop{0} Start{0}
        Remove{0} Move{0}) }
    Failure { fields(revision slot site reason at) }
    Fleet { fields(id name version terms is_removed revisions rollout members turns obstacles spares) methods(vacancy
        is_crowded newcomer holder is_turn_current revision target home policy revision_to_fill exclusion allows
        allowed_sites members_in members_at slot_of is_for member_attributes spare_address) }
    FleetMember { fields(slot stage) }
    FleetRevision { fields(number release home at keepers has_passed failure) }
    Lane { variants(Revision{0} Vacancy Slot{0} Silence{0}) methods(of_claim) }
    () { of_trait(LocalView: [] is_accepting is_draining has_movable is_prepared has_stopped is_asleep served_clients
        silence) }
    Rollout { fields(target fallback is_rollback is_paused cause failures) }
    SpareAddress { fields(address) }
    Turn { fields(site revision fills begins is_overdue) }
}
module! {
    use godwit_ledger::frames::{Frames, Framing, HEADER, Kind, MAX_ENTRY, TooLong, Unreadable,
        is_empty_of_another_version, is_unbegun, read, read_but};
    Frames { fields(framing entries end) }
    Framing { methods(new header frame) }
    TooLong { fields(0) }
    Unreadable { variants(Kind Damaged{0}) }
}
module! {
    use godwit_ledger::genesis::{BadGenesis, Genesis, MAX_FOUNDERS, VersionedGenesis, is_key};
    BadGenesis { variants(Validators{0} Order Range{0 1} Key{0} ClockBound{0} Rules{0}) }
    Genesis { literal(name founded network prefix clock_bound_ms members) methods(mesh check min_window admits) }
    VersionedGenesis { literal(rules body) methods(of_mesh mesh check) }
}
module! {
    use godwit_ledger::harness::{Chance, Network, Site, Weather};
    Chance { methods(new draw below per_mille) }
    Network { fields(sites trace messages crashes) methods(new now height state chain is_silent submit input crash start
        lose_disk has_signed cut heal clear_up run) calls(T::run_until(any(), any(), |_| true);) }
    Site { fields(events refused offences accusations) }
    Weather { literal(delay jitter lost doubled crashes skew) methods(FAIR FOUL) }
}
module! {
    use godwit_ledger::light::{bundle, certified_record, excerpt, validator_chain};
}
module! {
    use godwit_ledger::light::bundle::{BadBundle, Bundle, MAGIC, MAX_BUNDLE, Proved, VERSION};
}
module! {
    use godwit_ledger::light::certified_record::{BadAttested, CertifiedRecord};
}
module! {
    use godwit_ledger::light::excerpt::{CONTAINERS_MAX, Excerpt, MEMBERS_MAX};
    Excerpt { methods(is_of rules membership_epoch members enrollment containers) }
}
module! {
    use godwit_ledger::light::validator_chain::{BadLineage, BadLink, MAX_LINKS, Undecided, ValidatorChain, Validators,
        after, leads_to, link};
    BadLineage { variants(Genesis{0} Link{index height source}) }
    BadLink { variants(Record{0} Idle Recovery{0}) }
    Undecided { variants(Rules{0} Mesh{0} Height{since got} Validators{want got} Certificate{0}) }
    ValidatorChain { literal(links) methods(follow follow_from follow_accepting) }
    Validators { methods(founding founded of mesh since sites recoveries check follow follow_accepting) }
}
module! {
    use godwit_ledger::lineage::{BadLineage, BadLink, Lineage, MAX_LINKS, Undecided, ValidatorChain, Validators, after,
        leads_to, link};
}
module! {
    use godwit_ledger::merkle::{Inclusion, MAX_PATH, prove, records_root, root, verify};
    Inclusion { literal(index count path) }
}
module! {
    use godwit_ledger::mesh_time::{agreed_offset};
}
module! {
    use godwit_ledger::neighbourhood::{Effect, Neighbourhood};
    Effect { variants(Keep{0} Watch{0} Greet{0} FetchSummaries{0}) }
    Neighbourhood { methods(new set_connected fetch_failed asked is_neighbour audience step) }
}
module! {
    use godwit_ledger::pending::{Conflict, MAX_PENDING, PendingChanges, Resolution, renamed_volume, subject,
        with_suffix};
    Conflict { fields(container name resolution) }
    PendingChanges { methods(len is_empty iter containers push project restarts restarted next) }
    Resolution { variants(Renamed{0} Readdressed{0} VolumeRenamed{0} Refused{0}) }
}
module! {
    use godwit_ledger::proof::{Inclusion, MAX_PATH, prove, records_root, root, verify};
}
module! {
    use godwit_ledger::quorum::{Quorum};
    Quorum { methods(above_two_thirds two_thirds claimed_by needed validators is_met spare may_decide) }
}
module! {
    use godwit_ledger::record::{MAX_LIFETIME_MS, MAX_RECORD, Record, SEQUENCE_WINDOW, SignedRecord, VerifiedRecord,
        measure, record_id};
    Record { fields(sequence expires message) }
}
module! {
    use godwit_ledger::recover::{Accepted, Break, build, certify, check_signed, doubts, plan, recovery_in, recovery_of,
        sign, sign_tip};
    Accepted { fields(hashes operators) methods(under has_plan has) calls(T::new([], []);) }
    Break { fields(height block) methods(at) }
}
module! {
    use godwit_ledger::refusal::{Refusal, VolumeObstacle};
    Refusal { variants(TooLarge{size} Expired{expires at} LifetimeTooLong{expires at} NotAMember{0} Observer{0}
        Suspended{0} SequenceUsed{sequence} SequenceOld{sequence top} SequenceAhead{sequence top} BlockFull
        ContainerKnown{0} UnknownContainer{0} AddressOutside{0} AddressTaken{address container} ModeOfKind{stateful
        mode} NothingDepends{0} ClientTwice{0} MeshFull{0} TooManyContainers{0} NotTheOwner{0} OfferOpen{0}
        WrongEpoch{current got} TooManyOffers{0} NamedTwice{0} NamedSource NamedNotEligible{0} TooFewNamed{got least}
        WindowTooShort{got least} WindowTooLong{0} NotItsClient{0} ReportForged ReportTwice{0} ReportStale{made at}
        ReportAhead{made at} UnknownOffer{0} OwnOffer BiddingOver NotAwarded AlreadyBid AlreadyDeclined TooManyBids{0}
        NotNamed WrongAttempt{current got} NotTheWinner NotAParty AlreadyReady AlreadyReceived NotReceived
        WinnerDeclines YieldNotBySource{0} YieldOffer YieldAttempt{0} YieldTarget{0} YieldEpoch{0} YieldForged
        NotTheSource NotAValidator ApproverNotAValidator{0} ApprovedTwice{0} ApprovedOther{0} ApprovalForged{0}
        TooFewApprovals{votes of} WrongMembership{current got} MembershipPending NoChange UnknownMember{0} NotAKey{0}
        Validators{0} TooManyMembers{0} KeyUsed{0} RotationForged PartyOf{site offer} NoContradiction EvidenceForged
        EvidenceAhead{height next} EvidenceOld{height least} NoVoteThen{site height} AlreadySuspended{0}
        NeedsRules{needed rules} NoUpgrade{rules} UnknownRules{0} Parameter{0} BidAttributes{most} ClientKnown{0}
        UnknownClient{0} AddressOfClient{address client} TooManyClients{0} NotItsHome{0} Profile{0} ProfileHome
        ProfileKnown UnknownProfile ForeignProfile{0} TooManyProfiles{0} MalformedHome HomeNotAuthor{0}
        MandateOfOther{0} MandateForged NameTaken{0} TooFewToProtect{0} CheckpointInterval{least most} NothingToResume
        CannotFence NotProtected{0} NotTheStandby NotSuspected JustRefuted StaleCheckpoint CheckpointForged WasStopped
        FormerLeases{0} HasLeftover Recovering{0} TooFewForProtected{0} Excluded{0} BadConstraints ForeignContainer{0}
        PinnedAndProtected MandateVoid TooManyRevocations{0} TooManyDeclarations HostBound BadGroup GroupChanged{0}
        ForeignGroup GroupMode{0} GroupMoving GroupRecovering GroupFull NotTheLeader{0} NetworkInUse{0} NotTheReviser{0}
        RevisionForged StaleRevision NotRevisable{0} RevisionTooLarge NeedsPin OnTrial{0} NotOnTrial{0} NotRestorable{0}
        StandbyBehind Seating{0} Recovery{0} Banned{0} InDoubt{0} NotInDoubt NotByConsensus Volume{0 1} Fleet{0}
        ProviderChanged) methods(may_pass_later) }
    VolumeObstacle { variants(UsedBy{0} KeptAt{0} LostAt{0} AlsoAt{0} NotAllowed Changed BadName TooMany) }
}
module! {
    use godwit_ledger::replica::{Adopted, BadWal, Commit, Config, Effect, Full, Input, LedgerMessage, MAX_BLOCKS,
        MAX_RECORDS_SENT, Mention, NotAppended, Offence, Polka, Proposal, Proposed, Replica, Rounds, SignedVote,
        TimerToken, Unfollowed, is_over};
    Adopted { literal(offer chunks state) }
    BadWal { variants(Malformed{index source} StoreBehind{index found stored}) }
    Commit { literal(committed state events records) methods(new) }
    Config { literal(key forgot archives kept) methods(new) }
    Effect { variants(WalAppend{0} WalSync Send{to message} Broadcast{0} Announce{to message} SetTimer{token after}
        CancelTimers Commit{0} ServeBlocks{to from most} Refused{id why} Gossip{0} Misbehaved{site what} Halt{why}
        Accuse{0} Follow{0} StoreSync ServeSnapshot{to trusted} ServeChunk{to height index} KeepOffer{0} KeepChunk{index
        bytes} DropDownload Adopt{0}) }
    Input { variants(Start Submit{0} Record{0} Message{from message} Timer{0} Connected{0} Disconnected{0} Tick
        Reach{site height} Records{0}) }
    LedgerMessage { variants(Vote{vote eager} Proposal{0} RecordsWanted{block places} RecordsGiven{block records}
        Polka{0} Rounds{0} Status{height tip} Fetch{from most} Blocks{0} Records{0} Pruned{base} SnapshotWanted{trusted}
        Snapshot{0} ChunkWanted{height index} Chunk{height index bytes} Subscribe{height} Unsubscribe) methods(decode
        encode name) }
    Mention { variants(Known{0} Whole{0}) }
    NotAppended { variants(Refused{0} Full{0} Malformed{0}) methods(is_final) }
    Offence { variants(ForgedVote ForgedProposal NotTheProposer{0} NotAValidator{0} OtherBlock OthersBlock OtherRecords
        BadPolka{0} BadRounds{0} AbsurdRound BadBlock{0} Clock{got now} BadCertificate{height source}
        BadCommitted{height source} ForgedRecord{0} Equivocation{0} OtherBlocks BadOffer{0} BadSnapshot BadChunk)
        methods(name) }
    Polka { literal(height round block signatures) }
    Proposed { literal(proposal header records) methods(whole block) }
    Replica { methods(verifies_all needed_sites feeder lacks_archive give_up_archive abstains has_forgotten has_its_past
        is_current is_behind knows accept pledge is_pledged unfollowed new state site step) }
    Rounds { literal(height round skip votes) }
    TimerToken { literal(0) }
    Unfollowed { variants(Unaccepted{0} QuorumHeard{0}) }
}
module! {
    use godwit_ledger::rules::{Applied, BadBlock, build, validate, verify_records};
    Applied { literal(state events records) }
    BadBlock { variants(Rules{0} Mesh{0} Height{want got} Parent{want got} Time{parent got} Validators{want got}
        Proposer{0} TooLarge{0} Malformed{index source} Forged{index source} Unverified{0} Order{0} Twice{0}
        Records{want got} Empty Refused{index id source} State{want got} WrongRules{want got} NotAlone{0})
        methods(is_by_its_hash) }
}
module! {
    use godwit_ledger::seats::{Seats, Sighting, are_used_up};
    Seats<'static, fn(&godwit_protocol::SiteId) -> Sighting> { methods(new next_change check) }
    Sighting { fields(is_connected is_caught_up willingness silence is_relayed failures) }
}
module! {
    use godwit_ledger::state::{Auction, Author, BadSnapshot, Container, Enrollment, FormerValidators, Holder,
        KeptVolume, Leftover, MemoryLoss, OfferAttributes, OpenRecovery, Phase, Protected, Seat, Standby,
        StandbyAuction, Standing, State, StoredProfile, StoredRevision, Succession, TakenOver, Tried, VolumeOrigin,
        VolumeStatus, VolumeUser, operations};
    Auction { fields(source body opened closes bids declines award attempt phase) methods(winner receiver is_party
        has_answer is_answered) }
    Author { methods(next) }
    BadSnapshot { variants(Cut{chunk} Chunk{chunk source} Mesh{0} Root{want got} NotCanonical Rules{0}) }
    Container { literal(owner epoch register open last_done) }
    Enrollment { fields(name address home attributes) }
    FormerValidators { fields(membership validators) }
    Holder { fields(site term former_owners tried) methods(is_own is_checkpoint) }
    KeptVolume { fields(entry status origin came_from) methods(is_live name tenant step) }
    Leftover { fields(site container) }
    MemoryLoss { fields(record at site reason) }
    OfferAttributes { fields(offer bids) }
    OpenRecovery { fields(term is_stopped since passed) }
    Phase { variants(Bidding Awarded Ready Received) }
    Protected { fields(protection standby auction) }
    Seat { fields(since until suspended) methods(from covers) }
    Standby { fields(site term former_owners) }
    StandbyAuction { fields(round closes needs named bids) }
    Standing { fields(suspicion refuted last_takeover) methods(has_refuted) }
    State { methods(excerpt containers_of container_count_of protected_of protected_by offers_of takeovers_of quorum
        quorum_of may_lower_quorum wanted_validators validator_silence is_banned banned last_recovery in_doubt rules
        parameters neighbourhood_bound revised_containers strategy discount container_attributes offer_attributes
        clients client client_at profiles profile site_extensions needed_for_upgrade lease_time protected protections
        all_protected standby standing suspicion takeover takeovers leftovers has_leftover former_validators fleets
        fleet fleet_named fleet_of fleet_revision may_define_fleets commands_fleet may_read_fleet operator_of_client
        may_relabel spare_at group leader group_members network_provider group_named home is_name_taken name_scope
        operator_scope first_name_scope provider next_provider_version known open revision last_revision trial
        member_on_trial trials revisions previous_revision revision_of_copy revision_images next_revision is_suspended
        seat roles chunks encode decode records_recoveries succession successions recovery holders frozen_source
        keeps_checkpoint keeps_own_copy protector may_inherit was_abandoned declaration revoked_mandate operator_of
        identity identities is_replaced is_void constraints exclusion allows must_stay records_volumes has_volumes_of
        volumes_of volume_users volumes_in_use kept_volume volumes_kept_at volumes_kept_in volume_scopes operator_scopes
        is_volume_lost volume_user genesis founded mesh founding height time header tip root validators validators_hash
        membership_epoch members member_count member is_eligible containers container_count changed_containers
        has_registry_of container container_at offers offer_count offer next_sequence min_window due check
        check_mesh_change judge defined_fleet check_may_join check_group_operator check_may_leave check_change
        check_recovery_plan check_reviser check_may_revise check_revision check_protection check_copy abandoned
        check_volume) calls(T::from_chunks::<Vec<u8>>(any(), any()); T::free_address(any(), any(), |_| true);) }
    StoredProfile { fields(home profile attributes) }
    StoredRevision { fields(number image profile attributes at by changed restarts returns_to outcome) }
    Succession { fields(confirmed holders recovery owned_since standby_needs passing copy_taken memory_loss) }
    TakenOver { fields(record from checkpoint) }
    Tried { variants(Nothing Resume Restart) }
    VolumeOrigin { variants(Container{0 1} Upgrade Declared) }
    VolumeStatus { variants(Kept Yielded{0} Lost Moved GivenUp) }
    VolumeUser { fields(site commands_for) methods(may_use) }
}
module! {
    use godwit_ledger::store::{Archive, Blocks, Damage, Disk, MIN_RETAINED, Memory, NEWEST_SCHEMA, OFFERED_EVERY, Place,
        SNAPSHOT_EVERY, Store, StoreError};
    Archive { methods(open raw page block events locate find prove base) }
    Damage { variants(Malformed{0} Snapshot{0} Block{0}) }
    Disk { methods(fetched keep_offer keep_chunk drop_download prune offer chunk adopt open open_versioned events raw
        find prove archive follow sync) }
    Place { fields(height index) }
    () { of_trait(Store: [] height base commit block locate lineage serve answer blocks) }
    StoreError { variants(Locked{path source} Database{what path source} OtherMesh{path want found} Damaged{path what
        source} OtherVersion{path source} Order{last got} TooNew{path schema}) methods(is_loss) }
}
module! {
    use godwit_ledger::sync::{SNAPSHOT_GAP, snapshot};
}
module! {
    use godwit_ledger::sync::snapshot::{BadOffer, Kept, MAX_CHUNK, MAX_CHUNKS, Offer, chunk_hash};
    BadOffer { variants(Empty Behind{0} Link{height source} Undecided{0}) }
    Kept { literal(offer chunks) }
    Offer { literal(header certificate lineage chunks) methods(check content) }
}
module! {
    use godwit_ledger::testing::{CLOCK_BOUND, FOUNDED, Mesh, abort, bid, client_key, container, decline, done, failover,
        fat_offers, key, member, offer, ready, register, site};
    Mesh { fields(genesis state now chain proposer signers) methods(new founded_at at_rules amendment with sign sign_as
        id id_of commit commit_due commit_what_holds judge certify say refusal refusal_of offered awarded received
        receipt receipt_of report reclaim membership rotation vote evidence accuse mobility) }
}
module! {
    use godwit_ledger::testing::failover::{checkpoint, protected, protected_at, seek, standby_bid, takeover};
}
module! {
    use godwit_ledger::wal::{KIND, Opened, Unreplaced, Wal, WalError, replace};
    Opened { fields(wal entries torn) }
    Unreplaced { fields(uncertain source) }
    Wal { methods(found append sync reset) calls(T::open(any(), |_| true);) }
    WalError { variants(Io{what path source} Corrupt{path at} Lost{0} NotALog{0} TooLong{0} Failed{0}) methods(is_loss)
        }
}
