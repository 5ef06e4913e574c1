//! The public paths of `godwit_net` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_net::{ALONE_PROBLEM, ALONE_REMEDY, AddressBook, BuildError, ClockAnswer, Endpoint, Frame, MemberInfo,
        MemberSet, NetConfig, NetEvent, OnCut, OpenError, PACKET_BYTES_MAX, PeerStream, Protocol, PublishError, Reach,
        ReachSettings, Refusal, Refusals, SUMMARY_REPORT_MAX, SendError, Standing, StartError, Transfer, TwinOutcome,
        TwinReport, client, framing, greet, identity, invited, metrics, report, testing};
    AddressBook { methods(or_relays_of) }
    BuildError { variants(Tcp{0}) }
    ClockAnswer { fields(time round_trip received) }
    Endpoint { methods(present_addresses address_book recall ask_clock admit_invited unidentified open_as_outsider keep
        keep_briefly is_reachable is_silent connected publish_record publish_capacity publish_announcement
        publish_summary fetch_summaries probe_link limit_transfers take_link_rates open_transfer twin_outcome
        twin_reports start admit failover_events admit_clients dismiss_clients site mesh metrics is_connected
        is_reached_at relay_of take_round_trips reach listening send_ledger send_word send_packet open refusals
        shutdown) calls(T::serve_clock(any(), any(), |_, _| ()); T::serve_invited(any(), |_, _| async {});
        T::set_heard(any(), []); T::serve_transfers(any(), any(), |_, _| async {}); T::serve(any(), any(), |_, _| async
        {});) }
    MemberInfo { fields(role addresses) }
    NetConfig { literal(key mesh listen peers mdns reach) }
    NetEvent { variants(Connected{0} Disconnected{0} Ledger{from bytes} Record{0} Capacity{0} Word{from word} Report{0}
        Refused{peer what} Announcement{0} Summary{announcement report}) }
    OnCut { variants(End Resume) }
    OpenError { variants(NotConnected{0} Unsupported{site protocol} Refused{site protocol} Io{site protocol source}) }
    Protocol { variants(Ledger Word Report Pull Pages Packet Command States Proposal Join Standby Endings Keep Summaries
        Clock Twin Volume News Probe) methods(versions accepts_warm_pages accepts_page_patches name) }
    PublishError { variants(Encode{0} Alone Gossip{0} Closed) }
    Reach { literal(directly relays) methods(hidden_behind is_alone) }
    ReachSettings { literal(reachable relay_mbit) }
    Refusal { variants(Stranger TooManyConnections WrongMesh RoleChanging TooManyStreams BadFrame Oversized Malformed
        Forged NotMember Replayed Overload NotItsOwn TooOften NotOffered CorruptChunk BadManifest Flood) methods(ALL
        name) }
    Refusals { methods(refuse metrics) }
    SendError { variants(NotMember{0} TooLarge{site bytes most} Encode{site source} Full{0} Open{0} Write{site source}
        Closed) }
    Standing { variants(Member{0} Client{0} Invited{0}) }
    StartError { variants(Build{0} Gossip{0} Mdns{0} Listen{address source}) }
    TwinOutcome { variants(Kept Dismissed) }
    TwinReport { fields(site kept refused has_ended) }
}
module! {
    use godwit_net::client::{Client, ConnectError};
    Client { methods(connect site report send close) }
    ConnectError { variants(Build{0} NoAddress Dial{address source} Silent{0} NotASite{0} NotAdmitted{site source}) }
}
module! {
    use godwit_net::identity::{NoIdentity, client_of, keypair, peer_of, site_of};
    NoIdentity { variants(NotEd25519{0} NotAKey{0}) }
}
module! {
    use godwit_net::invited::{Call, CallError, call};
    Call { fields(stream) }
    CallError { variants(Connect{0} OtherSite{0} Unknown{0}) }
}
module! {
    use godwit_net::metrics::{Channel, Metrics};
    Channel { variants(Ledger Word Report Pull Packet Record Capacity Announcement Summary) }
    Metrics { fields(peers relayed) methods(register refuse refused receive received send sent drop_frame dropped) }
}
module! {
    use godwit_net::report::{Answer, INTERVAL_MIN, ReportError, ReportStream, Why};
    Answer { variants(Accepted Refused{0}) }
    ReportError { variants(Encode{0} Io{0} Closed BadAnswer{0}) }
    ReportStream { methods(send) }
    Why { variants(Malformed Forged NotItsOwn Replayed TooOften) }
}
module! {
    use godwit_net::testing::{MESH, QUIC, Site, TCP, admit_each_other, config, key, pair, site, soon};
    Site { literal(net events address) methods(start with hidden connected refused as_member) calls(T::until(any(), |_|
        Some(()));) }
}
