//! Reads the objects that a stand-in names, and resolves each container's data from them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::UNIX_EPOCH;

use godwit_options::pod_data::{PodData, expand};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, PodSpec, Secret, Service};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::api::ListParams;

use super::references::Reference;
use super::volumes::{fs_group, part};
use super::{is_data, mount_point, service_links};
use crate::cluster::{Cluster, Error, answer};
use crate::{Resources, StandIn, Template};

/// The most ConfigMaps and Secrets of one Pod. Each may have 1 MiB.
const OBJECTS_MAX: usize = 128;

/// The keys of a ConfigMap or Secret.
#[derive(Default)]
pub(super) struct SourceObject {
    pub data: BTreeMap<String, Vec<u8>>,
    /// The keys that `envFrom` leaves out.
    pub binary_data: BTreeMap<String, Vec<u8>>,
    /// A Secret's uid, for the digest of its values.
    pub salt: String,
}

/// A stand-in, and the objects of its cluster from which its containers get their data.
#[derive(Default)]
pub struct DataSources {
    pub(super) metadata: ObjectMeta,
    pub(super) spec: PodSpec,
    /// The objects that exist, by whether they are Secrets, and by name.
    pub(super) objects: BTreeMap<(bool, String), SourceObject>,
    pub(super) service_links: Vec<(String, String)>,
    pub(super) allocatable: BTreeMap<String, Quantity>,
    pub(super) read_at_s: u32,
}

impl Cluster {
    /// Reads what the members of a stand-in name.
    ///
    /// # Errors
    /// [`Error`]. A missing object is none.
    pub async fn data_sources(&self, stand_in: &StandIn, members: &[Template]) -> Result<DataSources, Error> {
        let named = self.named_sources(stand_in, members).await?;
        let services_in = |namespace: &str| Api::<Service>::namespaced(self.client.clone(), namespace);
        let mut services = Vec::from_iter(answer(services_in("default").get_opt("kubernetes")).await?);
        if named.spec.enable_service_links != Some(false) {
            services.extend(answer(services_in(stand_in.namespace()).list(&ListParams::default())).await?);
        }
        let node = answer(self.nodes().get(&self.node)).await?;
        Ok(DataSources {
            service_links: services.iter().flat_map(service_links::variables).collect(),
            allocatable: node.status.and_then(|status| status.allocatable).unwrap_or_default(),
            read_at_s: UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().try_into().unwrap_or(u32::MAX),
            ..named
        })
    }

    /// The stand-in with its ConfigMaps and Secrets, and without the Services and the Node.
    pub(super) async fn named_sources(&self, stand_in: &StandIn, members: &[Template]) -> Result<DataSources, Error> {
        let names = object_names(members);
        if names.len() > OBJECTS_MAX {
            return Err(Error::Refused(format!("a Pod may name at most {OBJECTS_MAX} ConfigMaps and Secrets")));
        }
        let mut objects = BTreeMap::new();
        for (is_secret, name) in names {
            if let Some(object) = self.source_object(stand_in.namespace(), is_secret, &name).await? {
                objects.insert((is_secret, name), object);
            }
        }
        let Pod { metadata, spec, .. } = stand_in.pod.clone();
        Ok(DataSources { metadata, spec: spec.unwrap_or_default(), objects, ..DataSources::default() })
    }

    pub(super) async fn source_object(
        &self,
        namespace: &str,
        is_secret: bool,
        name: &str,
    ) -> Result<Option<SourceObject>, Error> {
        // The name becomes part of a URL, and the API server does not check it in a volume.
        let is_name = name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || ".-".contains(c));
        if !is_name {
            return Ok(None);
        }
        if is_secret {
            let found = answer(Api::<Secret>::namespaced(self.client.clone(), namespace).get_opt(name)).await?;
            return Ok(found.map(|secret| SourceObject {
                data: bytes(secret.data),
                binary_data: BTreeMap::new(),
                salt: secret.metadata.uid.unwrap_or_default(),
            }));
        }
        let found = answer(Api::<ConfigMap>::namespaced(self.client.clone(), namespace).get_opt(name)).await?;
        Ok(found.map(|map| SourceObject {
            data: map.data.into_iter().flatten().map(|(key, text)| (key, text.into_bytes())).collect(),
            binary_data: bytes(map.binary_data),
            salt: String::new(),
        }))
    }
}

fn object_names(members: &[Template]) -> BTreeSet<(bool, String)> {
    members.iter().flat_map(Template::references).map(|it| (it.is_secret, it.name)).collect()
}

fn bytes(data: Option<BTreeMap<String, ByteString>>) -> BTreeMap<String, Vec<u8>> {
    data.into_iter().flatten().map(|(key, value)| (key, value.0)).collect()
}

impl DataSources {
    /// The data of the member with this template and these limits.
    ///
    /// # Errors
    /// Names an object or key that is missing, or says what cannot travel.
    pub fn resolve(&self, template: &Template, limits: &Resources) -> Result<PodData, String> {
        let mut data = PodData {
            env: self.variables(template.container(), limits)?,
            mounts: BTreeMap::new(),
            group: fs_group(template).unwrap_or(0),
            modified_s: self.read_at_s,
        };
        let variables = data.environment(Ipv4Addr::BROADCAST, Ipv4Addr::BROADCAST)?;
        template.arguments(&variables)?;
        for mount in template.container().volume_mounts.iter().flatten() {
            let Some(volume) = template.volume(&mount.name).filter(|volume| is_data(volume)) else { continue };
            let sub_path = match &mount.sub_path_expr {
                Some(pattern) => expand(pattern, &variables)?,
                None => mount.sub_path.clone().unwrap_or_default(),
            };
            let selected = part(self.files(volume, template, limits)?, &sub_path);
            data.mounts.insert(mount_point(&mount.mount_path), selected);
            data.check_mounts()?;
        }
        Ok(data)
    }

    /// `None` for an optional object that is missing.
    pub(super) fn object(&self, wanted: &Reference) -> Result<Option<&SourceObject>, String> {
        match self.objects.get(&(wanted.is_secret, wanted.name.clone())) {
            None if !wanted.is_optional => Err(format!("{wanted} does not exist: the Pod starts once it is created")),
            found => Ok(found),
        }
    }

    /// `None` for an optional object or key that is missing.
    pub(super) fn value(&self, wanted: &Reference, key: &str) -> Result<Option<&[u8]>, String> {
        match self.object(wanted)?.and_then(|it| it.data.get(key).or_else(|| it.binary_data.get(key))) {
            None if !wanted.is_optional => {
                Err(format!("{wanted} lacks the key {key}: the Pod starts once it is added"))
            }
            found => Ok(found.map(Vec::as_slice)),
        }
    }
}
