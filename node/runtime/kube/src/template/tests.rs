//! Tests of the templates that are accepted, and of their members.

use godwit_options::{Role, is_dns_label};

use super::*;
use crate::MountSource;

pub fn redis() -> Value {
    json!({ "metadata": { "labels": { "app": "redis" }, "creationTimestamp": null }, "spec": {
        "containers": [{
            "name": "main", "image": "redis:7", "ports": [{ "name": "redis", "containerPort": 6379 }],
            "resources": { "requests": { "cpu": "100m", "memory": "32Mi" }, "limits": { "memory": "64Mi" } },
            "env": [{ "name": "KEY", "valueFrom": { "secretKeyRef": { "name": "keys", "key": "redis" } } }],
            "volumeMounts": [{ "name": "data", "mountPath": "/data/" }, { "name": "fast", "mountPath": "/fast" }],
        }],
        "volumes": [{ "name": "data" }, { "name": "fast", "emptyDir": { "medium": "Memory", "sizeLimit": "1Mi" } }],
    }})
}

#[test]
fn limits_volumes_and_secrets_are_found() {
    let template = Template::parse(&redis().to_string()).unwrap();
    assert_eq!(template.limits(), Resources { cpu_m: 100, memory_bytes: 64 << 20, gpus: 0 });
    let dirs: Vec<_> = template.site_mounts().unwrap().into_iter().map(|it| (it.path, it.source)).collect();
    assert_eq!(
        dirs,
        [("/data".to_owned(), MountSource::Disk), ("/fast".to_owned(), MountSource::Memory(Some(1 << 20)))]
    );
    assert_eq!(template.sensitive(), ["secret"]);
}

const CONTAINER: &str = "/spec/containers/0";

fn with(parent: &str, key: &str, value: Value) -> String {
    let mut template = redis();
    template.pointer_mut(parent).unwrap()[key] = value;
    template.to_string()
}

#[test]
fn what_cannot_move_is_refused_by_name_at_home_and_at_a_target() {
    let privileged = json!([{ "name": "a", "image": "a", "securityContext": { "privileged": true } }]);
    for (parent, key, value, named) in [
        ("/spec", "containers", json!([]), "spec.containers"),
        ("/spec", "initContainers", privileged, "spec.initContainers"),
        ("/spec", "hostNetwork", json!(true), "spec.hostNetwork cannot"),
        ("/spec", "hostUsers", json!(false), "spec.hostUsers cannot"),
        ("/spec", "runtimeClassName", json!("gvisor"), "spec.runtimeClassName cannot"),
        ("/spec", "aFutureField", json!({}), "spec.aFutureField cannot"),
        ("/spec", "securityContext", json!({ "sysctls": [{ "name": "vm.x", "value": "1" }] }), "sysctl vm.x"),
        ("/spec/volumes/0", "hostPath", json!({ "path": "/" }), "spec.volumes.hostPath cannot move (use an emptyDir"),
        ("/spec/volumes/1", "persistentVolumeClaim", json!({ "claimName": "a" }), "more than one source"),
        (
            CONTAINER,
            "livenessProbe",
            json!({ "tcpSocket": { "host": "a", "port": 1 } }),
            "livenessProbe.tcpSocket.host",
        ),
        (CONTAINER, "lifecycle", json!({ "postStart": { "httpGet": { "host": "a" } } }), "postStart.httpGet.host"),
        (CONTAINER, "securityContext", json!({ "privileged": true }), "securityContext.privileged cannot"),
        (CONTAINER, "ports", json!([{ "containerPort": 1, "hostPort": 1 }]), "ports.hostPort cannot"),
        (CONTAINER, "resources", json!({ "limits": { "hugepages-2Mi": "2Mi" } }), "hugepages-2Mi cannot"),
        (CONTAINER, "restartPolicy", json!("Never"), "restartPolicy"),
        (CONTAINER, "args", json!(7), "not a Pod template"),
        ("/spec/containers/0/volumeMounts/0", "subPath", json!("a/../.."), "must be relative"),
        ("/metadata", "annotations", json!({ "org.godwit.handoff": "/etc" }), "org.godwit.handoff is reserved"),
    ] {
        let json = with(parent, key, value);
        for refused in [PodTemplate::parse(&json).unwrap_err(), Template::parse(&json).unwrap_err()] {
            assert!(refused.contains(named), "{key}: {refused}");
        }
    }
}

#[test]
fn values_that_ask_for_nothing_do_not_reach_a_member() {
    let plain = PodTemplate::parse(&redis().to_string()).unwrap();
    for (parent, key, value) in [
        ("/spec", "hostNetwork", json!(false)),
        ("/spec", "shareProcessNamespace", json!(false)),
        ("/spec", "schedulerName", json!("default-scheduler")),
        ("/spec", "os", json!({ "name": "linux" })),
        ("/spec", "nodeSelector", json!({ "kubernetes.io/os": "linux" })),
        ("/spec", "affinity", json!({ "podAffinity": {} })),
        ("/spec/containers/0/ports/0", "hostPort", json!(0)),
        ("/spec/containers/0/volumeMounts/0", "subPath", json!("")),
    ] {
        let pod = PodTemplate::parse(&with(parent, key, value)).unwrap();
        assert_eq!((pod.members(), pod.placement()), (plain.members(), plain.placement()));
    }
}

#[test]
fn each_member_has_its_own_volumes_and_restart_policy() {
    let inits = json!([
        { "name": "setup", "image": "a", "volumeMounts": [{ "name": "data", "mountPath": "/d", "subPath": "x" }] },
        { "name": "proxy", "image": "b", "restartPolicy": "Always", "startupProbe": { "exec": { "command": ["true"] } } },
    ]);
    let pod = PodTemplate::parse(&with("/spec", "initContainers", inits)).unwrap();
    let expected = [(Role::Init, "OnFailure", 1), (Role::Sidecar, "Always", 0), (Role::Main, "Always", 2)];
    assert_eq!((pod.members().len(), pod.primary().name()), (3, "main"));
    for (member, expected) in pod.members().iter().zip(expected) {
        let arrived = Template::parse(&member.template.to_json()).unwrap();
        assert_eq!((member.role, arrived.restart_policy(), arrived.site_mounts().unwrap().len()), expected);
        assert_eq!(arrived.container(), member.template.container());
    }
}

#[test]
fn a_stand_in_as_the_api_server_stores_it_needs_no_consent_but_for_its_account() {
    let pod = json!({
        "metadata": { "name": "web-0", "annotations": { "godwit.io/mode": "restart", "checksum": "1" } },
        "spec": {
            "containers": [{ "name": "web", "image": "a", "securityContext": { "privileged": false, "seLinuxOptions": {} } }],
            "nodeName": "godwit", "runtimeClassName": "godwit-mobile", "nodeSelector": { "godwit.io/virtual": "true" },
            "priority": 7, "priorityClassName": "high", "preemptionPolicy": "PreemptLowerPriority",
            "serviceAccount": "default", "serviceAccountName": "default", "tolerations": [{ "operator": "Exists" }],
        },
    });
    let pod = PodTemplate::parse(&PodTemplate::of_stand_in(&serde_json::from_value(pod).unwrap()).to_string()).unwrap();
    let arrived = Template::parse(&pod.primary().template.to_json()).unwrap();
    assert_eq!((arrived.sensitive(), arrived.hostname()), (vec!["serviceAccount"], Some("web-0")));
    assert_eq!(*pod.placement(), Placement::default());
}

#[test]
fn node_affinities_become_constraints_or_are_refused() {
    let placed = |terms: &[(&str, &str, &[&str])]| {
        let terms: Vec<_> = terms
            .iter()
            .map(|it| json!({ "matchExpressions": [{ "key": it.0, "operator": it.1, "values": it.2 }] }))
            .collect();
        let required = json!({ "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms } });
        PodTemplate::parse(&with("/spec", "affinity", json!({ "nodeAffinity": required }))).map(|pod| {
            let Placement { require, sites, architectures } = pod.placement().clone();
            [require, sites, architectures].map(|set| Vec::from_iter(set).join(",")).join("|")
        })
    };
    assert_eq!(placed(&[("zone", "In", &["a"])]).unwrap(), "zone=a||");
    assert_eq!(placed(&[("zone", "NotIn", &["a", "b"])]).unwrap(), "zone!=a,zone!=b||");
    assert_eq!(placed(&[("kubernetes.io/hostname", "In", &["a", "b"])]).unwrap(), "|a,b|");
    let spellings = placed(&[("kubernetes.io/arch", "In", &["arm64"]), ("beta.kubernetes.io/arch", "In", &["arm64"])]);
    assert_eq!(spellings.unwrap(), "||arm64");
    assert!(placed(&[("zone", "In", &["a", "b"])]).unwrap_err().contains("`zone In [a, b]` cannot"));
    assert!(placed(&[("zone", "In", &["a"]), ("disk", "In", &["b"])]).unwrap_err().contains("nodeSelectorTerms"));
    assert!(placed(&[("kubernetes.io/os", "In", &["windows"])]).unwrap_err().contains("no site can meet"));
}

#[test]
fn a_required_anti_affinity_is_noted_among_replicas_and_refused_against_others() {
    let apart = |app: &str| {
        let term = json!({ "labelSelector": { "matchLabels": { "app": app } }, "topologyKey": "zone" });
        let affinity = json!({ "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [term] } });
        PodTemplate::parse(&with("/spec", "affinity", affinity))
    };
    assert!(apart("redis").unwrap().notes()[0].contains("podAntiAffinity is not enforced"));
    assert!(apart("web").unwrap_err().contains("podAntiAffinity cannot"));
}

#[test]
fn long_names_stay_distinct() {
    let [one, other] = ["0", "1"].map(|end| short_name(&format!("{}-{end}", "a".repeat(62))));
    assert!(one != other && is_dns_label(&one));
    assert_eq!(short_name("web-0.prod"), "web-0.prod");
}
