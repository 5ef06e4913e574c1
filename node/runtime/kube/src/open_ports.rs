//! Reduces a Pod's NetworkPolicies to a list of open ports. A policy that names no peers means the same in every cluster.

use godwit_options::OpenPorts;
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPort, NetworkPolicySpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::lifecycle::{ContainerLifecycle, Handler};
use crate::{PodTemplate, Template};

/// An empty list in a rule matches everything.
fn is_any<T>(list: Option<&Vec<T>>) -> bool {
    list.is_none_or(Vec::is_empty)
}

pub(crate) fn of_type<'a>(policies: &'a [NetworkPolicy], kind: &str) -> Vec<&'a NetworkPolicySpec> {
    let specs = policies.iter().filter_map(|policy| policy.spec.as_ref());
    specs.filter(|spec| spec.policy_types.iter().flatten().any(|its| its == kind)).collect()
}

/// The ports that the policies of a Pod leave open; none if they restrict nothing. An error says why ports cannot express them.
pub(crate) fn open_ports_of(policies: &[NetworkPolicy], pod: &PodTemplate) -> Result<Option<OpenPorts>, String> {
    let (ingress, egress) = (of_type(policies, "Ingress"), of_type(policies, "Egress"));
    let mut outgoing = egress.iter().flat_map(|spec| spec.egress.iter().flatten());
    if !egress.is_empty() && !outgoing.any(|rule| is_any(rule.to.as_ref()) && is_any(rule.ports.as_ref())) {
        return Err("it restricts egress".to_owned());
    }
    let rules: Vec<_> = ingress.iter().flat_map(|spec| spec.ingress.iter().flatten()).collect();
    if ingress.is_empty() || rules.iter().any(|rule| is_any(rule.from.as_ref()) && is_any(rule.ports.as_ref())) {
        return Ok(None);
    }
    if rules.is_empty() || !rules.iter().all(|rule| is_any(rule.from.as_ref())) {
        return Err("it restricts the sources of ingress".to_owned());
    }
    let mut open = OpenPorts::default();
    rules.iter().flat_map(|rule| rule.ports.iter().flatten()).try_for_each(|port| add_port(&mut open, port, pod))?;
    pod.members().iter().try_for_each(|member| check_member(&open, &member.template))?;
    Ok(Some(open))
}

fn add_port(open: &mut OpenPorts, given: &NetworkPolicyPort, pod: &PodTemplate) -> Result<(), String> {
    let protocol = given.protocol.as_deref().unwrap_or("TCP");
    let ranges = match protocol {
        "TCP" => &mut open.tcp,
        "UDP" => &mut open.udp,
        other => return Err(format!("it has a port of {other}")),
    };
    let range = |first: i32, last: i32| u16::try_from(first).ok().zip(u16::try_from(last).ok());
    match &given.port {
        None => ranges.extend([(1, u16::MAX)]),
        Some(IntOrString::Int(first)) => ranges.extend(range(*first, given.end_port.unwrap_or(*first))),
        Some(IntOrString::String(name)) => {
            let all = pod.members().iter().flat_map(|one| one.template.container().ports.iter().flatten());
            let named =
                all.filter(|it| it.name.as_ref() == Some(name) && it.protocol.as_deref().unwrap_or("TCP") == protocol);
            ranges.extend(named.filter_map(|it| range(it.container_port, it.container_port)));
        }
    }
    Ok(())
}

/// The rules are in the Pod's network namespace, where a probe looks like any other client.
fn check_member(open: &OpenPorts, member: &Template) -> Result<(), String> {
    let mut added = member.capabilities().0.into_iter().map(|name| name.to_uppercase());
    if added.any(|name| matches!(name.trim_start_matches("CAP_"), "NET_ADMIN" | "ALL")) {
        return Err("the Pod has NET_ADMIN".to_owned());
    }
    let ContainerLifecycle { startup, liveness, readiness, post_start, pre_stop, .. } = member.lifecycle()?;
    let probes = [startup, liveness, readiness].into_iter().flatten().map(|probe| probe.handler);
    for handler in probes.chain(post_start).chain(pre_stop) {
        if let Handler::Http { port, .. } | Handler::Tcp(port) | Handler::Grpc(port, _) = handler
            && !open.tcp.iter().any(|(first, last)| (*first..=*last).contains(&port))
        {
            return Err(format!("it closes the port {port} of a probe or hook"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn open(ingress: &Value, egress: &Value) -> Result<Option<OpenPorts>, String> {
        let (ports, probe) = (json!([{ "name": "web", "containerPort": 80 }]), json!({ "tcpSocket": { "port": 80 } }));
        let pod = json!({ "spec": { "containers": [{ "name": "a", "image": "a", "ports": ports, "livenessProbe": probe }] } });
        let spec = json!({ "policyTypes": ["Ingress", "Egress"], "ingress": ingress, "egress": egress });
        open_ports_of(
            &[serde_json::from_value(json!({ "spec": spec })).unwrap()],
            &PodTemplate::parse(&pod.to_string())?,
        )
    }

    #[test]
    fn only_a_policy_without_peers_becomes_a_list_of_ports() {
        let all = json!([{}]);
        let listed = json!([{ "ports": [{ "port": "web" }, { "port": "absent" }, { "port": 5, "endPort": 9, "protocol": "UDP" }] }]);
        assert_eq!(open(&all, &all), Ok(None));
        assert_eq!(open(&listed, &all), Ok(Some(OpenPorts { tcp: [(80, 80)].into(), udp: [(5, 9)].into() })));
        for (ingress, egress, why) in [
            (&all, &listed, "egress"),
            (&json!([]), &all, "sources"),
            (&json!([{ "from": [{ "podSelector": {} }] }]), &all, "sources"),
            (&json!([{ "ports": [{ "port": 81 }] }]), &all, "port 80 of a probe"),
        ] {
            assert!(open(ingress, egress).unwrap_err().contains(why), "{why}");
        }
    }
}
