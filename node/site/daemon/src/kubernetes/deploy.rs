//! Turns a `MobilePod` into one deployment for each of its containers.

use godwit_api::resolve::is_id_prefix;
use godwit_api::view::{ConstraintsView, Deploy, OnSiteLoss, ProfileView, SiteView};
use godwit_kube::template::{Placement, short_name};
use godwit_kube::{Member, MobilePod, PodTemplate};
use godwit_options::{GroupOptions, MoveHooks, PodContainer, PodMember, PodOptions, Restart, Role};
use godwit_protocol::bounded::Text;
use godwit_protocol::constraints::Requirement;
use godwit_protocol::container::{Kind, Mode};
use godwit_protocol::{Bytes, MilliCpu, Millis};
use serde::de::DeserializeOwned;

/// Default limits of a hand-written `MobilePod`, used where neither its template nor a profile sets one.
const DEFAULT_CPU: MilliCpu = MilliCpu(500);
const DEFAULT_MEMORY: Bytes = Bytes(512 << 20);
const DEFAULT_DELAY: Millis = Millis(100);

/// The name in the mesh of the Pod's first container: `NAME`, or `NAME.NAMESPACE` outside the default namespace.
pub(super) fn container_name(object: &MobilePod) -> String {
    qualified(object, object.name())
}

fn qualified(object: &MobilePod, name: &str) -> String {
    match object.namespace() {
        "default" => short_name(name),
        namespace => short_name(&format!("{name}.{namespace}")),
    }
}

/// Further containers are `NAME_CONTAINER`, which no object can be called.
fn mesh_name(object: &MobilePod, pod: &PodTemplate, member: &Member) -> String {
    if member.name() == pod.primary().name() {
        return container_name(object);
    }
    qualified(object, &format!("{}_{}", object.name(), member.name()))
}

pub(super) fn template(object: &MobilePod) -> Result<PodTemplate, String> {
    PodTemplate::parse(&object.spec.template.to_string())
}

/// The first container leads the group and provides its network, so it is deployed first.
fn in_deploy_order(pod: &PodTemplate) -> impl Iterator<Item = &Member> {
    let primary = pod.primary();
    std::iter::once(primary).chain(pod.members().iter().filter(move |member| member.name() != primary.name()))
}

/// The name of each container in the template and in the mesh, in the order of [`deployments`]. Empty if the template is refused.
pub(super) fn member_names(object: &MobilePod) -> Vec<(String, String)> {
    let Ok(pod) = template(object) else { return Vec::new() };
    in_deploy_order(&pod).map(|member| (member.name().to_owned(), mesh_name(object, &pod, member))).collect()
}

fn word<T: DeserializeOwned>(field: &str, word: Option<&String>) -> Result<Option<T>, String> {
    word.map(|word| serde_json::from_value(word.as_str().into()).map_err(|error| format!("spec.{field}: {error}")))
        .transpose()
}

/// Reads a `MobilePod`'s `onSiteLoss` action and checkpoint interval.
pub(super) fn protection(object: &MobilePod) -> Result<(OnSiteLoss, Option<Millis>), String> {
    let every = object.spec.checkpoint_every_seconds.map(|seconds| Millis(seconds.saturating_mul(1000)));
    Ok((word("onSiteLoss", object.spec.on_site_loss.as_ref())?.unwrap_or_default(), every))
}

/// The object's own constraints, narrowed by the node selector and affinity of its template.
pub(super) fn constraints(object: &MobilePod) -> Result<ConstraintsView, String> {
    let mut wanted: ConstraintsView = serde_json::from_value(object.sharing.constraints.clone().into())
        .map_err(|error| format!("spec.constraints: {error}"))?;
    let Ok(pod) = template(object) else { return Ok(wanted) };
    let Placement { require, sites, .. } = pod.placement();
    if !require.is_empty() {
        wanted.require.retain(|test| test != "any" && !require.contains(test));
        wanted.require.extend(require.iter().cloned());
    }
    if !sites.is_empty() {
        let listed = std::mem::take(&mut wanted.sites);
        let is_listed = |site: &&String| listed.is_empty() || listed.iter().any(|it| it == "any" || it == *site);
        wanted.sites = sites.iter().filter(is_listed).cloned().collect();
        if wanted.sites.is_empty() {
            return Err("its selector on kubernetes.io/hostname names none of the sites of its constraints".to_owned());
        }
    }
    Ok(wanted)
}

/// Whether constraints name a site and fit its labels. This only picks the node that deploys; the ledger enforces them.
pub(super) fn selects(wanted: &ConstraintsView, site: &SiteView) -> bool {
    let is_named = |text: &String| text == "any" || *text == site.name || is_id_prefix(text, &site.site);
    (wanted.sites.is_empty() || wanted.sites.iter().any(is_named)) && meets(&site.labels, &wanted.require)
}

/// Skips `any`, and a malformed requirement, which the deployment then reports. A node must pass both by Kubernetes, which
/// compares exactly, and by the ledger, which ignores case.
fn meets(labels: &[String], requirements: &[String]) -> bool {
    let mut tests = requirements.iter().filter_map(|text| text.parse::<Requirement>().ok());
    tests.all(|test| {
        let label = test.label.to_string();
        if test.negated { !labels.iter().any(|its| its.eq_ignore_ascii_case(&label)) } else { labels.contains(&label) }
    })
}

/// The deployments of all containers, in the order in which they must be made.
pub(super) fn deployments(object: &MobilePod, profile: Option<&ProfileView>) -> Result<Vec<Deploy>, String> {
    let (pod, whole) = (template(object)?, object.spec.template.to_string());
    check_architecture(pod.placement())?;
    pod.members().iter().try_for_each(|member| member.template.lifecycle().map(drop))?;
    let listed = |member: &Member| {
        PodContainer::from_fields(member.name().to_owned(), mesh_name(object, &pod, member), member.role)
    };
    let common = PodMember {
        containers: pod.members().iter().map(listed).collect(),
        template_digest: MobilePod::digest(&whole),
        has_stand_in: object.has_stand_in(),
        ..PodMember::default()
    };
    let of_member = |member: &Member| -> Result<Deploy, String> {
        let mut deploy = deployment(object, &pod, member, profile)?;
        deploy.options.group = (pod.members().len() > 1).then(|| group(object, member.name() == pod.primary().name()));
        deploy.options.pod_member = Some(Box::new(PodMember { container: member.name().to_owned(), ..common.clone() }));
        super::volumes::apply(&pod, member, &mut deploy)?;
        Ok(deploy)
    };
    in_deploy_order(&pod)
        .map(|member| of_member(member).map_err(|why| format!("the container {}: {why}", member.name())))
        .collect()
}

/// A Pod starts at this node, and its memory moves only within that architecture.
fn check_architecture(placement: &Placement) -> Result<(), String> {
    let own = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    if placement.architectures.is_empty() || placement.architectures.contains(own) {
        return Ok(());
    }
    Err(format!(
        "its selector on kubernetes.io/arch excludes this node's {own}: it needs a site in its cluster that it selects"
    ))
}

/// The group's name has part of the object's uid, so that no member joins the group of a namesake.
fn group(object: &MobilePod, is_primary: bool) -> GroupOptions {
    let name = short_name(&format!("{}-{:.8}", object.name(), object.uid()));
    GroupOptions {
        provides_network: is_primary,
        ..GroupOptions::new(name, (!is_primary).then(|| container_name(object)))
    }
}

/// The limit and the reservation of one resource. 0 stands for an absent amount.
fn allot(limit: u64, request: u64, default_limit: u64) -> (u64, Option<u64>) {
    let limit = if limit > 0 || default_limit == 0 { limit } else { default_limit.max(request) };
    (limit, (request > 0 && (limit == 0 || request < limit)).then_some(request))
}

fn deployment(
    object: &MobilePod,
    pod: &PodTemplate,
    member: &Member,
    profile: Option<&ProfileView>,
) -> Result<Deploy, String> {
    let template = &member.template;
    let (default_cpu, default_memory) = match profile {
        Some(profile) => (profile.cpu_m, profile.memory_bytes),
        None if object.has_stand_in() => (MilliCpu(0), Bytes(0)),
        None => (DEFAULT_CPU, DEFAULT_MEMORY),
    };
    let (limits, requests) = (template.stated_limits(), template.requests());
    let (cpu, reserved_cpu) = allot(limits.cpu_m, requests.cpu_m, default_cpu.0.into());
    let (memory, reserved_memory) = allot(limits.memory_bytes, requests.memory_bytes, default_memory.0);
    let millicores = |amount: u64| MilliCpu(amount.try_into().unwrap_or(u32::MAX));
    let mut deploy = Deploy::new(
        Text::new(template.image()).map_err(|_| "the image's name is longer than 255 bytes")?,
        millicores(cpu),
        Bytes(memory),
        profile.map_or(DEFAULT_DELAY, |profile| profile.deadline_ms),
    );
    // An init container stays in the group after it has completed, so only its measured use counts.
    let measured = (member.role == Role::Init).then_some(0);
    deploy.reservation.cpu_m = measured.or(reserved_cpu).map(millicores);
    deploy.reservation.memory_bytes = measured.or(reserved_memory).map(Bytes);
    deploy.gpu = template.limits().gpus.try_into().unwrap_or(u16::MAX);
    deploy.name = Some(Text::clipped(&mesh_name(object, pod, member)));
    deploy.hostname = Some(template.hostname().map_or_else(|| object.name().replace('.', "-"), str::to_owned));
    deploy.profile = profile.map(|profile| Text::clipped(&profile.name));
    deploy.mode = word("mode", object.spec.mode.as_ref())?;
    let is_stateless =
        deploy.mode.map_or(profile.is_some_and(|it| it.kind == Kind::Stateless), |mode| mode == Mode::Restart);
    deploy.kind = if is_stateless { Kind::Stateless } else { Kind::Stateful };
    deploy.max_downtime_ms = Millis(object.spec.max_downtime_ms.unwrap_or(0));
    (deploy.on_site_loss, deploy.checkpoint_every_ms) = protection(object)?;
    (deploy.constraints, deploy.shared_network) = (constraints(object)?, object.sharing.shared_network);

    let options = &mut deploy.options;
    options.host.hooks = hooks(object, pod, member)?;
    (options.cap_add, options.cap_drop) = template.capabilities();
    options.restart = match template.restart_policy() {
        "Never" => Restart::No,
        "OnFailure" => Restart::OnFailure(0),
        _ => Restart::Always,
    };
    let (namespace, name, uid) = (object.namespace().to_owned(), object.name().to_owned(), object.uid().to_owned());
    options.pod = Some(PodOptions { namespace, name, uid, template: template.to_json() });
    Ok(deploy)
}

fn hooks(MobilePod { hooks, .. }: &MobilePod, pod: &PodTemplate, member: &Member) -> Result<MoveHooks, String> {
    let name = hooks.container.as_deref().unwrap_or(pod.primary().name());
    if pod.members().iter().all(|other| other.name() != name) {
        return Err(format!("its hooks name the container `{name}`, which it lacks"));
    }
    let [before_move, after_move] =
        [&hooks.before_move, &hooks.after_move].map(|it| MoveHooks::words(it.as_deref().unwrap_or_default()));
    let timeout_ms = hooks.timeout_seconds.map(|seconds| Millis(u64::from(seconds) * 1_000));
    Ok(if member.name() == name { MoveHooks { before_move, after_move, timeout_ms } } else { MoveHooks::default() })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn deployed(spec: &Value) -> Vec<Deploy> {
        let metadata = json!({ "name": "web", "namespace": "prod", "uid": "0123456789" });
        let object = json!({ "metadata": metadata, "spec": { "template": { "spec": spec } } });
        deployments(&serde_json::from_value(object).unwrap(), None).unwrap()
    }

    #[test]
    fn requests_reserve_and_do_not_limit() {
        let resources = json!({ "requests": { "cpu": "50m", "memory": "20Mi" } });
        let web =
            deployed(&json!({ "containers": [{ "name": "web", "image": "a", "resources": resources }] })).remove(0);
        assert_eq!((web.cpu_m, web.memory_bytes), (DEFAULT_CPU, DEFAULT_MEMORY));
        assert_eq!((web.reservation.cpu_m, web.reservation.memory_bytes), (Some(MilliCpu(50)), Some(Bytes(20 << 20))));
        assert_eq!([allot(0, 9, 5), allot(0, 9, 0), allot(3, 0, 5)], [(9, None), (0, Some(9)), (3, None)]);
    }

    #[test]
    fn the_site_keeps_an_empty_dir_in_memory_that_only_one_container_mounts() {
        let web = json!({ "name": "web", "image": "a", "volumeMounts": [{ "name": "fast", "mountPath": "/fast" }] });
        let fast = json!({ "name": "fast", "emptyDir": { "medium": "Memory" } });
        let options = deployed(&json!({ "containers": [web], "volumes": [fast] })).remove(0).options;
        assert!(options.tmpfs.is_empty());
        assert_eq!(options.pod_volumes().unwrap().in_memory["fast"], DEFAULT_MEMORY.0);
    }

    #[test]
    fn the_first_container_is_deployed_first_and_provides_the_network() {
        let [setup, web, log] = ["setup", "web", "log"].map(|name| json!({ "name": name, "image": "a" }));
        let all =
            deployed(&json!({ "initContainers": [setup], "containers": [web, log], "nodeSelector": { "zone": "a" } }));
        let names: Vec<_> = all.iter().map(|one| one.name.as_ref().unwrap().as_str()).collect();
        assert_eq!(names, ["web.prod", "web_setup.prod", "web_log.prod"]);
        for (index, one) in all.iter().enumerate() {
            let group = one.options.group.as_ref().unwrap();
            assert_eq!(
                (group.provides_network, group.network.as_deref()),
                (index == 0, (index > 0).then_some("web.prod"))
            );
            assert_eq!(one.constraints.require, ["zone=a"]);
            one.options.check(std::iter::empty()).unwrap();
        }
    }

    #[test]
    fn a_node_is_selected_by_each_spelling_of_a_requirement() {
        let meets = |text: &str| meets(&["zone=a".to_owned()], &[text.to_owned()]);
        assert_eq!(["zone=a", "zone == a", "zone!=b", "any"].map(meets), [true; 4]);
        assert_eq!(["zone=b", "zone==b", "zone != a"].map(meets), [false; 3]);
    }
}
