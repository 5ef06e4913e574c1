//! Decides which Pod a container gets at this node, and whether a guest may have it.

use godwit_kube::{MobilePod, PodName, PodPlan, PodTemplate, Resources, Template};
use godwit_options::{PodOptions, Role, RunOptions, capability_bits, capability_names};

use super::Kubernetes;
use super::data::without_data;
use super::images::stub_name;
use crate::{Deploy, ErrorKind, Spec};

pub(super) fn refused(reason: String) -> ErrorKind {
    godwit_kube::Error::Refused(reason).into()
}

fn options(spec: &Spec) -> Result<&PodOptions, ErrorKind> {
    spec.deploy.options.pod.as_ref().ok_or_else(|| refused("this site runs only MobilePods".into()))
}

/// Whether a member is in another's network.
fn joins(deploy: &Deploy) -> bool {
    deploy.options.group.as_ref().is_some_and(|group| group.network.is_some())
}

/// The list `add` of a Pod. It names only capabilities that admission has judged, and never `ALL`: containerd combines that with
/// the list `drop` in another order than Docker does.
fn added_capabilities(options: &RunOptions) -> Vec<String> {
    let added = options.capabilities() & capability_bits(&options.cap_add).unwrap_or(0);
    capability_names(added).into_iter().map(str::to_owned).collect()
}

impl Kubernetes {
    /// A Pod with a new name. The template may come from any site, so it is checked here.
    pub(super) fn plan(&self, spec: &Spec) -> Result<PodPlan, ErrorKind> {
        let (deploy, pod) = (&spec.deploy, options(spec)?);
        let member = deploy.options.pod_member.as_deref();
        if member.is_none() && (deploy.cpu.0 == 0 || deploy.memory.0 == 0) {
            return Err(refused("a Pod needs a CPU limit and a memory limit".into()));
        }
        let mut template = without_data(Template::parse(&pod.template).map_err(refused)?, spec);
        let limited = deploy.within(&self.store.config.site_limits(deploy.container)?);
        template.remove_readiness_probe(member.is_some_and(|member| member.has_stand_in));
        if let Some(member) = member {
            // All members have one address, which a Service must not use because a helper is ready.
            let has_ports = template.container().ports.iter().flatten().next().is_some();
            if joins(deploy) && !has_ports && (member.has_stand_in || !pod.template.contains("metadata.labels")) {
                template.labels.clear();
            }
            // The API server would take a guest's ceiling for its request.
            for (resource, has_ceiling) in
                [("cpu", limited.cpu != deploy.cpu), ("memory", limited.memory != deploy.memory)]
            {
                if member.role() == Role::Init || has_ceiling {
                    template.request_none(resource, member.role() == Role::Init);
                }
            }
        }
        let infix = member.filter(|member| member.containers.len() > 1).map(|member| format!("-{}", member.container));
        let name = format!("{}{}-{:05x}", pod.name, infix.unwrap_or_default(), rand::random::<u32>() >> 12);
        Ok(PodPlan {
            name: PodName { namespace: pod.namespace.clone(), name },
            container: deploy.container.to_string(),
            template,
            image: stub_name(&spec.image),
            hostname: deploy.hostname(),
            limits: Resources { cpu_m: limited.cpu.0.into(), memory_bytes: limited.memory.0, gpus: deploy.gpu.into() },
            added_capabilities: added_capabilities(&deploy.options),
        })
    }

    /// The member that stands for a container's Pod: the provider of its network. None if that has yet to be created here.
    async fn primary(&self, spec: &Spec) -> Result<Option<Spec>, ErrorKind> {
        if !joins(&spec.deploy) {
            return Ok(Some(spec.clone()));
        }
        let mut all = self.store.all().await?.into_iter().filter_map(|found| found.spec().ok());
        let place = |deploy: &Deploy| (deploy.group_key(), deploy.address);
        Ok(all.find(|other| place(&other.deploy) == place(&spec.deploy) && !joins(&other.deploy)))
    }

    /// The container's `MobilePod`, if it was applied in this cluster with this very template. Otherwise it is a guest, and is
    /// refused unless the operator allows its namespace and fields.
    pub(super) async fn home_object(&self, spec: &Spec, plan: &PodPlan) -> Result<Option<MobilePod>, ErrorKind> {
        let (pod, primary) = (options(spec)?, self.primary(spec).await?.map(|it| it.deploy.container.to_string()));
        // Each launch asks again, and has the primary.
        let is_primary = |container: &str| primary.as_ref().is_none_or(|primary| primary == container);
        let member = spec.deploy.options.pod_member.as_ref();
        let digest = member.map_or_else(|| MobilePod::digest(&pod.template), |member| member.template_digest.clone());
        let is_home = |object: &MobilePod| {
            object.uid() == pod.uid
                && object.status.template_digest.as_ref() == Some(&digest)
                && object.status.container.as_deref().is_none_or(is_primary)
        };
        let named = format!("{}/{}", pod.namespace, pod.name);
        match self.cluster.mobile_pod(&pod.namespace, &pod.name).await? {
            Some(object) if object.is_deleted() => {
                return Err(refused(format!("the MobilePod {named} is being deleted")));
            }
            Some(object) if is_home(&object) => return Ok(Some(object)),
            Some(object) if object.guest().is_none_or(|(container, _)| !is_primary(container)) => {
                return Err(refused(format!("this cluster has another MobilePod {named}")));
            }
            _ => {}
        }
        if !self.settings.guest_namespaces.contains(&pod.namespace) {
            return Err(refused(format!("the setting `guest_namespaces` lacks `{}`", pod.namespace)));
        }
        self.check_guest_fields(&plan.template).map(|()| None)
    }

    fn check_guest_fields(&self, template: &Template) -> Result<(), ErrorKind> {
        match template.sensitive().into_iter().find(|field| !self.settings.guest_fields.contains(*field)) {
            Some(field) => {
                Err(refused(format!("the setting `guest_pod_fields` lacks `{field}`, which the template uses")))
            }
            None => Ok(()),
        }
    }

    /// Checks that the template of a member at home is a part of its object's. Its digest proves nothing: any site can copy that.
    pub(super) fn check_template(&self, spec: &Spec, object: &MobilePod) -> Result<(), ErrorKind> {
        let Some(member) = &spec.deploy.options.pod_member else { return Ok(()) };
        let (own, whole) =
            (Template::parse(&options(spec)?.template).map_err(refused)?, object.spec.template.to_string());
        let has_it = |whole: PodTemplate| {
            whole.members().iter().any(|one| Template::parse(&one.template.to_json()).is_ok_and(|its| its == own))
        };
        if PodTemplate::parse(&whole).is_ok_and(has_it) {
            Ok(())
        } else if MobilePod::digest(&whole) == member.template_digest {
            Err(refused(format!("another site has changed the template of the container {}", member.container)))
        } else {
            // The object's author has changed it, so the template that was deployed is not known any more.
            self.check_guest_fields(&own)
        }
    }

    /// The plan with the labels that its Pod gets in this cluster. A new guest has no `owner` yet.
    pub(super) fn labelled(&self, plan: &PodPlan, owner: Option<&MobilePod>) -> PodPlan {
        let mut plan = plan.clone();
        if owner.is_some_and(MobilePod::has_stand_in) {
            // Services, budgets and controllers count the stand-in.
            plan.template.labels.clear();
        } else if owner.is_none_or(MobilePod::prefixes_labels) {
            plan.template.prefix_labels();
        }
        plan
    }

    /// The object that owns the container's Pods in this cluster. A guest's is created, once for all members.
    pub(super) async fn owner(&self, spec: &Spec, plan: &PodPlan) -> Result<MobilePod, ErrorKind> {
        let primary = self.primary(spec).await?;
        let primary = primary.ok_or_else(|| refused("the Pod's first container is not at this site".into()))?;
        if let Some(object) = self.home_object(spec, plan).await? {
            return Ok(object);
        }
        let (pod, container) = (options(spec)?, primary.deploy.container.to_string());
        Ok(self.cluster.host_guest(&pod.namespace, &pod.name, &container, &options(&primary)?.template).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_adds_only_the_capabilities_that_admission_has_judged() {
        let added = |add: &[&str]| {
            let options = serde_json::json!({ "cap_add": add, "cap_drop": ["ALL"] });
            added_capabilities(&serde_json::from_value(options).unwrap())
        };
        assert!(added(&["ALL", "SYS_ADMIN"]).is_empty());
        assert_eq!(added(&["cap_net_admin", "CHOWN"]), ["CHOWN", "NET_ADMIN"]);
    }
}
