//! Forms groups of the services that share a volume, or a network or IPC namespace.

use std::collections::{BTreeMap, BTreeSet};

use godwit_api::lasting::NO_PROTECTION;
use godwit_api::view::{ConstraintsView, Deploy, OnSiteLoss};
use godwit_options::{GroupOptions, is_name};
use godwit_protocol::container::Kind;
use godwit_protocol::group::MAX_GROUP_MEMBERS;

use super::Service;
use super::keys::{Findings, Keys};

/// A namespace that services can share: its key, and its field in the options.
type Namespace = (&'static str, fn(&GroupOptions) -> Option<&String>);

const NAMESPACES: [Namespace; 2] =
    [("network_mode", |group| group.network.as_ref()), ("ipc", |group| group.ipc.as_ref())];

/// Reads the modes `service:NAME` and `container:NAME`. Until [`form`], the options hold that text.
pub(super) fn read(service: &mut Service, keys: &mut Keys<'_>) {
    let joins = |mode: &str| mode.starts_with("service:") || mode.starts_with("container:");
    let [network, ipc] =
        NAMESPACES.map(|(key, _)| if keys.peek(key).is_some_and(joins) { keys.text(key) } else { None });
    if ipc.is_some() {
        keys.note(
            "ipc",
            "the shared /dev/shm moves; the group cannot move while it has System V objects or message queues",
        );
    }
    if network.is_some() || ipc.is_some() {
        service.deploy.options.group = Some(GroupOptions { ipc, ..GroupOptions::new(String::new(), network) });
    }
}

/// The services are in the order of their start.
pub(super) fn form(services: &mut [Service], findings: &Findings) {
    let [providers, ipc_providers]: [Vec<_>; 2] =
        NAMESPACES.map(|kind| (0..services.len()).map(|index| provider(services, index, kind, findings)).collect());
    // The users of each volume, and then of each namespace. A group is named after the first of these that it shares.
    let mut shared = BTreeMap::<(bool, String), BTreeSet<usize>>::new();
    for (index, service) in services.iter().enumerate() {
        for volume in service.deploy.options.named_volumes.keys() {
            shared.entry((false, volume.clone())).or_default().insert(index);
        }
        for provider in providers[index].into_iter().chain(ipc_providers[index]) {
            shared.entry((true, services[provider].container_name())).or_default().extend([provider, index]);
        }
    }
    shared.retain(|_, users| users.len() > 1);
    while let Some(((_, first), mut members)) = shared.pop_first() {
        while let Some(next) = shared.iter().find(|(_, users)| !users.is_disjoint(&members)).map(|(key, _)| key.clone())
        {
            members.extend(shared.remove(&next).unwrap_or_default());
        }
        let name = group_name(&first);
        for index in &members {
            let mut group = GroupOptions::new(name.clone(), providers[*index].map(|at| services[at].container_name()));
            group.provides_network = providers.contains(&Some(*index));
            group.ipc = ipc_providers[*index].map(|at| services[at].container_name());
            group.provides_ipc = ipc_providers.contains(&Some(*index));
            services[*index].deploy.shared_network =
                services[providers[*index].unwrap_or(*index)].deploy.shared_network;
            services[*index].deploy.options.group = Some(group);
        }
        let members = services.iter_mut().enumerate().filter(|(index, _)| members.contains(index));
        unify(&name, &mut members.map(|(_, service)| service).collect::<Vec<_>>(), findings);
    }
}

/// The service that owns the namespace which another joins, directly or through a third.
fn provider(services: &[Service], index: usize, (key, joined): Namespace, findings: &Findings) -> Option<usize> {
    let mode = joined(services[index].deploy.options.group.as_ref()?)?;
    let is_named = |other: &Service| {
        *mode == format!("service:{}", other.name) || *mode == format!("container:{}", other.container_name())
    };
    let Some(found) = services[..index].iter().position(is_named) else {
        let path = format!("services.{}.{key}", services[index].name);
        findings
            .error(&path, &format!("`{mode}` is no service of this project that starts earlier: write `service:NAME`"));
        return None;
    };
    provider(services, found, (key, joined), findings).or(Some(found))
}

/// The name of a volume or container as a group's name. The hash keeps apart those that differ only in what is replaced.
fn group_name(shared: &str) -> String {
    if is_name(shared) {
        return shared.to_owned();
    }
    let plain: String = shared.chars().take(56).map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    format!("{plain}-{}", &blake3::hash(shared.as_bytes()).to_hex()[..6])
}

/// Gives all members the settings that hold for a whole group, and notes the group.
fn unify(name: &str, members: &mut [&mut Service], findings: &Findings) {
    let names = members.iter().map(|member| member.replica_name.as_str()).collect::<Vec<_>>().join(", ");
    let fail = |reason: &str| findings.error("services", &format!("{names} share volumes or namespaces, and {reason}"));
    if members.len() > MAX_GROUP_MEMBERS {
        fail(&format!("a group has at most {MAX_GROUP_MEMBERS} members"));
    }
    let is_stateless = |member: &&mut Service| member.deploy.kind == Kind::Stateless;
    let protection = members.iter().map(|member| member.deploy.on_site_loss).find(|its| *its != OnSiteLoss::Wait);
    let is_off = members.iter().any(|member| member.deploy.options.labels.contains_key(NO_PROTECTION));
    for member in members.iter_mut().filter(|member| member.deploy.on_site_loss == OnSiteLoss::Wait) {
        member.deploy.options.labels.extend(is_off.then(|| (NO_PROTECTION.to_owned(), String::new())));
        member.deploy.on_site_loss = protection.unwrap_or_default();
    }
    let agreements = [
        ("on_site_loss", members.iter().all(|member| member.deploy.on_site_loss == protection.unwrap_or_default())),
        ("checkpoint_every", spread(members, |deploy| &mut deploy.checkpoint_every_ms)),
        ("stateless", members.iter().all(is_stateless) == members.iter().any(is_stateless)),
        ("site", spread(members, |deploy| &mut deploy.site)),
        ("mode", spread(members, |deploy| &mut deploy.mode)),
        ("baseline", spread(members, |deploy| &mut deploy.options.host.baseline)),
    ];
    for (key, _) in agreements.iter().filter(|(_, agrees)| !agrees) {
        fail(&format!("so need the same `x-godwit.{key}`"));
    }
    // The first member chooses the site, which the constraints of the others must allow.
    let all = members.iter().fold(ConstraintsView::default(), |all, member| all.or(member.deploy.constraints.clone()));
    for Deploy { constraints, .. } in members.iter_mut().map(|member| &mut member.deploy) {
        *constraints = constraints.clone().or(ConstraintsView { pin: None, ..all.clone() });
    }
    let is_pinned = |deploy: &Deploy| deploy.constraints.pin == Some(true) || !deploy.options.pin_reasons().is_empty();
    let fate = match members.iter().find(|member| is_pinned(&member.deploy)) {
        Some(pinned) => format!("stays at its site, because {} is pinned", pinned.name),
        None => "moves as one".to_owned(),
    };
    findings.note(format!("{names} share volumes or namespaces: the group `{name}` {fate}"));
}

/// Copies a setting to the members that lack it. Returns whether all then have the same.
fn spread<T: Clone + PartialEq>(members: &mut [&mut Service], setting: fn(&mut Deploy) -> &mut Option<T>) -> bool {
    let Some(first) = members.iter_mut().find_map(|member| setting(&mut member.deploy).clone()) else { return true };
    members.iter_mut().all(|member| *setting(&mut member.deploy).get_or_insert_with(|| first.clone()) == first)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::load;

    const FILE: &str = "name: shop
services:
  a: { image: i, volumes: ['one:/1'] }
  b: { image: i, volumes: ['one:/1', 'two:/2'], x-godwit: { site: porto } }
  c: { image: i, volumes: ['two:/2'] }
  d: { image: i, network_mode: 'service:c' }
  e: { image: i, network_mode: 'service:d' }
  f: { image: i, volumes: ['own:/1'] }
  g: { image: i, ipc: 'service:d' }
volumes: { one: {}, two: {}, own: {} }
";

    #[test]
    fn services_that_are_linked_by_volumes_and_networks_form_one_group() {
        let project = load(&[("compose.yaml", FILE.as_bytes())]).unwrap();
        let of = |name: &str| &project.services.iter().find(|service| service.name == name).unwrap().deploy;
        assert_eq!(json!(of("a").options.group), json!({ "name": "shop_one" }));
        assert_eq!(json!(of("c").options.group), json!({ "name": "shop_one", "provides_network": true }));
        assert_eq!(json!(of("e").options.group), json!({ "name": "shop_one", "network": "shop-c" }));
        assert_eq!(
            json!(of("d").options.group),
            json!({ "name": "shop_one", "network": "shop-c", "provides_ipc": true })
        );
        assert_eq!(json!(of("g").options.group), json!({ "name": "shop_one", "ipc": "shop-d" }));
        assert_eq!((of("a").site.as_deref(), &of("f").site, &of("f").options.group), (Some("porto"), &None, &None));
    }

    #[test]
    fn members_that_cannot_be_together_are_refused() {
        for (key, expected) in [
            ("x-godwit: { site: faro }", "the same `x-godwit.site`"),
            ("x-godwit: { stateless: true }", "the same `x-godwit.stateless`"),
            ("pid: 'service:f'", "share a PID namespace"),
            ("network_mode: 'container:other'", "`container:other` is no service"),
        ] {
            let file = FILE.replace("a: { ", &format!("a: {{ {key}, "));
            let error = load(&[("compose.yaml", file.as_bytes())]).map(drop).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
