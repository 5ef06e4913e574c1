//! The ledger's entry of a container that comes to this site, by a handoff or a recovery, and this site's conditions for it.

use godwit_containers::Spec;
use godwit_containers::admission::{Admitted, Refusal};
use godwit_daemon_routing::tenants::Tenants;
use godwit_ledger::state::State;
use godwit_protocol::application::AddedCapabilities;
use godwit_protocol::container::{Kind, Mode, Profile};
use godwit_protocol::device::DeviceNeeds;
use godwit_protocol::group::GroupMember;
use godwit_protocol::{Address, Bytes, ContainerId, Hash, ImageId, MilliCpu, Millis, SiteId};

use crate::admission::{Admission, Way};
use crate::volume_names;

/// The inputs for creating a container here from a specification that another site wrote.
#[derive(Clone, Debug)]
pub struct Arrival {
    pub container: ContainerId,
    pub expected: Expected,
    pub admission: Admission,
    /// The firewall rules that must be in force before a tenant's container is created.
    pub isolation: Option<Tenants>,
}

impl Arrival {
    /// Admits the specification with which the container arrives.
    pub fn admit(&self, way: &Way, spec: &Spec, source: Option<&SiteId>) -> Result<Admitted, Refusal> {
        self.admission.admit(way, &spec.deploy, source)
    }
}

/// The parts of a specification that the ledger records.
#[derive(Clone, Debug)]
pub struct Expected {
    pub image: ImageId,
    pub address: Address,
    pub profile: Profile,
    capabilities: AddedCapabilities,
    devices: Option<DeviceNeeds>,
    /// The name scope of the container's tenant, which the scope of its volumes must match.
    scope: Hash,
    /// The container's named volumes. Any other could displace a volume that this site keeps.
    volumes: Vec<String>,
    group: Option<GroupMember>,
}

/// The profile of a container that has left the mesh.
const NO_PROFILE: Profile = Profile {
    cpu: MilliCpu(0),
    memory: Bytes(0),
    gpu: 0,
    kind: Kind::Stateful,
    mode: Mode::Hybrid,
    max_delay_ms: Millis(0),
    max_downtime_ms: Millis(0),
    max_dependency_ms: Millis(0),
};

impl Expected {
    /// The ledger's entry of a container that runs this image here. One that has left the mesh has no valid address, so no
    /// specification matches.
    pub fn of(state: &State, container: &ContainerId, image: ImageId) -> Self {
        let register = state.container(container).map(|known| &known.register);
        let attributes = state.container_attributes(container);
        Self {
            image,
            address: register.map_or(Address([0; 4].into()), |register| register.address),
            profile: register.map_or(NO_PROFILE, |register| register.profile),
            capabilities: attributes.get().unwrap_or_default(),
            devices: attributes.get(),
            scope: state.first_name_scope(container),
            volumes: volume_names::of(attributes),
            group: state.group(container),
        }
    }

    /// The first part of a specification that differs from the ledger's.
    pub fn mismatch(&self, spec: &Spec) -> Option<&'static str> {
        let (deploy, profile) = (&spec.deploy, &self.profile);
        let group = deploy
            .options
            .group
            .as_ref()
            .map(|group| (group.name.as_str(), group.network.is_some(), deploy.volume_scope));
        let registered =
            self.group.as_ref().map(|group| (group.name.as_str(), group.network.is_some(), Some(self.scope)));
        let same = [
            ("group", group == registered),
            ("image", spec.image.id == self.image),
            ("address", deploy.address == self.address),
            ("CPU share", deploy.cpu == profile.cpu),
            ("memory limit", deploy.memory == profile.memory),
            ("number of GPUs", deploy.gpu == profile.gpu),
            ("set of devices", deploy.options.host.move_attributes(deploy.gpu).0 == self.devices),
            ("kind", deploy.kind == profile.kind),
            ("set of capabilities", deploy.options.added_capabilities() == self.capabilities),
            ("tenant of the volumes", deploy.volume_scope.is_none_or(|scope| scope == self.scope)),
            ("name of a volume", deploy.options.named_volumes.keys().all(|name| self.volumes.contains(name))),
        ];
        same.into_iter().find(|(_, is_same)| !is_same).map(|(what, _)| what)
    }
}

#[cfg(test)]
mod tests {
    use godwit_containers::Deploy;
    use godwit_ledger::testing::Mesh;
    use godwit_protocol::bounded::Text;
    use godwit_protocol::container::Image;

    use super::*;

    type Lie = fn(&mut Spec);

    #[test]
    fn what_a_source_says_otherwise_than_the_ledger_is_refused_by_name() {
        let expected = Expected::of(&Mesh::new().state, &ContainerId([1; 16]), ImageId([0; 32]));
        let deploy = Deploy {
            container: ContainerId([1; 16]),
            name: "cam".into(),
            image: "cam:1".into(),
            command: vec![],
            env: vec![],
            ports: vec![],
            volumes: vec![],
            cpu: expected.profile.cpu,
            memory: expected.profile.memory,
            gpu: expected.profile.gpu,
            address: expected.address,
            hostname: None,
            options: Default::default(),
            volume_scope: None,
            kind: expected.profile.kind,
        };
        let spec = Spec { deploy, image: Image { id: expected.image, reference: Text::clipped("cam:1") } };
        assert_eq!(expected.mismatch(&spec), None);
        let lies: [(&str, Lie); 8] = [
            ("image", |spec| spec.image.id = ImageId([1; 32])),
            ("address", |spec| spec.deploy.address = Address([10, 77, 0, 1].into())),
            ("CPU", |spec| spec.deploy.cpu = MilliCpu(1)),
            ("memory", |spec| spec.deploy.memory = Bytes(1)),
            ("devices", |spec| spec.deploy.options.host.device_kinds = [("a/b".to_owned(), 1)].into()),
            ("GPUs", |spec| spec.deploy.gpu = 1),
            ("kind", |spec| spec.deploy.kind = Kind::Stateless),
            ("volume", |spec| spec.deploy.options.named_volumes = [("other".to_owned(), "/data".to_owned())].into()),
        ];
        for (what, lie) in lies {
            let mut spec = spec.clone();
            lie(&mut spec);
            let refused = expected.mismatch(&spec).unwrap();
            assert!(refused.contains(what), "{what}: {refused}");
        }
    }
}
