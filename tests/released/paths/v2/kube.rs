//! The public paths of `godwit_kube` at bf16ee0. Generated; do not edit.

module! {
    use godwit_kube::{CONTAINER_LABEL, Cluster, Error, GUEST_LABEL, MobilePod, MobilePodSpec, MobilePodStatus,
        NodeState, PodName, PodPlan, PodState, RUNTIME, Resources, Step, Template, cluster_name, site_kubeconfig,
        template};
    Cluster { methods(open node watch mobile_pods mobile_pod claim set_status release host_guest record node_state
        requested_by_others check_chart try_pod create_pod pod_state own_pods delete_pod publish) }
    Error { variants(Credentials{path reason} Api{code message} Unreachable{0} Refused{0}) }
    MobilePod { fields(spec status) methods(namespace name uid generation is_deleted guest digest) }
    MobilePodSpec { fields(template node profile mode clients on_site_loss checkpoint_every_seconds max_downtime_ms
        move_to) }
    MobilePodStatus { fields(keeper template_digest observed_generation move_to container address cluster node site
        state moves last_downtime message) }
    NodeState { fields(is_cordoned is_ready allocatable) }
    PodName { fields(namespace name) }
    PodPlan { fields(name container template image hostname limits added_capabilities) }
    PodState { variants(Alive Exited{0} Failed{0}) }
    Resources { fields(cpu_m memory_bytes gpus) }
    Step { fields(key reason message at_ms is_warning) }
    Template { fields(labels) methods(parse container_name image hostname restart_policy limits capabilities empty_dirs
        sensitive) }
}
module! {
    use godwit_kube::template::{EmptyDir, SENSITIVE, Template};
    EmptyDir { fields(path is_in_memory size) }
}
