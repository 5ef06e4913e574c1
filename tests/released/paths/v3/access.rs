//! The public paths of `godwit_access` at 78b6a515. Generated; do not edit.

module! {
    use godwit_access::{backlog, channel, directory, gateway, message, packet, transport, view};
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
    BadDirectory { variants(Truncated Malformed{0} Snapshot{0} Chain{0} Fork Undecided{0} Announcement{0} Unproved) }
    Directory { methods(new state coverage response updated) }
    Proof { literal(chain certificate) }
}
module! {
    use godwit_access::gateway::{Gateway, Listener, Refusal, Site};
    Gateway { methods(start listen serve_whole_state follow announce attached deliver is_attached) }
    Listener { methods(address) }
    Refusal { variants(Unenrolled Forged Replayed Flooding Malformed Spoofed Unbound) methods(name) }
    () { of_trait(Site: [] send_packet send_message input refused) }
}
module! {
    use godwit_access::message::{Downlink, NOT_ENROLLED, Uplink};
    Downlink { variants(Attached{round} Pong{echo height version}) }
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
    View { methods(founded height excerpt is_whole coverage to_bytes updated) }
}
