//! The public paths of `godwit_protocol` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_protocol::{Address, Bytes, ClientId, ContainerId, Dbm, Epoch, Event, FleetId, Forged, Hash, IS_SOUND,
        ImageId, LayerId, Malformed, MeshId, Message, MilliCpu, Millis, OfferId, OperatorId, PerMille, ProfileId,
        RecordId, Signable, Signature, Signed, SiteId, Time, Verified, abort, actor, application, attributes, auction,
        availability, award, bid, bounded, capacity, cluster, codec, constraints, container, decode, delay, device,
        done, effect, encode, event, evidence, fleet, group, handoff, id, manifest, membership, message, neighbourhood,
        offer, operator, parameters, planted, policy, profile, protection, receipt, record, register, report, seats,
        signed, site, sleep, units, vehicle, version, volume, vote, word, yield_};
    Address { literal(0) }
    Bytes { literal(0) methods(plus minus) }
    ClientId { literal(0) methods(short) }
    ContainerId { literal(0) methods(short) }
    Dbm { literal(0) methods(plus minus) }
    Epoch { literal(0) methods(plus minus next) }
    Event { variants(Registered{owner register} Retired{owner container} Opened{offer source body closes}
        BidPlaced{bidder bid} Declined{offer site reason} Awarded{offer award} Passed{offer attempt winner reason}
        Readied{offer attempt} Received{offer attempt container owner epoch} Closed{offer done} Ended{offer reason}
        Returned{offer container owner epoch possible_loss} MembershipChanged{change} Punished{site height sentence}
        Amended{change} ContainerTagged{container attributes} OfferTagged{offer attributes} ClientChanged{change}
        Scored{offer policy cards} Protected{container protection} StandbyAppointed{container standby} Suspicion{site
        by} TakenOver{record container from owner epoch checkpoint} PassedOn{record container from owner epoch
        is_own_copy reason} Recovered{record container site outcome} MemoryLost{record container site reason}
        Identified{site identity} Excluded{offer sites} Followed{container leader owner epoch} Revised{container number
        image profile} RevisionStatus{container number outcome} QuorumRecovered{plan}) methods(offer) }
    FleetId { literal(0) methods(short port_holder) }
    Forged { variants(NoKey{0} NoMatch{0 1} Malformed{0}) }
    Hash { literal(0) methods(short ZERO of of_parts) }
    ImageId { literal(0) methods(short) }
    LayerId { literal(0) methods(short) }
    Malformed { variants(Empty TooLong{0} Version{0} Invalid{0} Trailing{0} NotCanonical) }
    MeshId { literal(0) methods(short) }
    Message { variants(Register{0} Retire{0} Offer{0} Bid{0} Decline{0} Ready{0} Receipt{0} Abort{0} Done{0} Reclaim{0}
        Membership{0} Evidence{0} Amend{0} Tagged{0} Client{0} Profile{0} Failover{0} Trust{0} Revision{0} Recover{0}
        Volume{0} Fleet{0} User{0}) methods(name since_rules untagged attributes with_attributes offer sets_time_back) }
    MilliCpu { literal(0) methods(plus minus) }
    Millis { literal(0) methods(plus minus) }
    OfferId { literal(0) methods(short) }
    OperatorId { literal(0) methods(short) }
    PerMille { literal(0) methods(plus minus of) }
    ProfileId { literal(0) methods(short) }
    RecordId { literal(0) methods(short) }
    () { of_trait(Signable: [Author] DOMAIN) }
    Signature { literal(0) }
    Signed<godwit_protocol::yield_::Yield> { literal(body author signature) methods(sign verify verify_with) }
    SiteId { literal(0) methods(short) }
    Time { literal(0) methods(after since) }
    Verified<godwit_protocol::yield_::Yield> { methods(unsigned into_signed) }
}
module! {
    use godwit_protocol::abort::{Abort, NeverYielded, Reclaim, ReclaimApproval, Then};
    Abort { literal(offer attempt then reason) }
    Reclaim { literal(offer approvals) }
    ReclaimApproval { literal(offer epoch) }
    Then { variants(Next End) }
}
module! {
    use godwit_protocol::actor::{Actor, LogEntry, Via};
    Actor { fields(name via site entry) methods(of named_in) }
    LogEntry { fields(sequence time) }
    Via { variants(Password Token Oidc Socket{0} Kubernetes) }
}
module! {
    use godwit_protocol::application::{AddedCapabilities, MAX_ALIASES, MAX_NAMED_VOLUMES, Naming};
    AddedCapabilities { literal(0) }
    Naming { fields(project aliases volumes) }
}
module! {
    use godwit_protocol::attributes::{Attribute, Attributes, BadAttributes, MAX_ATTRIBUTES, MAX_BYTES, Tag};
    Attribute { literal(tag critical value) }
    Attributes { methods(NONE new merged fixed revisable revised unknown_critical bytes is_empty)
        calls(T::with::<godwit_protocol::operator::Home>(any(), any());
        T::try_with::<godwit_protocol::operator::Home>(any(), any());
        T::without::<godwit_protocol::operator::Home>(any()); T::get::<godwit_protocol::operator::Home>(any());
        T::has::<godwit_protocol::operator::Home>(any());) }
    BadAttributes { variants(Order TooLarge) }
    () { of_trait(Tag: [] TAG CRITICAL) }
}
module! {
    use godwit_protocol::auction::{award, close, close_by, score};
}
module! {
    use godwit_protocol::auction::award::{Award, Ranked};
    Award { literal(ranking) methods(winner) }
    Ranked { literal(site score) }
}
module! {
    use godwit_protocol::availability::{MAX_WITNESSED, MILLION, Outlook, Witnessed};
    Outlook { literal(failures down_ppm) methods(availability_ppm worse) }
    Witnessed { methods(of is_empty) calls(T::worst([], any());) }
}
module! {
    use godwit_protocol::award::{Award, Ranked};
}
module! {
    use godwit_protocol::bid::{Bid, Decline, Reason};
    Bid { literal(offer same_network load downtime_ms total_ms) }
    Decline { literal(offer attempt reason) }
    Reason { variants(Cpu Memory Gpu Draining Architecture CpuFeature{0} Kernel Criu Image{0} Failed{0} Silent Operator
        Downtime{0} GpuState) }
}
module! {
    use godwit_protocol::bounded::{List, Text, TooLong};
    List<u8, 1> { methods(new into_inner) calls(T::first([]);) }
    Text<1> { methods(new clipped as_str) }
    TooLong { fields(got most) }
}
module! {
    use godwit_protocol::capacity::{Capacity, MAX_RELAYS, Platform, Share};
    Capacity { literal(sequence at address network cpu memory gpu platform accepting height relays) }
    Platform { literal(architecture cpu_features kernel criu) }
    Share<u16> { literal(total used reserved) methods(free) calls(Share::<godwit_protocol::MilliCpu>::load_with;
        Share::<godwit_protocol::Bytes>::load_with;) }
}
module! {
    use godwit_protocol::cluster::{ClusterNode, PodHome};
    ClusterNode { literal(cluster node) }
    PodHome { literal(cluster namespace) }
}
module! {
    use godwit_protocol::codec::{LIMIT, Malformed, VERSION, decode, encode};
}
module! {
    use godwit_protocol::constraints::{BadLabel, Constraints, Exclusion, HostBound, Label, MAX_LABELS, MAX_OPERATORS,
        MAX_REQUIREMENTS, MAX_SITES, Requirement, SiteIdentity};
    Constraints { literal(pinned sites operators require) methods(is_empty check) }
    Exclusion { variants(Pinned Sites Operators Label{0}) }
    Label { literal(key value) }
    Requirement { literal(label negated) }
    SiteIdentity { literal(operator labels) }
}
module! {
    use godwit_protocol::container::{Image, Kind, MAX_CPU_FEATURES, MAX_LAYERS, Mode, Needs, Profile};
    Image { literal(id reference) }
    Kind { variants(Stateless Stateful) }
    Mode { variants(Restart StopAndCopy PreCopy PostCopy Hybrid) methods(uses_precopy completes_before_resume
        uses_postcopy name copies_ahead fills_late fills_first) }
    Needs { literal(architecture cpu_features kernel criu image) }
    Profile { literal(cpu memory gpu kind mode max_delay_ms max_downtime_ms max_dependency_ms) methods(protected) }
}
module! {
    use godwit_protocol::delay::{CPU_STEP, Curve, DelayModel};
    Curve { variants(Exponential{a_us rate_milli} Inverse{a_us b_us}) methods(delay_us) }
    DelayModel { literal(curve least_cpu most_cpu margin) methods(new delay cpu_for limit_for) }
}
module! {
    use godwit_protocol::device::{BidDevices, Build, DEVICE_RULES, Device, DeviceKind, DeviceNeeds, DeviceUser, GPU,
        Hooked, HostDevices, MAX_KINDS, MoveWay, OfferedDevices, Portion, SiteDevices};
    BidDevices { fields(way devices) }
    Build { literal(driver model) }
    Device { literal(kind name build has_checkpoints load memory used_memory is_unified reserved) methods(usage
        has_room) }
    DeviceNeeds { fields(kinds portion) methods(gpus of each choose fits) }
    DeviceUser { literal(devices builds holds may_checkpoint has_hook_mounts used) }
    Hooked { fields(releases) }
    HostDevices { literal(devices users) }
    MoveWay { variants(Alive Driver Hooks Restart) }
    OfferedDevices { fields(builds reserved used holds keeps has_hooks may_checkpoint) methods(way) }
    Portion { literal(share memory) methods(WHOLE plus) }
    SiteDevices { fields(0) }
}
module! {
    use godwit_protocol::done::{Done, Spans};
    Done { literal(offer spans bytes late_root) }
    Spans { literal(prepare_ms freeze_ms collect_ms send_ms pull_ms commit_ms switch_ms restore_ms fill_ms total_ms)
        methods(still standstill) }
}
module! {
    use godwit_protocol::effect::{Effect, Notice, Power, Step, What};
    Effect { variants(Journal{0} Append{0} Yield{to body} Say{to word} Do{0} Renew Gossip{0} Tell{0} Announce{0}
        Power{0} Summarise{0 1}) }
    Notice { fields(offer what) }
    Power { variants(Sleep Wake WakePeer{0}) }
    Step { variants(Serving Prepared Freezing Frozen Yielded YieldReceived Fetched Restored Resuming Resumed Filled
        Thawing Thawed Discarded Released) }
    What { variants(Step{0} Failed{0 1} Undecided Dependent{0} Unclear{0}) }
}
module! {
    use godwit_protocol::event::{EndReason, Event};
    EndReason { variants(NoBids NoneLeft{0} Aborted{0} OwnerLost) }
}
module! {
    use godwit_protocol::evidence::{Evidence, Penalty, Sentence};
    Evidence { variants(Votes{0 1} Proposals{0 1}) methods(culprit height round is_contradiction verify) }
    Penalty { variants(Removed Suspended) }
}
module! {
    use godwit_protocol::fleet::{FleetSlot, MAX_PAUSE, MAX_REPLICAS, OnFailure, RolloutPolicy, Rule, Slot, Terms};
    FleetSlot { fields(fleet slot revision) }
    OnFailure { variants(RollBack Pause Continue) }
    RolloutPolicy { literal(parallelism delay monitor starts_first tolerated on_failure) }
    Rule { variants(Replicas{0} EverySite EachClient) }
    Slot { variants(Replica{0} Site{0} Client{0}) methods(client fleet_name name) }
    Terms { literal(rule constraints clients per_site replace_after update rollback is_stopped) methods(new) }
}
module! {
    use godwit_protocol::group::{GroupMember, MAX_GROUP_MEMBERS};
    GroupMember { fields(name leader network) methods(of) }
}
module! {
    use godwit_protocol::handoff::{Action, Effect, Input, JournalEntry, Notice, Open, Outcome, Patience, Promise,
        Source, Stage, Step, Target, Task, Timeouts, What, direct, files, manifest, source, target, yield_};
    Action { variants(Serve{target} Prepare{source} Freeze{target} Fetch{source root} Restore Resume Fill{source}
        Discard Thaw Release) }
    Input { variants(Tick Ledger{0 1} Outcome{0 1} Yielded{0} Preparing{0} Taken Parted Arrived{0} Near Withdraw{0}) }
    JournalEntry { variants(Bid{offer container} Freeze{offer container attempt} Yield{0} Receipt{attempt yielded}
        Resume{offer} Abort{offer} Closed{offer} Renounce{offer container}) methods(offer container) }
    Open { literal(id source body award bidders attempt stage) }
    Outcome { variants(Serving Prepared Frozen{root bytes freeze collect} Fetched{bytes} Restored Resumed Filled{bytes
        late_root} Settled Failed{0} Unclear{0}) }
    Patience { literal(ready prepare fresh receipt bytes_per_ms yield_ again) }
    Source { methods(recover settle open ahead_of_time is_ahead awaits_client container winner is_over is_frozen step) }
    Stage { variants(Bidding Awarded Ready Received) }
    Target { methods(recover settle bid source container is_over is_reserving runs) calls(T::step(any(), any(), any(),
        || any());) }
    Task { fields(offer container action) }
}
module! {
    use godwit_protocol::handoff::direct::{DirectMessage};
    DirectMessage { variants(Yield{0} Report{0} ImageWanted{offer} Preparing{offer attempt} Attachment{0} Fix{0}
        Failover{0} News{0}) }
}
module! {
    use godwit_protocol::handoff::files::{FileMove, MayRestart, RestartOnDrain};
    FileMove { fields(is_stopped may_restart is_asleep) methods(keeps_memory) }
}
module! {
    use godwit_protocol::handoff::manifest::{BadManifest, CHUNK, File, MAX_CHUNKS, MAX_FILES, Manifest};
    BadManifest { variants(Path{0} Twice{0} Chunks{0 1}) }
    File { literal(path size chunks) }
    Manifest { literal(files) methods(root bytes check) }
}
module! {
    use godwit_protocol::handoff::source::{Source};
}
module! {
    use godwit_protocol::handoff::target::{Target};
}
module! {
    use godwit_protocol::handoff::yield_::{Yield};
    Yield { literal(offer attempt target epoch freeze_ms collect_ms root) }
}
module! {
    use godwit_protocol::id::{ClientId, ContainerId, FleetId, Hash, ImageId, LayerId, MeshId, NotAnId, OfferId,
        OperatorId, ProfileId, RecordId, SiteId};
}
module! {
    use godwit_protocol::manifest::{BadManifest, CHUNK, File, MAX_CHUNKS, MAX_FILES, Manifest};
}
module! {
    use godwit_protocol::membership::{Change, MAX_VALIDATORS, Member, Membership, Proposal, Role, Rotation};
    Change { variants(Put{0} Remove{0} Rotate{0}) }
    Member { literal(site role name addresses) }
    Membership { literal(proposal approvals) }
    Proposal { literal(epoch change) }
    Role { variants(Validator Member Observer) }
    Rotation { literal(old) }
}
module! {
    use godwit_protocol::message::{Message, abort, amendment, bid, client, done, evidence, failover, fleet, membership,
        offer, profile, quorum_recovery, receipt, recovery, register, revision, tagged, trust, user, volume};
}
module! {
    use godwit_protocol::message::abort::{Abort, NeverYielded, Reclaim, ReclaimApproval, Then};
}
module! {
    use godwit_protocol::message::amendment::{Amendment, MeshChange, MeshProposal};
    Amendment { literal(proposal approvals) }
    MeshChange { variants(Upgrade{rules} Parameters{0} Abandon{site restart} Seats{0} SetTimeBack Reclaim{container})
        methods(since_rules) }
    MeshProposal { literal(epoch change attributes) }
}
module! {
    use godwit_protocol::message::bid::{Bid, Decline, Reason};
}
module! {
    use godwit_protocol::message::client::{ClientChange, ClientLabels, ClientRecord, EnrolledBy};
    ClientChange { variants(Enroll{client name address} Unenroll{client} Bind{container clients}) }
    ClientLabels { fields(0) }
    ClientRecord { literal(change attributes) }
    EnrolledBy { fields(0) }
}
module! {
    use godwit_protocol::message::done::{Done, Spans};
}
module! {
    use godwit_protocol::message::evidence::{Evidence, Penalty};
}
module! {
    use godwit_protocol::message::failover::{FailoverChange, FailoverRecord, StandbyBid, Takeover};
    FailoverChange { variants(Protect{container protection} SeekStandby{container needs named} StandbyBid{container
        round bid} AppointStandby{container round} Suspect{site} Alive{suspicion} Takeover{0} Evicted{container}
        LeasesEnded{membership} ConfirmCopy{container term} PassOn{0} TakeBack{0} Recovered{0}) methods(container name)
        }
    FailoverRecord { literal(change attributes) }
    StandbyBid { literal(same_network load) }
    Takeover { literal(epoch suspicion checkpoint approvals) }
}
module! {
    use godwit_protocol::message::fleet::{Definition, FleetChange, FleetRecord, Release, SlotBid, Stage, Target,
        Verdict};
    Definition { literal(version name tenant terms target) }
    FleetChange { variants(Define{0} Remove Keep{0} Bid{0} Claim{0 1} End{0 1 2} Stage{0 1} Obstacle{0 1} Silent{0 1})
        methods(of) }
    FleetRecord { literal(fleet change attributes) }
    Release { literal(digest image profile attributes changed is_unique) }
    SlotBid { literal(room network load) }
    Stage { variants(Trial Serving Withdrawn Resting Leaving) }
    Target { variants(Same New{0} Stored{0}) }
    Verdict { variants(Passed Failed{0} Released) }
}
module! {
    use godwit_protocol::message::membership::{Change, MAX_VALIDATORS, Member, Membership, Proposal, Role, Rotation};
}
module! {
    use godwit_protocol::message::offer::{DEFAULT_WINDOW, MAX_NAMED, MAX_WINDOW, MIN_NAMED, Offer, OfferReason};
    Offer { literal(container epoch source_address size cpu gpu memory why needs named window) methods(preferred
        approached) }
    OfferReason { variants(Overload{cpu memory} Mobility{report} Drain Manual{prefer} Approaching{report site}
        Consolidate{load} Return Displaced Unreliable) methods(is_elective is_requested follows_client) }
}
module! {
    use godwit_protocol::message::profile::{ProfileChange, ProfileRecord};
    ProfileChange { variants(Add{0} Replace{0} Remove{0}) }
    ProfileRecord { literal(home change attributes) }
}
module! {
    use godwit_protocol::message::quorum_recovery::{Consent, LastRecovery, MAX_TIPS, QuorumRecovery, RecoveryPlan, Tip};
    Consent { literal(plan) }
    LastRecovery { fields(height plan) }
    QuorumRecovery { literal(plan consents tips attributes) methods(has_signed) }
    RecoveryPlan { literal(epoch initiator lost validators) methods(id) }
    Tip { literal(plan height block) }
}
module! {
    use godwit_protocol::message::receipt::{Ready, Receipt};
    Ready { literal(offer attempt) }
    Receipt { literal(offer attempt yielded) }
}
module! {
    use godwit_protocol::message::recovery::{Explanation, PassCause, PassOn, Recovered, RecoveryOutcome, TakeBack};
    PassCause { variants(NoMemory NoStart StaleCopies) }
    PassOn { literal(container epoch cause reason) }
    Recovered { literal(container epoch outcome copy_taken) }
    RecoveryOutcome { variants(Resumed Restarted{0} Stopped) }
    TakeBack { literal(container epoch suspicion approvals) }
}
module! {
    use godwit_protocol::message::register::{ActedAt, Register, Retire};
    ActedAt { fields(0) }
    Register { literal(container name image profile address clients) }
    Retire { literal(container) }
}
module! {
    use godwit_protocol::message::revision::{ChangedFields, FIRST_REVISION, MAX_REVISIONS, Revision, RevisionChange,
        RevisionOutcome, RevisionRecord};
    Revision { literal(container epoch number expires image profile attributes changed restarts returns_to) }
    RevisionChange { variants(Begin{0} Keep{container number} RollBack{container number reason} Restore{container epoch
        number}) methods(container) }
    RevisionOutcome { variants(OnTrial Kept RolledBack{0} Lost) }
    RevisionRecord { literal(change attributes) }
}
module! {
    use godwit_protocol::message::tagged::{Tagged};
}
module! {
    use godwit_protocol::message::trust::{Declaration, KeyReplacement, MAX_REPLACEMENTS, Revocation, TrustChange,
        TrustRecord};
    Declaration { literal(mandate labels replaced) }
    KeyReplacement { literal(old new) methods(follow) }
    Revocation { literal(site) }
    TrustChange { variants(Declare{0} Revoke{0} Constrain{container constraints}) methods(container) }
    TrustRecord { literal(change attributes) }
}
module! {
    use godwit_protocol::message::user::{LogHead, MAX_PROVIDER, ProviderChoice, UserChange, UserRecord};
    LogHead { literal(log links dropped hash) }
    ProviderChoice { literal(version settings) }
    UserChange { variants(LogHead{0} Attribution{0} Provider{0}) methods(of) }
    UserRecord { literal(change attributes) }
}
module! {
    use godwit_protocol::message::volume::{MAX_DECLARED, VolumeChange, VolumeEntry, VolumeRecord, VolumeStep};
    VolumeChange { variants(Declare{volumes is_complete} Rescope{from to} Step{0 1}) }
    VolumeEntry { literal(id site since) }
    VolumeRecord { literal(change attributes) }
    VolumeStep { variants(Yield{0} Abort Receipt GiveUp{0} Forget) }
}
module! {
    use godwit_protocol::neighbourhood::{MAX_SILENT, NEIGHBOURS, News, PresentAddresses, SUMMARY_PERIOD_MAX,
        SUMMARY_PERIOD_MIN, Summary, bound, draw, salt_of, summary_period};
    News { fields(capacity announcement wants_news) }
    PresentAddresses { fields(0) }
    Summary { fields(capacity period silent report) }
}
module! {
    use godwit_protocol::offer::{DEFAULT_WINDOW, MAX_NAMED, MAX_WINDOW, MIN_NAMED, Offer, OfferReason, Why};
}
module! {
    use godwit_protocol::operator::{Home, Mandate, Realm, TenantName};
    Home { literal(site mandate tenant) methods(realm) }
    Mandate { literal(site commands) }
    Realm { variants(Operator{0} Site{0}) }
}
module! {
    use godwit_protocol::parameters::{BadParameter, DEFINITIONS, Definition, Key, MAX_PARAMETERS, Parameters, Setting,
        Value};
    BadParameter { variants(Value{key least most} Key{0} Twice{0} TooMany Name{key names}) }
    Definition { literal(key default least most names help) methods(number named default_text range_text of since_rules)
        }
    Parameters { methods(changed changed_under iter get max_open_offers max_report_age number) }
    Setting { literal(key value) }
}
module! {
    use godwit_protocol::planted::{Bug, is};
    Bug { variants(SpeakBeforeSync ReceiptTwice QuorumOffByOne AwardByArrival ResumeWithoutAbort CrashThaws StaleYield
        ClockOfReproposals ActOnLostLedger DoneBeforeFilled ForgetReservation LeaseFromAnswer ApproveWithoutWaiting
        ForgetGrants TakeoverAfterAlive DropFormerStandby EvictEarly IgnoreConstraints ReviveAfterYield) methods(ALL) }
}
module! {
    use godwit_protocol::policy::{Departure, Limits, Placement, Policy, Strategy, balance, classic, cloud, cpu_features,
        deadline, eco, facts, fits, mdp, mobility, overload, placement, reliable, reservation, room, score,
        track_record, trajectory, warm, weighted};
    Departure { fields(container why) }
    Limits { literal(cpu memory hysteresis patience dwell retry signal margin) }
    () { of_trait(Placement: [] merit admits departures tolerance offer_attributes concurrent_offers sleeps) }
    Policy { variants(Weighted Balance Eco Deadline Reliable Classic) methods(ALL name named placement) }
    Strategy { literal(policy weights eco) methods(of terms) }
}
module! {
    use godwit_protocol::policy::balance::{Balance};
}
module! {
    use godwit_protocol::policy::classic::{Classic, terms};
}
module! {
    use godwit_protocol::policy::cloud::{LONGEST_STAY, returns, stay};
}
module! {
    use godwit_protocol::policy::cpu_features::{is_needed};
}
module! {
    use godwit_protocol::policy::deadline::{Candidate, Deadline, Decision, Plan, Refusal, Request, Running, Unfit,
        decide, plan};
    Candidate { literal(site is_cloud round_trip cpu memory gpu cpu_limit memory_limit may_start containers)
        methods(load) }
    Decision { variants(Edge{0} Displace{plan victim cloud} Cloud{0} Refused{0}) }
    Plan { fields(site reuse cpu predicted) }
    Refusal { variants(TooTight{0} NoRoom) }
    Request { literal(model deadline priority most_cpu memory gpu) }
    Running { literal(container serves cpu memory gpu backlog priority deadline delay move_time) }
    Unfit { variants(TooSlow{0} Memory Cpu{0} Gpu NoStart) }
}
module! {
    use godwit_protocol::policy::eco::{Eco, EcoLimits, IDLE, LIGHT};
    EcoLimits { literal(light idle) methods(of) }
}
module! {
    use godwit_protocol::policy::facts::{ImageVariants, MAX_OMISSIONS, MAX_ROUND_TRIPS, MAX_VARIANTS, OfferFacts,
        Omission, Omissions, Quote, RoundTrips, SiteClass, SitePrefix, SiteTraits};
    ImageVariants { fields(0) methods(of) }
    OfferFacts { fields(demand audience edge_only) }
    Omission { variants(Asleep NotAccepting Platform Full Policy Outranked Silent) }
    Omissions { fields(0) methods(of) calls(T::least_named(any(), std::iter::empty());) }
    Quote { literal(class asleep latency_us warm outlook milliwatts) methods(MISSING) }
    RoundTrips { fields(0) methods(to) }
    SiteClass { variants(Edge Cloud) methods(name) }
    SitePrefix { methods(of least) }
    SiteTraits { literal(class asleep occupied red thresholds gpu milliwatts_per_core outlook stopping) }
}
module! {
    use godwit_protocol::policy::fits::{fits, has_room, restores};
}
module! {
    use godwit_protocol::policy::mdp::{SiteModel, Work, solve, solve_from};
    SiteModel { literal(enter run fails_ppm outage overloads_ppm delay) }
    Work { variants(Container{discount_ppm} Task) }
}
module! {
    use godwit_protocol::policy::mobility::{DISPLACED, FRESH, LONGEST_WAIT, Mobility, TURNED, gains, leaves};
    Mobility { variants(Reactive Predictive Off) }
}
module! {
    use godwit_protocol::policy::overload::{Candidate, Gauge};
    Candidate { literal(container cpu memory max_delay size) }
    Gauge { methods(measure is_red choose) }
}
module! {
    use godwit_protocol::policy::placement::{Departure, POLICY, Placement, Policy, Strategy};
}
module! {
    use godwit_protocol::policy::reliable::{Fallback, Reliable};
}
module! {
    use godwit_protocol::policy::reservation::{Reservation};
    Reservation { fields(cpu memory) }
}
module! {
    use godwit_protocol::policy::room::{Demand, GpuUse, Room, Thresholds};
    Demand { literal(cpu memory gpus gpu_compute gpu_memory) methods(as_registered at_least) }
    GpuUse { literal(compute memory) methods(reserve) }
    Room { literal(cpu memory gpus gpu thresholds) methods(new load load_with check reserve unreserved) }
    Thresholds { literal(cpu memory gpu gpu_memory) }
}
module! {
    use godwit_protocol::policy::score::{Bidder, MAX_POINTS, OfferContext, Part, Scorecard, Term, total,
        with_precedence};
    Bidder<'static> { literal(site bid quote attributes discount) methods(new) }
    OfferContext<'static> { literal(source body attributes container) }
    Part { variants(Predicted Preferred Cloud Signal Asleep Cluster Network Load Latency Downtime Time Warm Availability
        Risk Energy Record) methods(name describe) }
    Scorecard { literal(site terms) }
    Term { literal(part value points) calls(T::linear(any(), 0_i64, any());) }
}
module! {
    use godwit_protocol::policy::track_record::{HALF_LIFE, TrackRecord, UNDELIVERED, overrun};
    TrackRecord { methods(discount after) }
}
module! {
    use godwit_protocol::policy::trajectory::{Prediction, Trajectory};
    Prediction { fields(site eta) }
    Trajectory { methods(observe position locate gains) calls(T::next_by_signals(any(), any(), |_| true);
        T::next_by_course(any(), any(), std::iter::empty());) }
}
module! {
    use godwit_protocol::policy::warm::{Purpose, WarmCopy, WarmLimits, discount, evict};
    Purpose { variants(Obsolete Spare Awaited) methods(of) }
    WarmCopy { literal(container bytes kept purpose) }
    WarmLimits { literal(budget ttl) methods(budget_of) }
}
module! {
    use godwit_protocol::policy::weighted::{AVAILABILITY, DOWNTIME, ENERGY, LATENCY, LOAD, NETWORK, RECORD, TIME, WARM,
        Weighted, Weights};
    Weights { literal(latency load network downtime time warm availability energy record) methods(of) }
}
module! {
    use godwit_protocol::profile::{BadProfile, Instance, LEAST_CPU, MAX_DEADLINE, MAX_INSTANCES, MAX_POINTS,
        MAX_WORKLOADS, MIN_IDLE, NamedProfile, Priority, ProfileName, Service, Urgency, Workload, check_name,
        profile_id};
    BadProfile { variants(Name{0} Quota Priority Deadline Endpoint Containers Idle NoWorkload WorkloadTwice{0} Range{0})
        }
    Instance { fields(profile revision delay) }
    NamedProfile { literal(name cpu memory gpu kind priority deadline service) methods(check revision) }
    Priority { literal(0) methods(HIGHEST) }
    Service { literal(image command port publish max_containers idle move_time workloads) methods(workload) }
    Urgency { fields(profile priority) }
    Workload { literal(name model points) }
}
module! {
    use godwit_protocol::protection::{Checkpoint, ChosenPreCopy, Content, FailoverMessage, Grant, INTERVALS, LEASE,
        LEASE_MAX, LeaseRequest, Protection, Recovery, TakeoverApproval, VALIDATORS_MIN};
    Checkpoint { literal(container epoch term sequence lease_membership taken content root) }
    Content { variants(Memory Files Stopped) }
    FailoverMessage { variants(LeaseRequest{0} Grant{0} ApprovalRequest{0} Approval{0}) }
    Grant { literal(site membership nonce duration) }
    LeaseRequest { literal(nonce height membership duration) }
    Protection { literal(recovery every) }
    Recovery { variants(Restart Resume) }
    TakeoverApproval { literal(site suspicion membership) }
}
module! {
    use godwit_protocol::receipt::{Ready, Receipt};
}
module! {
    use godwit_protocol::record::{Message, abort, amendment, bid, client, done, evidence, failover, fleet, membership,
        offer, profile, quorum_recovery, receipt, recovery, register, revision, tagged, trust, user, volume};
}
module! {
    use godwit_protocol::record::abort::{Abort, NeverYielded, Reclaim, ReclaimApproval, Then};
}
module! {
    use godwit_protocol::record::amendment::{Amendment, MeshChange, MeshProposal};
}
module! {
    use godwit_protocol::record::bid::{Bid, Decline, Reason};
}
module! {
    use godwit_protocol::record::client::{ClientChange, ClientLabels, ClientRecord, EnrolledBy};
}
module! {
    use godwit_protocol::record::done::{Done, Spans};
}
module! {
    use godwit_protocol::record::evidence::{Evidence, Penalty};
}
module! {
    use godwit_protocol::record::failover::{FailoverChange, FailoverRecord, StandbyBid, Takeover};
}
module! {
    use godwit_protocol::record::fleet::{Definition, FleetChange, FleetRecord, Release, SlotBid, Stage, Target,
        Verdict};
}
module! {
    use godwit_protocol::record::membership::{Change, MAX_VALIDATORS, Member, Membership, Proposal, Role, Rotation};
}
module! {
    use godwit_protocol::record::offer::{DEFAULT_WINDOW, MAX_NAMED, MAX_WINDOW, MIN_NAMED, Offer, OfferReason};
}
module! {
    use godwit_protocol::record::profile::{ProfileChange, ProfileRecord};
}
module! {
    use godwit_protocol::record::quorum_recovery::{Consent, LastRecovery, MAX_TIPS, QuorumRecovery, RecoveryPlan, Tip};
}
module! {
    use godwit_protocol::record::receipt::{Ready, Receipt};
}
module! {
    use godwit_protocol::record::recovery::{Explanation, PassCause, PassOn, Recovered, RecoveryOutcome, TakeBack};
}
module! {
    use godwit_protocol::record::register::{ActedAt, Register, Retire};
}
module! {
    use godwit_protocol::record::revision::{ChangedFields, FIRST_REVISION, MAX_REVISIONS, Revision, RevisionChange,
        RevisionOutcome, RevisionRecord};
}
module! {
    use godwit_protocol::record::tagged::{Tagged};
}
module! {
    use godwit_protocol::record::trust::{Declaration, KeyReplacement, MAX_REPLACEMENTS, Revocation, TrustChange,
        TrustRecord};
}
module! {
    use godwit_protocol::record::user::{LogHead, MAX_PROVIDER, ProviderChoice, UserChange, UserRecord};
}
module! {
    use godwit_protocol::record::volume::{MAX_DECLARED, VolumeChange, VolumeEntry, VolumeRecord, VolumeStep};
}
module! {
    use godwit_protocol::register::{ActedAt, Register, Retire};
}
module! {
    use godwit_protocol::report::{Report, Signal};
    Report { literal(sequence at signals) methods(signal) }
    Signal { literal(site dbm) }
}
module! {
    use godwit_protocol::seats::{Candidacy, SILENCE, Seating, VALIDATORS, Willingness};
    Candidacy { fields(0) }
    Seating { literal(seated unseated) }
    Willingness { variants(Willing Unfit Unwilling Leaving) }
}
module! {
    use godwit_protocol::signed::{Forged, Keys, Signable, Signature, Signed, Verified, sign_bytes, signing_bytes,
        verify_bytes};
    Keys { methods(verify_bytes) }
}
module! {
    use godwit_protocol::site::{Admission, Arrival, Config, Extensions, FileBytes, Footprint, Input, Known, LinkRate,
        Load, Observation, OperatorCommand, PlacementConfig, Prospect, Resident, Sighting, Site, Tried, Use, View, Wish,
        page_scan, standstill};
    Admission { literal(sources guest_capabilities operator node guest_namespaces) methods(check_pod refused) }
    Arrival { variants(Deployed Preferred Moved) }
    Config { literal(me address network platform gpu_state limits patience window gossip stale) }
    Extensions { literal(rules parameters containers offers) }
    FileBytes { fields(0) }
    Footprint { fields(processes threads mappings descriptors) methods(plus) }
    Input { variants(Tick Load{0} Capacity{0} Report{0} Ledger{time event} Refused{0} Outcome{offer action outcome}
        Yielded{0} Preparing{from offer attempt} Taken{0} Operator{0} Heard{offer source body expires} HeardTagged{offer
        source body attributes expires} Announcement{0} Attached{0} Fix{0} Observed{0} Displace{0} Stopping) }
    Known { literal(register owner epoch open since asked tried) }
    LinkRate { fields(rate is_measured) }
    Load { literal(cpu memory gpu engine_absent containers) }
    Observation { variants(RoundTrip{site micros} LinkRate{0 1} Images{0} Gpu{0} Warm{0} Outlooks{0} Footprint{0 1}
        DirtyRate{0 1} SummaryFacts{0} Stopped{0 1} Barred{0} Devices{0} Files{0 1} Asleep{0 1}) }
    OperatorCommand { variants(Migrate{container prefer} Drain{0} MigrateTo{container target} Restart{container prefer
        is_only}) }
    PlacementConfig { literal(class gpu_threshold gpu_memory_threshold milliwatts_per_core) }
    Prospect<'static> { literal(site role traits room capacity attributes) }
    Resident<'static> { literal(container profile attributes usage demand arrival origin is_leaving may_go has_clients)
        }
    Sighting { fields(serving position) }
    Site { methods(with_admission admission with_mobility is_offered_ahead make_way keep_here renounce_offers
        renounce_offer renounced defer_arrivals has_deferred_arrivals confirm_arrivals recover_identities devices way_of
        leaves_as_files architecture_of has_criu is_movable repeat_news with_transfer_limit is_busy set_neighbours
        neighbours is_heard last_heard nearest with_placement policy traits outlook image_of is_asleep last_address
        predict_downtime predict_downtime_of measured_link with_guest_memory recover round_trip_us sightings reception
        room_to_wake keep_room_for note_standby_memory standby_candidates bid_as_standby is_accepting repeat_summary
        with_capabilities with_coverage announce_also recover_trials recover_protections places_pages_late
        recover_extensions announced is_ready_for view new step is_awake platform capacity heard is_draining may_offer
        is_frozen frozen) }
    Tried { literal(at rest no_bids) }
    Use { literal(cpu memory layer) }
    View<'static> { methods(now me role limits strategy traits outlook is_cloud room light_for peers peer is_cloud_site
        has_guests residents profile has_ample_room round_trip_us) }
}
module! {
    use godwit_protocol::sleep::{Continuation, Phase};
    Continuation { variants(Thaw StayAsleep Release Forget) }
    Phase { variants(Falling Asleep Waking) methods(continuation) }
}
module! {
    use godwit_protocol::units::{Address, Bytes, Dbm, Epoch, MilliCpu, Millis, PerMille, Time};
}
module! {
    use godwit_protocol::vehicle::{Attachment, Coverage, Fix, Position};
    Attachment { literal(sequence at site) }
    Coverage { literal(position cells access) }
    Fix { literal(sequence at position) }
    Position { literal(lat_e7 lon_e7) methods(rough_distance) }
}
module! {
    use godwit_protocol::version::{Announcement, BoundedHistory, CONSTRAINT_RULES, Capabilities, FILE_RULES,
        FIRST_RULES, FLEET_RULES, GROUP_RULES, NEWEST_RULES, RECOVERY_RULES, REVISION_RULES, RestoreHost, SCALE_RULES,
        SEAT_RULES, SLEEP_RULES, SiteStatus, Software, StreamVersions, Streams, TAGGED_RULES, UNFIT_TARGET, USER_RULES,
        VOLUME_RULES, VOUCHER_RULES, check_handoff, supports};
    Announcement { literal(sequence attributes) }
    Capabilities { literal(software streams host) methods(announced for_handoff) }
    RestoreHost { literal(cgroup page_size criu) }
    SiteStatus { literal(rules draining engine_absent) }
    Software { literal(version newest_rules) }
    StreamVersions { literal(name oldest newest handoff) }
    Streams { literal(0) methods(common) }
}
module! {
    use godwit_protocol::volume::{MAX_VOLUMES, PATH_MARK, VolumeId, is_kept_name, is_read_only_copy, names_in,
        stored_bytes, with_names};
    VolumeId { literal(scope name) methods(new) }
}
module! {
    use godwit_protocol::vote::{Height, Proposal, Vote, VoteKind};
    Height { literal(0) methods(next) }
    Proposal { literal(height round block polka proposer) }
    Vote { literal(kind height round block validator) }
    VoteKind { variants(Prevote Precommit) }
}
module! {
    use godwit_protocol::word::{Word};
}
module! {
    use godwit_protocol::yield_::{Yield};
}
