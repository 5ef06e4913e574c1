//! The public paths of `godwit_protocol` at 539b261. Generated; do not edit.

module! {
    use godwit_protocol::{Address, Bytes, ClientId, ContainerId, Dbm, Epoch, Event, Forged, Hash, IS_SOUND, ImageId,
        LayerId, Malformed, MeshId, Message, MilliCpu, Millis, OfferId, PerMille, RecordId, Signable, Signature, Signed,
        SiteId, Time, Verified, abort, auction, award, bid, bounded, capacity, codec, container, decode, done, effect,
        encode, event, evidence, handoff, id, manifest, membership, message, offer, planted, policy, receipt, register,
        report, signed, site, units, vote, word, yield_};
    Address { fields(0) }
    Bytes { fields(0) methods(plus minus) }
    ClientId { fields(0) methods(short) }
    ContainerId { fields(0) methods(short) }
    Dbm { fields(0) methods(plus minus) }
    Epoch { fields(0) methods(plus minus next) }
    Event { variants(Registered{owner register} Retired{owner container} Opened{offer source body closes}
        BidPlaced{bidder bid} Declined{offer site reason} Awarded{offer award} Passed{offer attempt winner reason}
        Readied{offer attempt} Received{offer attempt container owner epoch} Closed{offer done} Ended{offer reason}
        Returned{offer container owner epoch possible_loss} MembershipChanged{change} Punished{site height sentence})
        methods(offer) }
    Forged { variants(NoKey{0} NoMatch{0 1} Malformed{0}) }
    Hash { fields(0) methods(short ZERO of of_parts) }
    ImageId { fields(0) methods(short) }
    LayerId { fields(0) methods(short) }
    Malformed { variants(Empty TooLong{0} Version{0} Invalid{0} Trailing{0} NotCanonical) }
    MeshId { fields(0) methods(short) }
    Message { variants(Register{0} Retire{0} Offer{0} Bid{0} Decline{0} Ready{0} Receipt{0} Abort{0} Done{0} Reclaim{0}
        Membership{0} Evidence{0}) methods(name offer) }
    MilliCpu { fields(0) methods(plus minus) }
    Millis { fields(0) methods(plus minus) }
    OfferId { fields(0) methods(short) }
    PerMille { fields(0) methods(plus minus of) }
    RecordId { fields(0) methods(short) }
    () { of_trait(Signable: [Author] DOMAIN) }
    Signature { fields(0) }
    Signed<godwit_protocol::yield_::Yield> { fields(body author signature) methods(sign verify verify_with) }
    SiteId { fields(0) methods(short) }
    Time { fields(0) methods(after since) }
    Verified<godwit_protocol::yield_::Yield> { methods(into_signed) }
}
module! {
    use godwit_protocol::abort::{Abort, Reclaim, ReclaimApproval, Then};
    Abort { fields(offer attempt then reason) }
    Reclaim { fields(offer approvals) }
    ReclaimApproval { fields(offer epoch) }
    Then { variants(Next End) }
}
module! {
    use godwit_protocol::auction::{close, score};
}
module! {
    use godwit_protocol::award::{Award, Ranked};
    Award { fields(ranking) methods(winner) }
    Ranked { fields(site score) }
}
module! {
    use godwit_protocol::bid::{Bid, Decline, Reason};
    Bid { fields(offer same_network load downtime_ms total_ms) }
    Decline { fields(offer attempt reason) }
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
    Capacity { fields(sequence at address network cpu memory gpu platform accepting height relays) }
    Platform { fields(architecture cpu_features kernel criu) }
    Share<u16> { fields(total used reserved) methods(free) calls(Share::<godwit_protocol::MilliCpu>::load_with;
        Share::<godwit_protocol::Bytes>::load_with;) }
}
module! {
    use godwit_protocol::codec::{LIMIT, Malformed, VERSION, decode, encode};
}
module! {
    use godwit_protocol::container::{Image, Kind, MAX_CPU_FEATURES, MAX_LAYERS, Mode, Needs, Profile};
    Image { fields(id reference) }
    Kind { variants(Stateless Stateful) }
    Mode { variants(Restart StopAndCopy PreCopy PostCopy Hybrid) methods(copies_ahead fills_first fills_late name) }
    Needs { fields(architecture cpu_features kernel criu image) }
    Profile { fields(cpu memory gpu kind mode max_delay_ms max_downtime_ms max_dependency_ms) }
}
module! {
    use godwit_protocol::done::{Done, Spans};
    Done { fields(offer spans bytes late_root) }
    Spans { fields(prepare_ms freeze_ms collect_ms send_ms pull_ms commit_ms switch_ms restore_ms fill_ms total_ms)
        methods(still standstill) }
}
module! {
    use godwit_protocol::effect::{Effect, Notice, Step, What};
    Effect { variants(Journal{0} Append{0} Yield{to body} Say{to word} Do{0} Renew Gossip{0} Tell{0}) }
    Notice { fields(offer what) }
    Step { variants(Serving Prepared Freezing Frozen Yielded YieldReceived Fetched Restored Resuming Resumed Filled
        Thawing Thawed Discarded Released) }
    What { variants(Step{0} Failed{0 1} Undecided Dependent{0} Unclear{0}) }
}
module! {
    use godwit_protocol::event::{EndReason, Event};
    EndReason { variants(NoBids NoneLeft{0} Aborted{0}) }
}
module! {
    use godwit_protocol::evidence::{Evidence, Sentence};
    Evidence { variants(Votes{0 1} Proposals{0 1}) methods(culprit height round is_contradiction verify) }
    Sentence { variants(Removed Suspended) }
}
module! {
    use godwit_protocol::handoff::{Action, Effect, Input, Notice, Open, Outcome, Patience, Promise, Source, Stage, Step,
        Target, Task, What, source, target};
    Action { variants(Serve{target} Prepare{source} Freeze{target} Fetch{source root} Restore Resume Fill{source}
        Discard Thaw Release) }
    Input { variants(Tick Ledger{0 1} Outcome{0 1} Yielded{0} Preparing{0} Taken Parted) }
    Open { fields(id source body award bidders attempt stage) }
    Outcome { variants(Serving Prepared Frozen{root bytes freeze collect} Fetched{bytes} Restored Resumed Filled{bytes
        late_root} Settled Failed{0} Unclear{0}) }
    Patience { fields(ready prepare fresh receipt bytes_per_ms yield_ again) }
    Promise { variants(Bid{offer container} Freeze{offer container attempt} Yield{0} Receipt{attempt yielded}
        Resume{offer} Abort{offer} Closed{offer}) methods(offer) }
    Source { methods(open recover settle container winner is_over is_frozen step) }
    Stage { variants(Bidding Awarded Ready Received) }
    Target { methods(bid recover settle source container is_over is_reserving runs) calls(T::step(any(), any(), any(),
        || any());) }
    Task { fields(offer container action) }
}
module! {
    use godwit_protocol::handoff::source::{Source};
}
module! {
    use godwit_protocol::handoff::target::{Target};
}
module! {
    use godwit_protocol::id::{ClientId, ContainerId, Hash, ImageId, LayerId, MeshId, NotAnId, OfferId, RecordId,
        SiteId};
}
module! {
    use godwit_protocol::manifest::{BadManifest, CHUNK, File, MAX_CHUNKS, MAX_FILES, Manifest};
    BadManifest { variants(Path{0} Twice{0} Chunks{0 1}) }
    File { fields(path size chunks) }
    Manifest { fields(files) methods(root bytes check) }
}
module! {
    use godwit_protocol::membership::{Change, MAX_VALIDATORS, Member, Membership, Proposal, Role, Rotation};
    Change { variants(Put{0} Remove{0} Rotate{0}) }
    Member { fields(site role name addresses) }
    Membership { fields(proposal approvals) }
    Proposal { fields(epoch change) }
    Role { variants(Validator Member Observer) }
    Rotation { fields(old) }
}
module! {
    use godwit_protocol::message::{Message};
}
module! {
    use godwit_protocol::offer::{DEFAULT_WINDOW, MAX_NAMED, MAX_WINDOW, MIN_NAMED, Offer, Why};
    Offer { fields(container epoch source_address size cpu gpu memory why needs named window) }
    Why { variants(Overload{cpu memory} Mobility{report} Drain Manual{prefer}) }
}
module! {
    use godwit_protocol::planted::{Bug, is};
    Bug { variants(SpeakBeforeSync ReceiptTwice QuorumOffByOne AwardByArrival ResumeWithoutAbort CrashThaws StaleYield
        ClockOfReproposals ActOnLostLedger DoneBeforeFilled ForgetReservation) methods(ALL) }
}
module! {
    use godwit_protocol::policy::{Limits, fits, mobility, overload};
    Limits { fields(cpu memory hysteresis patience dwell retry signal margin) }
}
module! {
    use godwit_protocol::policy::fits::{fits, has_room};
}
module! {
    use godwit_protocol::policy::mobility::{FRESH, gains, leaves};
}
module! {
    use godwit_protocol::policy::overload::{Candidate, Gauge};
    Candidate { fields(container cpu memory max_delay size) }
    Gauge { methods(measure choose) }
}
module! {
    use godwit_protocol::receipt::{Ready, Receipt};
    Ready { fields(offer attempt) }
    Receipt { fields(offer attempt yielded) }
}
module! {
    use godwit_protocol::register::{Register, Retire};
    Register { fields(container name image profile address clients) }
    Retire { fields(container) }
}
module! {
    use godwit_protocol::report::{Report, Signal};
    Report { fields(sequence at signals) methods(signal) }
    Signal { fields(site dbm) }
}
module! {
    use godwit_protocol::signed::{Forged, Keys, Signable, Signature, Signed, Verified, sign_bytes, signing_bytes,
        verify_bytes};
    Keys { methods(verify_bytes) }
}
module! {
    use godwit_protocol::site::{Config, Input, Known, Load, Site, Tried, Use, Wish, standstill};
    Config { fields(me address network platform gpu_state limits patience window gossip stale) }
    Input { variants(Tick Load{0} Capacity{0} Report{0} Ledger{time event} Refused{0} Outcome{offer action outcome}
        Yielded{0} Preparing{from offer attempt} Taken{0} Operator{0} Heard{offer source body expires}) }
    Known { fields(register owner epoch open since asked tried) }
    Load { fields(cpu memory gpu engine_absent containers) }
    Site { methods(is_movable new recover step is_awake capacity heard is_draining may_offer is_frozen) }
    Tried { fields(at rest no_bids) }
    Use { fields(cpu memory layer) }
    Wish { variants(Migrate{container prefer} Drain{0}) }
}
module! {
    use godwit_protocol::units::{Address, Bytes, Dbm, Epoch, MilliCpu, Millis, PerMille, Time};
}
module! {
    use godwit_protocol::vote::{Height, Proposal, Vote, VoteKind};
    Height { fields(0) methods(next) }
    Proposal { fields(height round block polka proposer) }
    Vote { fields(kind height round block validator) }
    VoteKind { variants(Prevote Precommit) }
}
module! {
    use godwit_protocol::word::{Word};
    Word { variants(Yield{0} Report{0} ImageWanted{offer} Preparing{offer attempt}) }
}
module! {
    use godwit_protocol::yield_::{Yield};
    Yield { fields(offer attempt target epoch freeze_ms collect_ms root) }
}
