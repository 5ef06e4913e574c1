//! The fields of a Pod template that can move.
//!
//! Invariant: a field that no table lists is refused, so a new feature of Kubernetes is never passed on unseen.
//! A path stands for all fields below it, and the elements of a list have the list's path.

use std::collections::BTreeSet;

use serde_json::{Value, json};

/// The set of fields that a template may have. Each includes the one before it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// The fields that travel with a container.
    Member,
    /// The fields of a whole Pod.
    Pod,
}

const MEMBER: &[&str] = &[
    "metadata.annotations",
    "metadata.labels",
    "spec.automountServiceAccountToken",
    "spec.containers.args",
    "spec.containers.command",
    "spec.containers.env",
    "spec.containers.envFrom",
    "spec.containers.image",
    "spec.containers.imagePullPolicy",
    "spec.containers.lifecycle.preStop.exec",
    "spec.containers.lifecycle.preStop.httpGet.httpHeaders",
    "spec.containers.lifecycle.preStop.httpGet.path",
    "spec.containers.lifecycle.preStop.httpGet.port",
    "spec.containers.lifecycle.preStop.httpGet.scheme",
    "spec.containers.lifecycle.preStop.sleep",
    "spec.containers.name",
    "spec.containers.ports.containerPort",
    "spec.containers.ports.name",
    "spec.containers.ports.protocol",
    "spec.containers.readinessProbe.exec",
    "spec.containers.readinessProbe.failureThreshold",
    "spec.containers.readinessProbe.grpc",
    "spec.containers.readinessProbe.httpGet.httpHeaders",
    "spec.containers.readinessProbe.httpGet.path",
    "spec.containers.readinessProbe.httpGet.port",
    "spec.containers.readinessProbe.httpGet.scheme",
    "spec.containers.readinessProbe.initialDelaySeconds",
    "spec.containers.readinessProbe.periodSeconds",
    "spec.containers.readinessProbe.successThreshold",
    "spec.containers.readinessProbe.tcpSocket.port",
    "spec.containers.readinessProbe.terminationGracePeriodSeconds",
    "spec.containers.readinessProbe.timeoutSeconds",
    "spec.containers.resources.limits",
    "spec.containers.resources.requests",
    "spec.containers.securityContext.allowPrivilegeEscalation",
    "spec.containers.securityContext.capabilities",
    "spec.containers.securityContext.readOnlyRootFilesystem",
    "spec.containers.securityContext.runAsGroup",
    "spec.containers.securityContext.runAsNonRoot",
    "spec.containers.securityContext.runAsUser",
    "spec.containers.securityContext.seccompProfile.type",
    "spec.containers.terminationMessagePath",
    "spec.containers.terminationMessagePolicy",
    "spec.containers.volumeMounts.mountPath",
    "spec.containers.volumeMounts.name",
    "spec.containers.volumeMounts.readOnly",
    "spec.containers.volumeMounts.subPath",
    "spec.containers.volumeMounts.subPathExpr",
    "spec.containers.workingDir",
    "spec.dnsConfig",
    "spec.dnsPolicy",
    "spec.enableServiceLinks",
    "spec.hostAliases",
    "spec.hostname",
    "spec.imagePullSecrets",
    "spec.priorityClassName",
    "spec.restartPolicy",
    "spec.securityContext.fsGroup",
    "spec.securityContext.fsGroupChangePolicy",
    "spec.securityContext.runAsGroup",
    "spec.securityContext.runAsNonRoot",
    "spec.securityContext.runAsUser",
    "spec.securityContext.seccompProfile.type",
    "spec.securityContext.supplementalGroups",
    "spec.securityContext.supplementalGroupsPolicy",
    "spec.securityContext.sysctls",
    "spec.serviceAccountName",
    "spec.setHostnameAsFQDN",
    "spec.subdomain",
    "spec.terminationGracePeriodSeconds",
    "spec.tolerations",
    "spec.volumes.configMap",
    "spec.volumes.downwardAPI",
    "spec.volumes.emptyDir",
    "spec.volumes.name",
    "spec.volumes.persistentVolumeClaim",
    "spec.volumes.projected.defaultMode",
    "spec.volumes.projected.sources.configMap",
    "spec.volumes.projected.sources.downwardAPI",
    "spec.volumes.projected.sources.secret",
    "spec.volumes.projected.sources.serviceAccountToken",
    "spec.volumes.secret",
];

const POD: &[&str] = &[
    "spec.affinity.nodeAffinity",
    "spec.affinity.podAffinity.preferredDuringSchedulingIgnoredDuringExecution",
    "spec.affinity.podAntiAffinity",
    "spec.containers.restartPolicy",
    "spec.nodeSelector",
    "spec.resources.limits",
    "spec.resources.requests",
    "spec.serviceAccount",
    "spec.topologySpreadConstraints",
];

/// The fields of a whole Pod that are dropped, because they do not change how its containers run.
const IGNORED: &[&str] = &[
    "metadata.creationTimestamp",
    "metadata.generateName",
    "metadata.name",
    "metadata.namespace",
    "spec.containers.ports.hostIP",
    "spec.containers.resizePolicy",
    "spec.containers.securityContext.windowsOptions",
    "spec.containers.volumeMounts.recursiveReadOnly",
    "spec.preemptionPolicy",
    "spec.priority",
    "spec.schedulerName",
    "spec.securityContext.seLinuxChangePolicy",
    "spec.securityContext.windowsOptions",
];

/// Fields that the tables list under the name of another with the same type.
const ALIASES: [(&str, &str); 4] = [
    ("spec.initContainers", "spec.containers"),
    (".livenessProbe", ".readinessProbe"),
    (".startupProbe", ".readinessProbe"),
    (".postStart", ".preStop"),
];

/// Whether a field has the same effect with this value as when it is absent.
fn is_default(name: &str, value: &Value) -> bool {
    match name {
        "hostIPC" | "hostNetwork" | "hostPID" | "privileged" | "shareProcessNamespace" => *value == false,
        "setHostnameAsFQDN" | "stdin" | "stdinOnce" | "tty" => *value == false,
        "hostUsers" => *value == true,
        "hostPort" => *value == 0,
        "host" | "hostname" | "nodeName" | "priorityClassName" | "subdomain" | "subPath" | "subPathExpr" => {
            *value == ""
        }
        "serviceAccount" | "serviceAccountName" => *value == "",
        "procMount" => *value == "Default",
        // No volume that can move has a mount below it.
        "mountPropagation" => *value == "None" || *value == "HostToContainer",
        "runtimeClassName" => *value == "" || *value == crate::RUNTIME || *value == crate::MOBILE_RUNTIME,
        "os" => *value == json!({ "name": "linux" }),
        "appArmorProfile" => *value == json!({ "type": "RuntimeDefault" }),
        "livenessProbe" | "readinessProbe" | "startupProbe" | "overhead" | "seLinuxOptions" => *value == json!({}),
        _ => false,
    }
}

fn remedy(path: &str, name: &str) -> Option<&'static str> {
    Some(match name {
        "activeDeadlineSeconds" => "set it on the Job",
        "host" => "probes and hooks reach only the Pod's own address",
        "hostNetwork" | "hostPort" => "use a Service",
        "nodeName" => "the annotation godwit.io/node, or spec.node of a MobilePod, names the first node",
        "privileged" => "add the capabilities that it needs, and set the node's kernel parameters on the node",
        "requiredDuringSchedulingIgnoredDuringExecution" => "only the containers of one Pod stay together",
        "shareProcessNamespace" => "each container is checkpointed with its own PID namespace",
        "stdin" | "tty" => "run `sleep infinity` to keep a shell's container alive",
        _ if path.strip_suffix(name) == Some("spec.volumes.") => {
            "use an emptyDir, or a claim of the StorageClass godwit"
        }
        _ => return None,
    })
}

/// Removes the fields that ask for nothing, and those outside `scope`. Returns a refusal for each of the latter.
pub(super) fn filter(template: &mut Value, scope: Scope) -> BTreeSet<String> {
    let mut refused = BTreeSet::new();
    keeps(template, "", scope, &mut refused);
    refused
}

/// Filters the fields below `path`, and returns whether the field itself stays.
fn keeps(value: &mut Value, path: &str, scope: Scope, refused: &mut BTreeSet<String>) -> bool {
    let (tables, aliases): (&[&[&str]], &[(&str, &str)]) = match scope {
        Scope::Member => (&[MEMBER], &ALIASES[1..]),
        Scope::Pod => (&[MEMBER, POD], &ALIASES),
    };
    let listed = aliases.iter().fold(path.to_owned(), |path, (alias, name)| path.replace(alias, name));
    let name = path.rsplit('.').next().unwrap_or_default();
    if value.is_null() || scope == Scope::Pod && (IGNORED.contains(&listed.as_str()) || is_default(name, value)) {
        return false;
    }
    let mut rests = tables.iter().copied().flatten().filter_map(|allowed| allowed.strip_prefix(listed.as_str()));
    if rests.clone().any(str::is_empty) {
        return true;
    }
    let leads_to_allowed = path.is_empty() || rests.any(|rest| rest.starts_with('.'));
    match value {
        Value::Array(items) => {
            items.retain_mut(|item| keeps(item, path, scope, refused));
            !items.is_empty()
        }
        Value::Object(fields) if leads_to_allowed => {
            fields.retain(|name, field| keeps(field, format!("{path}.{name}").trim_start_matches('.'), scope, refused));
            true
        }
        _ => {
            let remedy = remedy(path, name).map(|remedy| format!(" ({remedy})")).unwrap_or_default();
            refused.insert(format!("{path} cannot move{remedy}"));
            false
        }
    }
}
