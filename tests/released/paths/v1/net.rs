//! The public paths of `godwit_net` at 539b261. Generated; do not edit.

module! {
    use godwit_net::{ALONE_PROBLEM, ALONE_REMEDY, BuildError, Endpoint, Frame, MemberInfo, MemberSet, NetConfig,
        NetEvent, OpenError, PACKET_BYTES_MAX, PeerStream, Protocol, PublishError, Reach, ReachSettings, Refusal,
        Refusals, SendError, Standing, StartError, client, framing, greet, identity, metrics, report, testing};
    BuildError { variants(Tcp{0}) }
    Endpoint { methods(start admit admit_clients dismiss_clients site mesh metrics is_connected is_reached_at relay_of
        reach listening send_ledger send_word send_packet publish_record publish_capacity open refusals shutdown)
        calls(T::serve(any(), any(), |_, _| async {});) }
    MemberInfo { fields(role addresses) }
    NetConfig { fields(key mesh listen peers mdns reach) }
    NetEvent { variants(Connected{0} Disconnected{0} Ledger{from bytes} Record{0} Capacity{0} Word{from word} Report{0}
        Refused{peer what}) }
    OpenError { variants(NotConnected{0} Unsupported{site protocol} Refused{site protocol} Io{site protocol source}) }
    Protocol { variants(Ledger Word Report Pull Pages Packet) methods(name) }
    PublishError { variants(Encode{0} Alone Gossip{0} Closed) }
    Reach { fields(directly relays) methods(hidden_behind is_alone) }
    ReachSettings { fields(reachable relay_mbit) }
    Refusal { variants(Stranger TooManyConnections WrongMesh RoleChanging TooManyStreams BadFrame Oversized Malformed
        Forged NotMember Replayed Overload NotItsOwn TooOften NotOffered CorruptChunk BadManifest Flood) methods(ALL
        name) }
    Refusals { methods(refuse metrics) }
    SendError { variants(NotMember{0} TooLarge{site bytes most} Encode{site source} Full{0} Open{0} Write{site source}
        Closed) }
    Standing { variants(Member{0} Client{0}) }
    StartError { variants(Build{0} Gossip{0} Mdns{0} Listen{address source}) }
}
module! {
    use godwit_net::client::{Client, ConnectError};
    Client { methods(connect site report send) }
    ConnectError { variants(Build{0} NoAddress Dial{address source} Silent{0} NotASite{0} NotAdmitted{site source}) }
}
module! {
    use godwit_net::identity::{NoIdentity, client_of, keypair, peer_of, site_of};
    NoIdentity { variants(NotEd25519{0} NotAKey{0}) }
}
module! {
    use godwit_net::metrics::{Channel, Metrics};
    Channel { variants(Ledger Word Report Pull Packet Record Capacity) }
    Metrics { fields(peers relayed) methods(register refuse refused receive received send sent drop_frame dropped) }
}
module! {
    use godwit_net::report::{Answer, ReportError, ReportStream, Why};
    Answer { variants(Accepted Refused{0}) }
    ReportError { variants(Encode{0} Io{0} Closed BadAnswer{0}) }
    ReportStream { methods(send) }
    Why { variants(Malformed Forged NotItsOwn Replayed TooOften) }
}
module! {
    use godwit_net::testing::{MESH, QUIC, Site, TCP, admit_each_other, config, key, pair, site, soon};
    Site { fields(net events address) methods(start with hidden connected refused as_member) calls(T::until(any(), |_|
        Some(()));) }
}
