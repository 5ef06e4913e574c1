//! Cuts the template of a whole Pod into one template for each container.

use std::collections::{BTreeMap, BTreeSet};

use godwit_options::{CONTAINERS_MAX, Role, is_dns_label};
use k8s_openapi::api::core::v1::{Container, EnvVarSource, Pod, PodSpec};
use serde_json::{Value, json};

use super::{Placement, Scope, Template, is_reserved, unless_refused};

/// One container of a Pod.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    /// Its role.
    pub role: Role,
    /// The Pod's template with only this container, the volumes that it mounts, and its own restart policy.
    pub template: Template,
}

/// The template of a whole Pod that can move.
#[derive(Clone, Debug, PartialEq)]
pub struct PodTemplate {
    /// The Pod's labels.
    pub labels: BTreeMap<String, String>,
    spec: PodSpec,
    members: Vec<Member>,
    placement: Placement,
}

impl Member {
    /// Its name in the template.
    #[must_use]
    pub fn name(&self) -> &str {
        self.template.container_name()
    }

    fn cut(whole: &Template, container: &Container, role: Role) -> Self {
        let (mut template, mut container) = (whole.clone(), Container { restart_policy: None, ..container.clone() });
        let spec = &mut template.spec;
        (spec.init_containers, spec.node_selector) = (None, None);
        (spec.affinity, spec.topology_spread_constraints) = (None, None);
        spec.service_account_name = spec.service_account_name.take().or(spec.service_account.take());
        let policy = match (role, whole.restart_policy()) {
            (Role::Sidecar, _) => "Always",
            (Role::Init, "Always") => "OnFailure",
            (_, policy) => policy,
        };
        spec.restart_policy = Some(policy.to_owned());
        if let Some(volumes) = &mut spec.volumes {
            volumes.retain(|volume| container.volume_mounts.iter().flatten().any(|mount| mount.name == volume.name));
        }
        for (name, limit) in spec.resources.take().and_then(|shared| shared.limits).unwrap_or_default() {
            container.resources.get_or_insert_default().limits.get_or_insert_default().entry(name).or_insert(limit);
        }
        spec.containers = vec![container];
        Self { role, template }
    }
}

impl PodTemplate {
    /// Reads a template from JSON.
    ///
    /// # Errors
    /// With all fields that cannot move.
    pub fn parse(json: &str) -> Result<Self, String> {
        let (whole, mut refused) = Template::read(json, Scope::Pod)?;
        let inits = whole.spec.init_containers.as_deref().unwrap_or_default();
        if whole.spec.containers.is_empty() || inits.len() + whole.spec.containers.len() > CONTAINERS_MAX {
            return Err(format!("a Pod needs spec.containers, and has at most {CONTAINERS_MAX} containers in all"));
        }
        let inits = inits.iter().map(|one| (one, if is_sidecar(one) { Role::Sidecar } else { Role::Init }));
        let (mut members, mut names) = (Vec::new(), BTreeSet::new());
        for (container, role) in inits.chain(whole.spec.containers.iter().map(|one| (one, Role::Main))) {
            if !is_dns_label(&container.name) || !names.insert(container.name.clone()) {
                refused.insert(format!("the container name `{}` must be a DNS label, and unique", container.name));
            }
            let member = Member::cut(&whole, container, role);
            refused.extend(member.template.check_values().into_iter().chain(check_container(container, role)));
            members.push(member);
        }
        let placement = Placement::of(&whole.spec, &whole.labels).unwrap_or_else(|why| {
            refused.insert(why);
            Placement::default()
        });
        unless_refused(Self { labels: whole.labels, spec: whole.spec, members, placement }, refused)
    }

    /// The template for the `MobilePod` of a stand-in. It lacks the fields that the stand-in's own cluster acts on, which
    /// another cluster would take only with its operator's consent. Workers get their [`Scheduling`](godwit_options::Scheduling) separately.
    #[must_use]
    pub fn of_stand_in(pod: &Pod) -> Value {
        let mut spec = PodSpec {
            ephemeral_containers: None,
            node_name: None,
            overhead: None,
            priority_class_name: None,
            readiness_gates: None,
            runtime_class_name: None,
            scheduling_gates: None,
            tolerations: None,
            ..pod.spec.clone().unwrap_or_default()
        };
        spec.node_selector.get_or_insert_default().retain(|key, _| !is_reserved(key));
        spec.hostname.get_or_insert_with(|| {
            let name = pod.metadata.name.as_deref().unwrap_or_default().replace('.', "-");
            format!("{name:.63}").trim_end_matches('-').to_owned()
        });
        let mut labels = pod.metadata.labels.clone().unwrap_or_default();
        labels.retain(|key, _| !is_reserved(key));
        json!({ "metadata": { "labels": labels }, "spec": spec })
    }

    /// Its requests, as the scheduler counts them.
    #[must_use]
    pub fn requests(&self) -> crate::Resources {
        crate::Resources::requested_by(&self.spec)
    }

    /// Its `spec`, without the values that equal their defaults.
    #[must_use]
    pub const fn spec(&self) -> &PodSpec {
        &self.spec
    }

    /// Its containers, in the order in which they start.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The first of `spec.containers`.
    #[must_use]
    pub fn primary(&self) -> &Member {
        &self.members[self.members.len() - self.spec.containers.len()]
    }

    /// The names of the claims that its containers mount.
    #[must_use]
    pub fn claims(&self) -> Vec<&str> {
        let volumes = self.members.iter().flat_map(|member| member.template.spec.volumes.iter().flatten());
        let names = volumes.filter_map(|volume| Some(volume.persistent_volume_claim.as_ref()?.claim_name.as_str()));
        Vec::from_iter(names.collect::<BTreeSet<_>>())
    }

    /// The sites that it selects.
    #[must_use]
    pub const fn placement(&self) -> &Placement {
        &self.placement
    }

    /// A sentence for each accepted field that binds less than in Kubernetes.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let mut notes = self.placement.notes(&self.spec);
        if self.spec.resources.as_ref().is_some_and(|it| it.limits.is_some() || it.requests.is_some()) {
            notes.push("spec.resources limits each container by itself, and its requests reserve nothing".to_owned());
        }
        notes
    }

    /// A template with the Pod's labels, and the ports of all its containers.
    #[must_use]
    pub fn for_services(&self) -> Template {
        let serving = self.members.iter().filter(|member| member.role != Role::Init);
        let ports = serving.flat_map(|member| member.template.container().ports.clone().unwrap_or_default());
        let mut template = self.primary().template.clone();
        template.spec.containers[0].ports = Some(ports.collect());
        template
    }
}

fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

fn check_container(container: &Container, role: Role) -> Vec<String> {
    let (name, mut refused) = (&container.name, Vec::new());
    if container.restart_policy.is_some() && role != Role::Sidecar {
        refused.push(format!("the restartPolicy of the container {name} cannot move (only a sidecar's can)"));
    }
    // Parsing has dropped a source of a newer Kubernetes.
    for variable in container.env.iter().flatten().filter(|it| it.value_from == Some(EnvVarSource::default())) {
        let variable = &variable.name;
        refused.push(format!("the variable {variable} of {name} has a valueFrom that cannot move, such as fileKeyRef"));
    }
    refused
}
