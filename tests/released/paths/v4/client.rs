//! The public paths of `godwit_client` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_client::{Client, Config, Packets, events, files, forward, join, names, netlink, offload, recovery,
        status, tun};
    Client { fields(packets samples network_changed status) methods(start) }
    Config { literal(key genesis sites state_dir probes) }
    Packets { literal(outgoing incoming) }
}
module! {
    use godwit_client::events::{Event, Kind, between, serve, socket_beside};
    Event { fields(event container site to) }
    Kind { variants(Attached Detached Running Moving Moved Asleep Stopped Removed) }
}
module! {
    use godwit_client::files::{create_key, read_genesis, read_key};
}
module! {
    use godwit_client::forward::{Device, Forward, RxToken, TxToken, run};
    Device { fields(received) methods(new) }
    Forward { literal(local container port) }
}
module! {
    use godwit_client::join::{join};
}
module! {
    use godwit_client::names::{serve};
}
module! {
    use godwit_client::netlink::{watch};
}
module! {
    use godwit_client::offload::{Application, TaskReport};
    Application { methods(read) calls(T::run(any(), any(), |_| ());) }
    TaskReport { literal(task place site predicted_ms predicted_joules took_ms failures is_last output) }
}
module! {
    use godwit_client::recovery::{accept};
}
module! {
    use godwit_client::status::{Container, Signal, Status, WaitingRecovery, read, serve};
    Container { fields(name aliases fleet address site stopped asleep moving_to) }
    Signal { fields(site dbm) }
    Status { fields(client address serving rtt_ms signals containers recovery state_dir) }
    WaitingRecovery { fields(height block) }
}
module! {
    use godwit_client::tun::{Tun};
    Tun { methods(open run) }
}
