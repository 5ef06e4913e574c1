//! The public paths of `godwit::runtime` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit::runtime::{Answer, BadSpec, Cause, Check, Deploy, Deployed, Description, Error, ErrorKind, Filled, Found,
        Frozen, Layered, ListedContainer, LogLine, LogStream, Logs, Movability, NamedImage, NextHop, Port, Protocol,
        Range, Resumed, Runtime, Spec, State, Usage, Way, arrive, config, containers, depart, docker, doctor, engine,
        exec, files, helper, image, is_volume, late, lazy, logs, manifest, migration, network, place, register, replay,
        runc, traits, tunnel};
    BadSpec { variants(Name{0} Hostname{0} Env{0} Argument{0} Ports Volume{0} Limits Options{0} WrongContainer{expected
        found} TooLong Json{0}) }
    Cause { variants(Engine{0} Unreachable{0 1} Deadline{0} Absent NotRunning StillRunning AlreadyRan{code} Frozen
        Occupied Database{0} Obstacle{0} Repair{0} Criu{reason} StateLost{reason} ImageAbsent{0} Pull{reference reason}
        WrongImage{expected why} Archive{path why} Spec{0} AddressTaken{0} PortTaken{0} DiskFull{path needed free}
        Layer{0} Session{0} Files{0} Log{0} Io{what path source} Incomplete{0} Unsupported{0} Route{address reason}
        Network{0} Runtime{reason} Program{program reason} Checkpoint{0} Ahead{0} Along{0} Pages{0 1} PagesLost
        Worker{0} Pack{0} NoLease Command{0} Device{0}) methods(is_unclear remedy) }
    Check { fields(name ok found remedy) calls(T::new(any(), any(), String::new(), any());) }
    Deploy { literal(container name image command env ports volumes cpu memory gpu address hostname kind options
        volume_scope) methods(hostname volume_paths arguments check) }
    Deployed { fields(engine_id image) }
    Description { fields(spec memory layer image) }
    Error { fields(operation container cause) }
    Filled { fields(bytes late_root) }
    Found { fields(engine_id spec state) }
    Frozen { fields(stop_ms copy_ms) }
    Layered { literal(image layers) }
    LogLine { literal(stderr bytes) }
    Logs { literal(follow tail) }
    Movability { fields(obstacles memory processes inventory) }
    NamedImage { fields(image names size) }
    NextHop { variants(Here Via{0} Tunnel Nowhere) }
    Port { literal(site container protocol) }
    Protocol { variants(Tcp Udp) }
    Range { literal(network prefix six) methods(of to_ipv6 to_ipv4 gateway admits holds six four) }
    Resumed { fields(copy_ms start_ms) }
    () { of_trait(Runtime: [] deploy list state start stop remove logs usage describe image_present images save_image
        load_image add_image prepare files freeze ahead left receive pages restore resume fill thaw discard release
        route checks) }
    Spec { literal(deploy image) methods(to_json from_json) }
    State { variants(Absent Prepared Running Ended{code}) }
    Usage { fields(container cpu memory) }
}
module! {
    use godwit::runtime::arrive::{Arrival, News};
    Arrival { methods(open expect is_awaited is_ready_or_held holder process output restore release complete cancel
        give_up begin) calls(T::repair(any(), || any()); T::fill(any(), any(), any(), any(), |_| ());) }
    News { variants(SourceSilent SourceBack) }
}
module! {
    use godwit::runtime::config::{Config, EngineKind, KubernetesSettings};
    Config { literal(state run criu mesh range tunnel) }
    EngineKind { variants(Docker{0} Runc Kubernetes{0}) }
    KubernetesSettings { literal(kubeconfig node containerd address guest_namespaces guest_fields) }
}
module! {
    use godwit::runtime::containers::{Config, Containers};
    Containers<godwit::runtime::docker::DockerRuntime> { methods(with_warm) calls(T::open(any(), any(),
        std::future::pending());) }
}
module! {
    use godwit::runtime::depart::{Departure, Init, Known, ahead, alone, along, can_leave, databases, dismiss, end,
        is_held, let_go, output, pages};
    Departure { methods(ready capture) }
    Init { literal(pid started) methods(of kill) }
}
module! {
    use godwit::runtime::docker::{DockerRuntime, LABEL_CONTAINER, LABEL_MESH, LABEL_SPEC, RUNTIME, Store,
        daemon_config};
    DockerRuntime { methods(connect) }
    Store { variants(Engine Containerd) methods(of image) }
}
module! {
    use godwit::runtime::docker::daemon_config::{DAEMON_FILE, PROGRAM, Registered, program, register};
    Registered { variants(Already Reloaded AtRestart) }
}
module! {
    use godwit::runtime::doctor::{Check, checks, lacks_live_restore};
}
module! {
    use godwit::runtime::engine::{Busy, Container, Engine, Starting, UsageCounters, docker, kubernetes, runc,
        without_mptcp};
    Busy { fields(container cpu_time memory) }
    Container { literal(id state pid started_at upper merged volumes log spec was_oom_killed) methods(spec merged upper
        trees folders) }
    () { of_trait(Engine: [] ids inspect create start stop pause remove clear obtain_image obtain_pod_image pull_image
        set_aside find_aside adjust image_named running_checks image_health has_image image_size image_disk_size
        remove_image images named_images save_image load_image add_image can_enter can_reenter enter
        clear_cancelled_start connect replay_to log_line find_layer adopt settle bundle records runc_name storage
        check_arrival signal has_pods check_mounts stdio drain timed_logs logs usage memory_of) }
}
module! {
    use godwit::runtime::engine::docker::{DockerRuntime, LABEL_CONTAINER, LABEL_MESH, LABEL_SPEC, RUNTIME, Store,
        daemon_config};
}
module! {
    use godwit::runtime::engine::docker::daemon_config::{DAEMON_FILE, PROGRAM, Registered, program, register};
}
module! {
    use godwit::runtime::engine::kubernetes::{Kubernetes, containerd};
    Kubernetes { methods(connect) }
}
module! {
    use godwit::runtime::engine::kubernetes::containerd::{Changed, Containerd, is_node};
    Changed { variants(Nothing Restarted AtRestart) }
    Containerd { methods(find ctr check_handler register unregister check_cri) }
}
module! {
    use godwit::runtime::engine::runc::{Runc, network};
    Runc { methods(connect) }
}
module! {
    use godwit::runtime::engine::runc::network::{open, plug, unplug};
}
module! {
    use godwit::runtime::exec::{ExecProcess, ExecSession, ExecSpec, Terminal};
    ExecProcess { methods(wait end) }
    ExecSession { fields(stdin stdout stderr terminal process) }
    ExecSpec { literal(command env user workdir stdin terminal) }
    Terminal { methods(resize) }
}
module! {
    use godwit::runtime::files::{FinalSync, Incoming, Outgoing, Place, Settling, Still, SyncRoot, Syncing, apply,
        follow_log};
    FinalSync { methods(collect) }
    Incoming { methods(start start_warm settling go_on bytes stop) }
    Outgoing { methods(add stop) }
    Place { literal(path form) }
    Settling { methods(wait) }
    Syncing { methods(wait) }
}
module! {
    use godwit::runtime::helper::{GUARD, HOLD, guard, hold};
}
module! {
    use godwit::runtime::image::{check, lacking, layer_id, layers, manifest, pack, plain, unpack};
}
module! {
    use godwit::runtime::image::manifest::{BYTES_MAX, Blob, Listed, Manifest, follow};
    Blob { fields(digest annotations) }
    Listed { variants(Index{manifests} Manifest{0}) }
    Manifest { literal(config layers) }
}
module! {
    use godwit::runtime::late::{Choice, Late};
    Late { methods(new with_warm) }
}
module! {
    use godwit::runtime::lazy::{LazyRuntime};
}
module! {
    use godwit::runtime::logs::{Follower, Logged, output, remove, transfer};
    Follower { methods(new path line) }
    Logged { literal(time line) methods(parse is_whole by_conmon) }
}
module! {
    use godwit::runtime::logs::output::{Output};
    Output { methods(streams conmon) }
}
module! {
    use godwit::runtime::logs::transfer::{LiveImport, Replay, Settling, begin_again, is_begun, is_settled, keep, send};
    LiveImport { methods(start stop) }
    Replay { methods(new bytes rest written) }
    Settling { methods(wait) }
}
module! {
    use godwit::runtime::manifest::{BYTES_MAX, Blob, Listed, Manifest, follow};
}
module! {
    use godwit::runtime::migration::{dump, file_sync, helpers, preflight, process, restore, saved, warm, work_dir};
}
module! {
    use godwit::runtime::migration::dump::{BriefDump, PreparedDump, dismiss, is_held, kill, output_pipes, pack_prefetch,
        resume, serve_pages, start_precopy};
    BriefDump { methods(ready) calls(T::run::<u8>(any(), |_| any());) }
}
module! {
    use godwit::runtime::migration::file_sync::{FinalSync, Incoming, Outgoing, Settling, SyncRoot, Syncing, apply,
        follow_log};
}
module! {
    use godwit::runtime::migration::helpers::{GUARD, HOLD, guard, hold};
}
module! {
    use godwit::runtime::migration::preflight::{await_no_foreign_processes, await_obstacles, refuse_obstacles};
}
module! {
    use godwit::runtime::migration::process::{Init};
}
module! {
    use godwit::runtime::migration::restore::{PendingRestore, SourceEvent};
}
module! {
    use godwit::runtime::migration::saved::{Saved, Saver, Unpacked};
    Saved { fields(root taken frozen) }
    Saver { methods(new commit) }
    Unpacked { fields(spec) methods(open has_memory) }
}
module! {
    use godwit::runtime::migration::warm::{WarmStore, WarmUsage};
    WarmStore { methods(new discount allowance keep_pages keep_files take_pages files sizes usage) calls(T::evict(any(),
        any(), any(), any(), |_| any());) }
    WarmUsage { fields(copies bytes budget) }
}
module! {
    use godwit::runtime::migration::work_dir::{WorkDir};
    WorkDir { methods(of arriving fits make root work holder guard lost forget_loss stands ran lazy_pages clear) }
}
module! {
    use godwit::runtime::network::{BRIDGE, NextHop, Range, Routes, Way, is_neighbour, mac, tunnel};
    Routes { methods(open with_tunnel set all) }
}
module! {
    use godwit::runtime::network::tunnel::{Entrance, Tunnel};
    Entrance { calls(T::arrive(any(), []);) }
    Tunnel { methods(new entrance pass_by) }
}
module! {
    use godwit::runtime::place::{Place};
}
module! {
    use godwit::runtime::register::{DAEMON_FILE, PROGRAM, Registered, program, register};
}
module! {
    use godwit::runtime::replay::{Ahead, LiveImport, Output, Replay, Settling, begin_again, is_begun, is_settled, keep,
        send};
}
module! {
    use godwit::runtime::runc::{Runc, network};
}
module! {
    use godwit::runtime::runc::network::{open, plug, unplug};
}
module! {
    use godwit::runtime::traits::{ContainerRuntime, ExitDetails, ExitOrigin, GroupStep, ImageOps, LifecycleOps,
        MemberPaths, MigrationOps, NetworkOps, ProtectionOps, StateOps};
    () { of_trait(ContainerRuntime: [] ) }
    ExitDetails { fields(origin was_oom_killed cgroup_name started_at) }
    ExitOrigin { variants(Here Elsewhere LostInMove) }
    GroupStep { variants(Describe Prepare Freeze Restore Resume) }
    () { of_trait(ImageOps: [] image_present obtain_image images named_images save_image load_image add_image) }
    () { of_trait(LifecycleOps: [] deploy deploy_image image_named list start stop remove logs exec salvage_volumes
        exit_details usage inspect movability footprint kept_volumes remove_volume checks) }
    MemberPaths { fields(container dir socket) }
    () { of_trait(MigrationOps: [] describe prepare files send_precopy send_patching_precopy memory_progress
        begin_precopy receive_precopy receive_warm_precopy precopy_remaining freeze pages restore resume await_postcopy
        await_pages_here thaw discard release group_step) }
    () { of_trait(NetworkOps: [] route) }
    () { of_trait(ProtectionOps: [] fence unfence suspend save recover save_stopped recover_stopped create_restored
        resume_restored copy_aside evict measure storage check_ports reserve_ports expect_takeover release_standby
        publish_freed_ports) }
    () { of_trait(StateOps: [] state) }
}
module! {
    use godwit::runtime::tunnel::{Entrance, Tunnel};
}
