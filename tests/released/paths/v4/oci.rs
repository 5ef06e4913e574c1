//! The public paths of `godwit_oci` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_oci::{ANNOTATION, AWAITED, AWAY, CGROUP, COMING, HANDOFF_LINK, IPC, LOCK, MOUNTS, NAMESPACES, SOCKET,
        anchor, arguments, cli, cni, devices, external, fence, foreign, holder, host_programs, link, masked, member,
        mounts, pod, quota, remount, restore, settings, state, synced};
}
module! {
    use godwit_oci::anchor::{HOLDER, WARD, create, first_of, second, start, stay};
}
module! {
    use godwit_oci::arguments::{Asked, Call, CreateArgs, Made, StartArgs};
    Asked { literal(globals root log bundle pid_file id) }
    Call { variants(Restore{0} Create{0} Start{0}) methods(of) }
    Made { literal(root log id) }
}
module! {
    use godwit_oci::cli::{main};
}
module! {
    use godwit_oci::cni::{PLUGIN, VERSION};
}
module! {
    use godwit_oci::devices::{DeviceNode, EDITS, Edits, Mount};
    DeviceNode { fields(path) }
    Edits { fields(device_nodes mounts) methods(missing) }
    Mount { fields(host_path container_path) }
}
module! {
    use godwit_oci::external::{ContainerView, Pair, Seen, Tmpfs, Unseen, folder, key, left_out, volumes};
    ContainerView { methods(by cgroups take_in inside kill tmpfs is_displaced unlisted_mount prepared) }
    Tmpfs { literal(mount_point read_only data) }
    Unseen { fields(pid) }
}
module! {
    use godwit_oci::fence::{Deadline, MARKERS, apply, uptime_ms};
    Deadline { literal(wall_ms uptime_ms) methods(read has_passed) }
}
module! {
    use godwit_oci::foreign::{find};
}
module! {
    use godwit_oci::holder::{Error, Holder};
    Error { variants(Io{0 1} Refused{0} NoPid{0}) }
    Holder { fields(pid) methods(create known entrust hand_over) }
}
module! {
    use godwit_oci::host_programs::{HOST_PATH};
}
module! {
    use godwit_oci::link::{Broken, Link, Listener, Order, RuntimeStatus, Said, SiteCommand};
    Broken { variants(Silent{0 1} Strange{0 1} Long) }
    Link { methods(call new ear) calls(T::say::<u8>(any(), any()); T::hear::<u8>(any(), any());) }
    Listener { methods(at accept) }
    Order { variants(Expect{stdio work lazy} Restore{images} Release Cancel Finish) methods(name) }
    RuntimeStatus { variants(Prepared{container holder} Ready{holder} Held{pid} Running{pid} Failed{why}) }
}
module! {
    use godwit_oci::masked::{hide, paths, read_only};
}
module! {
    use godwit_oci::member::{IPC_NAMESPACE, IPC_SHM, MemberStart, SHM, STARTS};
    MemberStart { fields(network ipc layer_note) }
}
module! {
    use godwit_oci::mounts::{Error, Mounts};
    Mounts { methods(make) }
}
module! {
    use godwit_oci::pod::{Created, ProcessChanges, TICKETS, Ticket, TicketOptions};
    Created { fields(record bundle) methods(started of) }
    ProcessChanges { fields(env last_args) }
    Ticket { fields(container address prefix root mounts handoff pid_file) methods(issue issue_with withdraw) }
    TicketOptions { fields(pids_limit rlimits process) }
}
module! {
    use godwit_oci::quota::{Lifted};
    Lifted { methods(of of_pod) }
}
module! {
    use godwit_oci::remount::{CONTENT, LIST, Remount, VolumePart};
    Remount { fields(from part to read_only) }
    VolumePart { variants(Whole Directory File) }
}
module! {
    use godwit_oci::restore::{Error, restore};
    Error { variants(Prepare{0} Unseen{0} Mount{0} Io{0 1} Criu{0} Broken{0} Cancelled Disorder{0} Refused{0} Foreign{0}
        Record{0} Estranged{0 1}) methods(chain) }
}
module! {
    use godwit_oci::settings::{Settings};
    Settings { fields(criu deadline_scale) methods(write read) }
}
module! {
    use godwit_oci::state::{Adoption, Error, PidFile, stdio};
    Adoption { methods(prepare take_effect) }
    Error { variants(File{0 1} Unknown{0 1} Process{0 1}) }
    PidFile { methods(prepare take_effect) }
}
module! {
    use godwit_oci::synced::{PreparedTmpfs, SyncedTmpfs};
    PreparedTmpfs { methods(read mount_point dir) }
    SyncedTmpfs { methods(all mount_point external open) }
}
