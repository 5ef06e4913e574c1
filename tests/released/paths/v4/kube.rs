//! The public paths of `godwit_kube` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_kube::{CONTAINER_LABEL, Cluster, Error, GUEST_LABEL, HooksSpec, KeeperLease, LogFilter, MOBILE_RUNTIME,
        Member, MobilePod, MobilePodSpec, MobilePodStatus, MountSource, NodeState, OpenPorts, PodName, PodPlan,
        PodState, PodTemplate, PortRange, RUNTIME, Resources, Role, Scheduling, SharingSpec, SiteMount, StandIn,
        StandInStatus, Step, Taints, Template, VIRTUAL_NODE, claims, cluster_name, data, lifecycle, site_kubeconfig,
        template};
    Cluster { methods(watch_claims provision volume_of_claim claim_volumes refresh_volume set_volume_record
        delete_volume report_undeleted has_finished open node watch registry_logins data_sources kubelet_address
        kubelet_status client_authorities may_use_kubelet mobile_pods mobile_pod claim set_status release host_guest
        record open_ports check_worker_policies node_state architecture_of requested_by_others check_chart try_pod
        create_pod check_pull_admission pod_state own_pods delete_pod taints_of has_current_chart scheduling_of
        apply_scheduling evicted_by missed_by_local_services publish set_stand_in_status stand_ins stand_in
        unschedulable_stand_ins watch_stand_ins bind_stand_in adopt_stand_in copy_settings delete_mobile_pod
        release_stand_in record_for_stand_in heartbeat keep_virtual_node has_node) }
    Error { variants(Credentials{path reason} Api{code message} Unreachable{0} Refused{0}) }
    HooksSpec { fields(before_move after_move container timeout_seconds) }
    KeeperLease { fields(holder renewed heartbeats) }
    LogFilter { methods(new apply) }
    Member { fields(role template) methods(name) }
    MobilePod { fields(spec status sharing hooks) methods(namespace name uid generation age is_deleted guest
        prefixes_labels digest stand_in stand_in_name has_stand_in controller named_node) calls(T::scheduling(any(),
        []);) }
    MobilePodSpec { literal(template node profile mode clients on_site_loss checkpoint_every_seconds max_downtime_ms
        move_to) }
    MobilePodStatus { literal(keeper template_digest observed_generation move_to container address cluster node site
        state moves last_downtime message) }
    MountSource { variants(Disk Memory{0} Claim{0}) }
    NodeState { fields(is_cordoned is_ready allocatable) }
    OpenPorts { fields(tcp udp) }
    PodName { literal(namespace name) }
    PodPlan { literal(name container template image hostname limits added_capabilities) }
    PodState { variants(Alive Exited{0} Failed{0} OomKilled{0}) }
    PodTemplate { fields(labels) methods(parse of_stand_in requests spec is_basic members primary claims placement notes
        for_services) }
    Resources { literal(cpu_m memory_bytes gpus) }
    Role { variants(Init Sidecar Main) }
    Scheduling { methods(tolerating_all) calls(T::limited_to(any(), |_| true);) }
    SharingSpec { fields(constraints shared_network) }
    SiteMount { fields(volume source sub_path path read_only) }
    StandIn { methods(namespace name uid labels is_mobile is_deleted grace_s has_ended was_deployed is_held
        is_named_like owns has_spec_of) }
    StandInStatus<'static> { variants(Waiting{0} Reported{phase address is_initialized is_ready container}
        Unreachable{0} Removed) }
    Step { literal(key reason message at_ms is_warning) }
    Taints { methods(is_empty has_disk_pressure refusal suit) }
    Template { fields(labels) methods(arguments remove_data restore_account mount_points prefix_labels lifecycle
        remove_readiness_probe request_none scheduling site_mounts fs_group parse to_json spec container volume
        container_name image hostname restart_policy limits stated_limits requests capabilities empty_dirs sensitive) }
}
module! {
    use godwit_kube::claims::{ClaimVolume, PREFIX, VolumeRecord};
    ClaimVolume { methods(name copy_name has_copy record is_to_delete) }
    VolumeRecord { fields(copy site height holder) }
}
module! {
    use godwit_kube::data::{DataFile, DataMount, DataSources, PodData, RegistryLogin, expand};
    DataFile { fields(content mode) }
    DataMount { variants(File{0} Directory{0}) }
    DataSources { methods(resolve) }
    PodData { fields(mounts group modified_s) methods(environment check) }
    RegistryLogin { methods(auth_file) }
}
module! {
    use godwit_kube::lifecycle::{ContainerLifecycle, Handler, Probe};
    ContainerLifecycle { fields(startup liveness readiness post_start pre_stop grace) }
    Handler { variants(Exec{0} Http{port path is_tls headers} Tcp{0} Grpc{0 1} Sleep{0}) }
    Probe { fields(handler delay period timeout successes failures grace) }
}
module! {
    use godwit_kube::template::{CONTAINERS_MAX, EmptyDir, Member, Placement, PodTemplate, Role, SENSITIVE, Template,
        is_dns_label, short_name};
    EmptyDir { fields(path is_in_memory size) }
    Placement { fields(require sites architectures) }
}
