//! Finds the ConfigMaps and Secrets that have changed since a stand-in got its values, by digests in an annotation of its `MobilePod`.
//!
//! Invariant: a Secret's digest includes the Secret's uid, so that the annotation alone does not let anybody test a guessed password.

use std::collections::{BTreeMap, BTreeSet};

use blake3::Hasher;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::DataSources;
use super::references::Reference;
use super::volumes::{Projection, projections};
use crate::cluster::{Cluster, Error, answer};
use crate::{MobilePod, PodTemplate, StandIn, Template};

const ANNOTATION: &str = "godwit.io/values";

/// The ConfigMap of every account's volume. The kubelet updates it at home, and a Pod has no account elsewhere.
const CLUSTER_CA: &str = "kube-root-ca.crt";

/// A digest of the values that a Pod takes from each source, by the source's name in a sentence.
pub(super) type Digests = BTreeMap<String, String>;

impl DataSources {
    /// Leaves out an object that is required and missing: Kubernetes keeps its last values too.
    pub(super) fn digests(&self, members: &[Template]) -> Digests {
        let mut hashers = BTreeMap::<String, Hasher>::new();
        let mut add = |source: String, parts: &[&[u8]]| {
            let hasher = hashers.entry(source).or_default();
            for part in parts {
                hasher.update(blake3::hash(part).as_bytes());
            }
        };
        let is_ca = |wanted: &Reference| !wanted.is_secret && wanted.name == CLUSTER_CA;
        // The sets make the digests independent of the members' order.
        let used: BTreeSet<_> = members.iter().flat_map(Template::used_values).filter(|it| !is_ca(it)).collect();
        for wanted in used {
            let Ok(object) = self.object(&wanted) else { continue };
            add(wanted.to_string(), &[]);
            let Some(object) = object else { continue };
            for (key, value) in object.data.iter().chain(&object.binary_data) {
                if wanted.key.as_ref().is_none_or(|its| its == key) {
                    add(wanted.to_string(), &[object.salt.as_bytes(), key.as_bytes(), value.as_slice()]);
                }
            }
        }
        let volumes = members.iter().flat_map(|member| member.spec.volumes.iter().flatten());
        let mut paths = BTreeSet::new();
        for projection in volumes.flat_map(projections) {
            if let Projection::Downward(items) = projection {
                paths.extend(items.iter().filter_map(|item| Some(item.field_ref.as_ref()?.field_path.as_str())));
            }
        }
        for path in paths {
            let text = self.field(path).unwrap_or_default();
            // A request to move is no change for the Pod.
            let lines: Vec<_> = text.lines().filter(|it| !it.starts_with("godwit.io/")).map(str::as_bytes).collect();
            add(format!("its {path}"), &lines);
        }
        hashers.into_iter().map(|(source, hasher)| (source, hasher.finalize().to_hex().to_string())).collect()
    }

    /// The sources whose values differ from the recorded ones.
    pub(super) fn changed_since(&self, recorded: &Digests, members: &[Template]) -> Vec<String> {
        let all = self.digests(members).into_iter();
        all.filter(|(source, digest)| recorded.get(source) != Some(digest)).map(|(source, _)| source).collect()
    }
}

impl Cluster {
    /// Records the values that the members of a stand-in's `MobilePod` get.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn record_values(
        &self,
        object: &MobilePod,
        sources: &DataSources,
        members: &[Template],
    ) -> Result<(), Error> {
        let annotations = json!({ ANNOTATION: json!(sources.digests(members)).to_string() });
        let patch = json!({ "metadata": { "uid": object.uid(), "annotations": annotations } });
        let api = self.mobile_pods_in(Some(object.namespace()));
        answer(api.patch(object.name(), &PatchParams::default(), &Patch::Merge(patch))).await.map(drop)
    }

    /// Names the sources of which a deployed stand-in has old values, such as `the Secret keys`. An object without a record gets
    /// one of the present values.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn changed_values(&self, stand_in: &StandIn, object: &MobilePod) -> Result<Vec<String>, Error> {
        let Ok(pod) = PodTemplate::parse(&object.spec.template.to_string()) else { return Ok(Vec::new()) };
        let members: Vec<_> = pod.members().iter().map(|member| member.template.clone()).collect();
        let sources = self.named_sources(stand_in, &members).await?;
        let recorded = object.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION));
        match recorded.and_then(|text| serde_json::from_str::<Digests>(text).ok()) {
            Some(recorded) => Ok(sources.changed_since(&recorded, &members)),
            None => self.record_values(object, &sources, &members).await.map(|()| Vec::new()),
        }
    }
}
