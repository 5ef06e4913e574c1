//! The public paths of `godwit_client` at 78b6a515. Generated; do not edit.

module! {
    use godwit_client::{Client, Config, Packets, files, forward, names, netlink, offload, status, tun};
    Client { fields(packets samples network_changed status) methods(start) }
    Config { literal(key genesis sites state_dir probes) }
    Packets { literal(outgoing incoming) }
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
    use godwit_client::status::{Container, Signal, Status, read, serve};
    Container { fields(name aliases address site) }
    Signal { fields(site dbm) }
    Status { fields(client address serving rtt_ms signals containers) }
}
module! {
    use godwit_client::tun::{Tun};
    Tun { methods(open run) }
}
