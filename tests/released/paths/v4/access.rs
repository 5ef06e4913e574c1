//! The public paths of `godwit_access` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_access::{backlog, channel, directory, enrolment, gateway, join, message, packet, transport, view};
}
module! {
    use godwit_access::backlog::{Backlog};
    Backlog<u8> { methods(push iter take trim) calls(T::remove(any(), |_| true);) }
}
module! {
    use godwit_access::channel::{Channel, Received};
    Channel { methods(new connection send_packet resend take_unacknowledged acknowledge acknowledge_if_due)
        calls(T::send_message(any(), &0_u8); T::receive::<u8>(any(), any());) }
    Received<u8> { variants(Packet{0} Message{0} Nothing Malformed) }
}
module! {
    use godwit_access::directory::{BadDirectory, Directory, Proof, RESPONSE_MAX, request};
    BadDirectory { variants(Truncated Malformed{0} Snapshot{0} Chain{0} Fork Undecided{0} Announcement{0} Unproved)
        methods(recovery) }
    Directory { methods(new state coverage response updated) }
    Proof { literal(chain certificate) }
}
module! {
    use godwit_access::enrolment::{EnrolledBy};
}
module! {
    use godwit_access::gateway::{Gateway, Listener, Refusal, Site};
    Gateway { methods(start listen serve_whole_state follow announce attached deliver is_attached presence served
        pass_joins_to) }
    Listener { methods(address) }
    Refusal { variants(Unenrolled Forged Replayed Flooding Malformed Spoofed Unbound) methods(name) }
    () { of_trait(Site: [] send_packet send_message input refused is_stopped is_asleep now) }
}
module! {
    use godwit_access::join::{BadToken, JoinCall, SERVER_NAME, Token, request};
    JoinCall { literal(client secret name answer) }
    Token { literal(secret mesh site addresses) }
}
module! {
    use godwit_access::message::{ContainerNotices, Downlink, MeshTime, NOT_ENROLLED, Notice, StoppedContainers, Uplink};
    ContainerNotices { fields(echo notices) methods(is_genuine) }
    Downlink { variants(Attached{round} Pong{echo height version}) }
    MeshTime { fields(echo time) methods(is_genuine) }
    Notice { fields(container is_asleep moving_to) }
    StoppedContainers { fields(echo containers) methods(is_genuine) }
    Uplink { variants(Attach{attachment round} Report{0} Fix{0} Ping{0}) }
}
module! {
    use godwit_access::packet::{MTU, PACKET_MAX, addresses};
}
module! {
    use godwit_access::transport::{SERVER_NAME, client_config, peer_key};
}
module! {
    use godwit_access::view::{Query, SITES_MAX, TRANSMITTERS_MAX, View, request};
    Query { fields(serving transmitters position known) }
    View { methods(founded height excerpt is_whole operator recoveries coverage to_bytes updated updated_accepting) }
}
