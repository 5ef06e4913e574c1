//! The bare Pod in which a container runs at one node.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::api::{DeleteParams, ListParams, PostParams};
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Error, answer, unless};
use crate::node::{GPU, Resources};
use crate::quantity::thousandths;
use crate::scheduling::worker_tolerations;
use crate::site_mounts::source_of;
use crate::{CONTAINER_LABEL, MobilePod, RUNTIME, Template};

/// The reasons for which a container waits in vain.
const HOPELESS: [&str; 5] = [
    "CreateContainerConfigError",
    "CreateContainerError",
    "ErrImageNeverPull",
    "InvalidImageName",
    "RunContainerError",
];

const ALWAYS_PULLS: &str = "this cluster's admission forces `imagePullPolicy: Always`, and no registry has a worker's image: \
    turn off AlwaysPullImages, or exempt the RuntimeClass godwit";

/// Names a Pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodName {
    /// Its namespace.
    pub namespace: String,
    /// Its name, which is new for each start.
    pub name: String,
}

/// A template, and what the site puts in the place of the template's own words.
#[derive(Clone, Debug)]
pub struct PodPlan {
    /// The Pod.
    pub name: PodName,
    /// The container's id in the mesh.
    pub container: String,
    /// Its template.
    pub template: Template,
    /// The image's name in this node's containerd.
    pub image: String,
    /// Its host name, the same at every node.
    pub hostname: String,
    /// The limits that the site has bid for; 0 for none.
    pub limits: Resources,
    /// The added capabilities that the site has granted.
    pub added_capabilities: Vec<String>,
}

/// What the kubelet reports of a Pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PodState {
    /// It starts or runs.
    Alive,
    /// Its container has exited with this code.
    Exited(i32),
    /// Its container cannot start, or the Pod is gone.
    Failed(String),
    /// Its container has exited with this code, after a kill for lack of memory.
    OomKilled(i32),
}

impl Template {
    /// Leaves its readiness probe to the site alone: `always`, or else if it starts a process or names another host.
    pub fn remove_readiness_probe(&mut self, always: bool) {
        self.spec.containers[0].readiness_probe.take_if(|probe| {
            let mut hosts = probe.http_get.iter().map(|it| &it.host).chain(probe.tcp_socket.iter().map(|it| &it.host));
            always || probe.exec.is_some() || hosts.any(Option::is_some)
        });
    }

    /// Makes 0 its request of a resource: `always`, or else if it has none.
    pub fn request_none(&mut self, resource: &str, always: bool) {
        let requests = self.spec.containers[0].resources.get_or_insert_default().requests.get_or_insert_default();
        if always || !requests.contains_key(resource) {
            requests.insert(resource.to_owned(), Quantity("0".into()));
        }
    }
}

impl PodPlan {
    pub(crate) fn pod(&self, node: &str, owner: Option<&MobilePod>) -> Pod {
        let (mut spec, mut labels) = (self.template.spec.clone(), self.template.labels.clone());
        labels.insert(CONTAINER_LABEL.into(), self.container.clone());
        (spec.node_name, spec.runtime_class_name) = (Some(node.into()), Some(RUNTIME.into()));
        // The kubelet would start a second copy when the source's has ended.
        (spec.restart_policy, spec.hostname) = (Some("Never".into()), Some(self.hostname.clone()));
        spec.automount_service_account_token.get_or_insert(false);
        // The variables would name the first cluster's addresses for ever.
        spec.enable_service_links.get_or_insert(false);
        spec.tolerations = Some(worker_tolerations(&spec));

        // The site mounts them. In the Pod they would make `kubectl drain` warn of a loss of data.
        let volumes = spec.volumes.get_or_insert_default();
        volumes.retain(|volume| source_of(volume).is_none());
        // The site pulls the image, and runs what could kill a frozen container or would run again at each arrival.
        spec.image_pull_secrets = None;
        let container = &mut spec.containers[0];
        (container.liveness_probe, container.startup_probe, container.lifecycle) = (None, None, None);
        container.volume_mounts.get_or_insert_default().retain(|mount| volumes.iter().any(|it| it.name == mount.name));
        (container.image, container.image_pull_policy) = (Some(self.image.clone()), Some("Never".into()));
        container.security_context.get_or_insert_default().capabilities.get_or_insert_default().add =
            Some(self.added_capabilities.clone());
        let Resources { cpu_m, memory_bytes, gpus } = self.limits;
        let resources = container.resources.get_or_insert_default();
        for (name, amount, unit) in [("cpu", cpu_m, "m"), ("memory", memory_bytes, ""), (GPU, gpus, "")] {
            let limit = format!("{amount}{unit}");
            let requests = resources.requests.get_or_insert_default();
            let is_below = |request: &Quantity| amount == 0 || thousandths(&request.0) < thousandths(&limit);
            requests.retain(|key, request| key != name || is_below(request) && name != GPU);
            let limits: &mut BTreeMap<_, _> = resources.limits.get_or_insert_default();
            drop(if amount == 0 { limits.remove(name) } else { limits.insert(name.into(), Quantity(limit)) });
        }
        let metadata = ObjectMeta {
            name: Some(self.name.name.clone()),
            labels: Some(labels),
            annotations: Some(self.template.annotations.clone()),
            owner_references: owner.map(|owner| vec![owner.as_owner()]),
            ..ObjectMeta::default()
        };
        Pod { metadata, spec: Some(spec), status: None }
    }
}

impl Cluster {
    fn pods(&self, namespace: &str) -> Api<Pod> {
        Api::namespaced(self.client.clone(), namespace)
    }

    /// Checks that this cluster has what a Pod names, and that its quotas and admission would take it.
    ///
    /// # Errors
    /// [`Error`] with the reason.
    pub async fn try_pod(&self, plan: &PodPlan) -> Result<(), Error> {
        let (client, namespace) = (|| self.client.clone(), plan.name.namespace.as_str());
        for wanted in plan.template.references().into_iter().filter(|reference| !reference.is_optional) {
            let (kind, keys): (_, Option<Vec<String>>) = if wanted.is_secret {
                let found = answer(Api::<Secret>::namespaced(client(), namespace).get_opt(&wanted.name)).await?;
                ("Secret", found.map(|it| it.data.unwrap_or_default().into_keys().collect()))
            } else {
                let found = answer(Api::<ConfigMap>::namespaced(client(), namespace).get_opt(&wanted.name)).await?;
                let keys = |it: ConfigMap| {
                    it.data.unwrap_or_default().into_keys().chain(it.binary_data.unwrap_or_default().into_keys())
                };
                ("ConfigMap", found.map(|it| keys(it).collect()))
            };
            let named = format!("the {kind} {namespace}/{}", wanted.name);
            let keys = keys.ok_or_else(|| Error::Refused(format!("this cluster lacks {named}")))?;
            if let Some(key) = wanted.key.filter(|key| !keys.contains(key)) {
                return Err(Error::Refused(format!("{named} lacks the key {key} in this cluster")));
            }
        }
        self.post_pod(plan, None, true).await.map(drop)
    }

    /// Creates a Pod, and returns its uid.
    ///
    /// # Errors
    /// [`Error`]. The Pod may exist all the same.
    pub async fn create_pod(&self, plan: &PodPlan, owner: &MobilePod) -> Result<String, Error> {
        self.post_pod(plan, Some(owner), false).await
    }

    /// Checks that admission lets a worker of this template use an image that is only at its node.
    ///
    /// # Errors
    /// [`Error::Refused`]. Other obstacles are left to [`Self::try_pod`].
    pub async fn check_pull_admission(&self, namespace: &str, template: &Template) -> Result<(), Error> {
        let plan = PodPlan {
            name: PodName { namespace: namespace.to_owned(), name: "godwit-dry-run".to_owned() },
            container: String::new(),
            template: template.clone(),
            image: template.image().to_owned(),
            hostname: RUNTIME.to_owned(),
            limits: template.stated_limits(),
            added_capabilities: Vec::new(),
        };
        let admitted = self.submit_pod(&plan, None, true).await.ok().and_then(|pod| pod.spec).unwrap_or_default();
        let mut own = admitted.containers.iter().filter(|one| one.name == plan.template.container_name());
        match own.any(|one| one.image_pull_policy.as_deref() == Some("Always")) {
            true => Err(Error::Refused(ALWAYS_PULLS.to_owned())),
            false => Ok(()),
        }
    }

    /// Returns the Pod as the cluster's admission has changed it.
    async fn submit_pod(&self, plan: &PodPlan, owner: Option<&MobilePod>, dry_run: bool) -> Result<Pod, Error> {
        let params = PostParams { dry_run, ..PostParams::default() };
        answer(self.pods(&plan.name.namespace).create(&params, &plan.pod(&self.node, owner))).await
    }

    pub(crate) async fn post_pod(
        &self,
        plan: &PodPlan,
        owner: Option<&MobilePod>,
        dry_run: bool,
    ) -> Result<String, Error> {
        let pod = self.submit_pod(plan, owner, dry_run).await?;
        let spec = pod.spec.unwrap_or_default();
        let mut all = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        match all.find(|one| one.name != plan.template.container_name()) {
            Some(added) => Err(Error::Refused(format!(
                "this cluster's admission adds the container {}, which cannot move",
                added.name
            ))),
            None if spec.containers.iter().any(|one| one.image_pull_policy.as_deref() == Some("Always")) => {
                Err(Error::Refused(ALWAYS_PULLS.to_owned()))
            }
            None => Ok(pod.metadata.uid.unwrap_or_default()),
        }
    }

    /// What the kubelet last reported of a Pod.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn pod_state(&self, pod: &PodName) -> Result<PodState, Error> {
        let Some(found) = answer(self.pods(&pod.namespace).get_opt(&pod.name)).await? else {
            return Ok(PodState::Failed("it was deleted".to_owned()));
        };
        let status = found.status.unwrap_or_default();
        let state = status.container_statuses.into_iter().flatten().find_map(|one| one.state).unwrap_or_default();
        let failed = |reason: Option<String>, message: Option<String>| {
            PodState::Failed(reason.into_iter().chain(message).collect::<Vec<_>>().join(": "))
        };
        Ok(match (state.terminated, state.waiting) {
            (Some(end), _) if end.reason.as_deref() == Some("StartError") => failed(end.reason, end.message),
            (Some(end), _) if end.reason.as_deref() == Some("OOMKilled") => PodState::OomKilled(end.exit_code),
            (Some(end), _) => PodState::Exited(end.exit_code),
            (_, Some(wait)) if wait.reason.as_deref().is_some_and(|it| HOPELESS.contains(&it)) => {
                failed(wait.reason, wait.message)
            }
            _ if status.phase.as_deref() == Some("Failed") => failed(status.reason, status.message),
            _ => PodState::Alive,
        })
    }

    /// Godwit's Pods at this node, each with its container's id in the mesh.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn own_pods(&self) -> Result<Vec<(PodName, String)>, Error> {
        let named = |Pod { metadata, .. }| {
            let container = metadata.labels?.remove(CONTAINER_LABEL)?;
            Some((PodName { namespace: metadata.namespace?, name: metadata.name? }, container))
        };
        Ok(self.workers().await?.into_iter().filter_map(named).collect())
    }

    pub(crate) async fn workers(&self) -> Result<Vec<Pod>, Error> {
        let params = ListParams::default().fields(&format!("spec.nodeName={}", self.node)).labels(CONTAINER_LABEL);
        let mut pods = answer(Api::<Pod>::all(self.client.clone()).list(&params)).await?.items;
        pods.retain(|pod| pod.spec.as_ref().is_some_and(|it| it.runtime_class_name.as_deref() == Some(RUNTIME)));
        Ok(pods)
    }

    /// Deletes a Pod whose container has ended, without waiting for the kubelet.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn delete_pod(&self, pod: &PodName) -> Result<(), Error> {
        unless(404, self.pods(&pod.namespace).delete(&pod.name, &DeleteParams::default().grace_period(0))).await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::template::tests::redis;

    #[test]
    fn the_sites_limits_capabilities_and_restart_policy_replace_the_templates() {
        let mut template = redis();
        template["spec"]["restartPolicy"] = json!("Always");
        template["spec"]["containers"][0]["securityContext"] = json!({ "capabilities": { "add": ["SYS_ADMIN"] } });
        let plan = PodPlan {
            name: PodName { namespace: "default".into(), name: "redis-1".into() },
            container: "ab".into(),
            template: Template::parse(&template.to_string()).unwrap(),
            image: "redis:godwit-1".into(),
            hostname: "redis".into(),
            limits: Resources { cpu_m: 50, memory_bytes: 64 << 20, gpus: 0 },
            added_capabilities: Vec::new(),
        };
        let spec = json!(plan.pod("n1", None).spec);
        assert_eq!((&spec["restartPolicy"], &spec["automountServiceAccountToken"]), (&json!("Never"), &json!(false)));
        let resources = json!({ "limits": { "cpu": "50m", "memory": "67108864" }, "requests": { "memory": "32Mi" } });
        assert_eq!(spec["containers"][0]["resources"], resources);
        assert_eq!((&spec["volumes"], &spec["containers"][0]["volumeMounts"]), (&json!([]), &json!([])));
        assert_eq!(spec["containers"][0]["securityContext"]["capabilities"]["add"], json!([]));

        let unlimited = json!(PodPlan { limits: Resources::default(), ..plan }.pod("n1", None).spec);
        let resources = json!({ "limits": {}, "requests": { "cpu": "100m", "memory": "32Mi" } });
        assert_eq!(unlimited["containers"][0]["resources"], resources);
    }
}
