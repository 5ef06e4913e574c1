//! The public paths of `godwit::runtime` at 539b261. Generated; do not edit.

module! {
    use godwit::runtime::{Answer, BadSpec, Cause, Check, Deploy, Deployed, Description, Error, Filled, Found, Frozen,
        Layered, LogLine, LogStream, Logs, Port, Protocol, Range, Resumed, Runtime, Spec, State, Usage, Way, arrive,
        containers, depart, docker, doctor, engine, files, helper, image, is_volume, late, logs, manifest, network,
        place, register, replay, runc, tunnel};
    BadSpec { variants(Name{0} Hostname{0} Env{0} Argument{0} Ports Volume{0} Limits WrongContainer{expected found}
        TooLong Json{0}) }
    Cause { variants(Engine{0} Unreachable{0 1} Deadline{0} Absent NotRunning StillRunning AlreadyRan{code} Frozen
        Occupied Database{0} Criu{reason} StateLost{reason} ImageAbsent{0} Pull{reference reason} WrongImage{expected
        why} Archive{path why} Spec{0} AddressTaken{0} PortTaken{0} DiskFull{path needed free} Layer{0} Session{0}
        Files{0} Log{0} Io{what path source} Incomplete{0} Unsupported{0} Route{address reason} Network{0}
        Runtime{reason} Program{program reason} Checkpoint{0} Ahead{0} Along{0} Pages{0 1} PagesLost Worker{0})
        methods(is_unclear remedy) }
    Check { fields(name ok found remedy) calls(T::new(any(), any(), String::new(), any());) }
    Deploy { fields(container name image command env ports volumes cpu memory gpu address hostname kind)
        methods(hostname check) }
    Deployed { fields(engine_id image) }
    Description { fields(spec memory layer image) }
    Error { fields(operation container cause) }
    Filled { fields(bytes late_root) }
    Found { fields(engine_id spec state) }
    Frozen { fields(stop_ms copy_ms) }
    Layered { fields(image layers) }
    LogLine { fields(stderr bytes) }
    Logs { fields(follow tail) }
    Port { fields(site container protocol) }
    Protocol { variants(Tcp Udp) }
    Range { fields(network prefix six) methods(of six four gateway admits holds) }
    Resumed { fields(copy_ms start_ms) }
    () { of_trait(Runtime: [] deploy list state start stop remove logs usage describe image_present images save_image
        load_image add_image prepare files ahead receive left freeze pages restore resume fill thaw discard release
        route checks) }
    Spec { fields(deploy image) methods(to_json from_json) }
    State { variants(Absent Prepared Running Ended{code}) }
    Usage { fields(container cpu memory) }
    Way { variants(Here Via{0} Tunnel Nowhere) }
}
module! {
    use godwit::runtime::arrive::{Arrival, News};
    Arrival { methods(open expect is_awaited is_ready_or_held holder output restore release complete cancel give_up
        begin) calls(T::fill(any(), any(), any(), any(), |_| ());) }
    News { variants(SourceSilent SourceBack) }
}
module! {
    use godwit::runtime::containers::{Config, Containers};
    Config { fields(state run criu mesh range tunnel) }
    Containers<godwit::runtime::docker::DockerRuntime> { calls(T::open(any(), any(), std::future::pending());) }
}
module! {
    use godwit::runtime::depart::{Departure, Init, Known, ahead, alone, along, can_leave, databases, dismiss, end,
        is_held, let_go, output, pages};
    Departure { methods(ready capture) }
    Init { fields(pid started) methods(of) }
}
module! {
    use godwit::runtime::docker::{DockerRuntime, LABEL_CONTAINER, LABEL_MESH, LABEL_SPEC, RUNTIME, Store};
    DockerRuntime { methods(connect) }
    Store { variants(Engine Containerd) methods(of image) }
}
module! {
    use godwit::runtime::doctor::{Check, checks, lacks_live_restore};
}
module! {
    use godwit::runtime::engine::{Busy, Container, Engine, Starting, without_mptcp};
    Busy { fields(container cpu_time memory) }
    Container { fields(id state pid started_at upper merged volumes log spec) methods(spec merged upper trees folders) }
    () { of_trait(Engine: [] ids inspect create start stop pause remove clear obtain_image has_image image_size images
        save_image load_image add_image can_enter enter connect replay_to adopt settle bundle records stdio drain logs
        usage memory_of) }
}
module! {
    use godwit::runtime::files::{Incoming, Outgoing, Place, Settling, Still, Syncing, apply, follow_log};
    Incoming { methods(start settling go_on bytes stop) }
    Outgoing { methods(add stop) }
    Place { fields(path form) }
    Settling { methods(wait) }
    Still { methods(collect) }
    Syncing { methods(wait) }
}
module! {
    use godwit::runtime::helper::{GUARD, HOLD, guard, hold};
}
module! {
    use godwit::runtime::image::{check, lacking, layer_id, layers, pack, plain, unpack};
}
module! {
    use godwit::runtime::late::{Choice, Late};
    Choice { variants(Docker{0} Runc) }
    Late { methods(new) }
}
module! {
    use godwit::runtime::logs::{Follower, Logged, remove};
    Follower { methods(new path line) }
    Logged { fields(time line) methods(parse is_whole by_conmon) }
}
module! {
    use godwit::runtime::manifest::{BYTES_MAX, Blob, Listed, Manifest, follow};
    Blob { fields(digest annotations) }
    Listed { variants(Index{manifests} Manifest{0}) }
    Manifest { fields(config layers) }
}
module! {
    use godwit::runtime::network::{BRIDGE, Range, Routes, Way, is_neighbour, mac};
    Routes { methods(open with_tunnel set all) }
}
module! {
    use godwit::runtime::place::{Place};
    Place { methods(of arriving fits make root work holder guard lost forget_loss stands ran lazy_pages clear) }
}
module! {
    use godwit::runtime::register::{DAEMON_FILE, PROGRAM, Registered, program, register};
    Registered { variants(Already Reloaded AtRestart) }
}
module! {
    use godwit::runtime::replay::{Ahead, Output, Replay, Settling, begin_again, is_begun, is_settled, keep, send};
    Ahead { methods(start stop) }
    Output { methods(streams conmon) }
    Replay { methods(new bytes rest written) }
    Settling { methods(wait) }
}
module! {
    use godwit::runtime::runc::{Runc, network};
    Runc { methods(connect) }
}
module! {
    use godwit::runtime::runc::network::{open, plug, unplug};
}
module! {
    use godwit::runtime::tunnel::{Entrance, Tunnel};
    Entrance { calls(T::arrive(any(), []);) }
    Tunnel { methods(new entrance pass_by) }
}
