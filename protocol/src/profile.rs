//! Named profiles: quotas, kind, priority and deadline for containers, and the services that sites start on request.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::attributes::Tag;
use crate::bounded::{List, Text};
use crate::codec::encode;
use crate::container::Kind;
use crate::delay::DelayModel;
use crate::id::{Hash, ProfileId};
use crate::operator::{Home, Realm};
use crate::units::{Bytes, MilliCpu, Millis};

/// The most workloads of a service.
pub const MAX_WORKLOADS: usize = 8;

/// The most measured points that a workload keeps.
pub const MAX_POINTS: usize = 12;

/// The most containers of one service.
pub const MAX_INSTANCES: u16 = 256;

/// The kernel's lowest CPU quota is 1 ms in a period of 100 ms.
pub const LEAST_CPU: MilliCpu = MilliCpu(10);

/// The longest deadline.
pub const MAX_DEADLINE: Millis = Millis(3_600_000);

/// Each start and each removal is a record, so the shortest idle time bounds how fast requests make the ledger grow.
pub const MIN_IDLE: Millis = Millis(5_000);

/// The name of a profile or workload. With a suffix it fits a container's name.
pub type ProfileName = Text<48>;

/// A container's importance from 0 to 9. Containers of a lower priority leave a full site first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Priority(pub u8);

impl Priority {
    /// The highest priority.
    pub const HIGHEST: Self = Self(9);
}

impl Default for Priority {
    fn default() -> Self {
        Self(5)
    }
}

/// A template for containers, kept in the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedProfile {
    /// Unique within a tenant.
    pub name: ProfileName,
    /// The highest CPU limit of a container.
    pub cpu: MilliCpu,
    /// The memory limit of a container.
    pub memory: Bytes,
    /// The GPUs of a container.
    pub gpu: u16,
    /// Whether a container's state migrates.
    pub kind: Kind,
    /// The containers' priority.
    pub priority: Priority,
    /// The deadline of requests that name none.
    pub deadline: Millis,
    /// Present if sites start containers for requests.
    pub service: Option<Service>,
}

/// The container that sites start for a profile's requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// The image reference.
    pub image: Text<255>,
    /// Arguments that replace the image's `CMD`.
    pub command: List<Text<255>, 16>,
    /// The TCP port on which it takes requests.
    pub port: u16,
    /// Whether the sites' HTTP ingress reaches it.
    pub publish: bool,
    /// The most containers in the mesh.
    pub max_containers: u16,
    /// A container is removed after this time without a request.
    pub idle: Millis,
    /// For how long a move interrupts the service.
    pub move_time: Millis,
    /// The kinds of requests; the first is the default.
    pub workloads: List<Workload, MAX_WORKLOADS>,
}

/// One kind of request to a service, such as a frame size.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workload {
    /// Unique within the service.
    pub name: ProfileName,
    /// Its delay by CPU limit.
    pub model: DelayModel,
    /// The measurements behind the model, for plots: CPU limits and delays in microseconds.
    pub points: List<(MilliCpu, u64), MAX_POINTS>,
}

/// The reason why a profile is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadProfile {
    #[error("`{0}` is not a valid name: use a-z and 0-9, and after the first character also `-`, `_` and `.`")]
    Name(ProfileName),
    #[error("a profile needs at least 0.01 CPUs and some memory")]
    Quota,
    #[error("the priority must be 0 to 9")]
    Priority,
    #[error("the deadline must be 1 ms to 1 h")]
    Deadline,
    #[error("a service needs an image and a port from 1 to 65535")]
    Endpoint,
    #[error("a service may have 1 to {MAX_INSTANCES} containers")]
    Containers,
    #[error("the idle time must be at least 5 s")]
    Idle,
    #[error("a service needs a delay model for at least one workload")]
    NoWorkload,
    #[error("the workload `{0}` occurs twice")]
    WorkloadTwice(ProfileName),
    #[error("the CPU range of the workload `{0}` must ascend, and begin between 0.01 CPUs and the profile's quota")]
    Range(ProfileName),
}

impl NamedProfile {
    /// Checks what the types cannot.
    ///
    /// # Errors
    /// The first [`BadProfile`] that applies.
    pub fn check(&self) -> Result<(), BadProfile> {
        check_name(&self.name)?;
        if self.cpu < LEAST_CPU || self.memory == Bytes(0) {
            return Err(BadProfile::Quota);
        }
        if self.priority > Priority::HIGHEST {
            return Err(BadProfile::Priority);
        }
        if !(Millis(1)..=MAX_DEADLINE).contains(&self.deadline) {
            return Err(BadProfile::Deadline);
        }
        self.service.as_ref().map_or(Ok(()), |service| service.check(self.cpu))
    }

    /// A hash of the fields that a running container depends on. A container of another revision gets no requests.
    #[must_use]
    pub fn revision(&self) -> Hash {
        let service = self.service.as_ref().map(|service| (&service.image, &service.command, service.port));
        let fields = encode(&(self.cpu, self.memory, self.gpu, self.kind, self.priority, service));
        Hash::of_parts("godwit/profile-revision", &[&fields.unwrap_or_default()])
    }
}

impl Service {
    /// A workload by its name, or the first.
    #[must_use]
    pub fn workload(&self, name: Option<&str>) -> Option<&Workload> {
        self.workloads.iter().find(|workload| name.is_none_or(|name| workload.name.as_str() == name))
    }

    fn check(&self, quota: MilliCpu) -> Result<(), BadProfile> {
        if self.image.as_str().trim().is_empty() || self.port == 0 {
            return Err(BadProfile::Endpoint);
        }
        if !(1..=MAX_INSTANCES).contains(&self.max_containers) {
            return Err(BadProfile::Containers);
        }
        if self.idle < MIN_IDLE {
            return Err(BadProfile::Idle);
        }
        if self.workloads.is_empty() {
            return Err(BadProfile::NoWorkload);
        }
        for (index, Workload { name, model, .. }) in self.workloads.iter().enumerate() {
            check_name(name)?;
            if self.workloads[..index].iter().any(|earlier| earlier.name == *name) {
                return Err(BadProfile::WorkloadTwice(name.clone()));
            }
            if !(LEAST_CPU..=quota.min(model.most_cpu)).contains(&model.least_cpu) {
                return Err(BadProfile::Range(name.clone()));
            }
        }
        Ok(())
    }
}

/// Checks a name. Names appear in HTTP headers and in the names of containers.
///
/// # Errors
/// [`BadProfile::Name`].
pub fn check_name(name: &ProfileName) -> Result<(), BadProfile> {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let mut bytes = name.as_str().bytes();
    let is_valid = bytes.next().is_some_and(is_plain) && bytes.all(|byte| is_plain(byte) || b"-_.".contains(&byte));
    if is_valid { Ok(()) } else { Err(BadProfile::Name(name.clone())) }
}

/// The id of a profile. The default tenant's names hold in the whole mesh, and another tenant's in its realm.
#[must_use]
pub fn profile_id(home: &Home, name: &str) -> ProfileId {
    let scope: Vec<u8> = match (&home.tenant, home.realm()) {
        (None, _) => Vec::new(),
        (Some(tenant), Realm::Operator(operator)) => [&[1][..], &operator.0, tenant.as_str().as_bytes()].concat(),
        (Some(tenant), Realm::Site(site)) => [&[2][..], &site.0, tenant.as_str().as_bytes()].concat(),
    };
    ProfileId(
        Hash::of_parts("godwit/profile", &[&Hash::of_parts("godwit/profile-scope", &[&scope]).0, name.as_bytes()]).0,
    )
}

/// The profile and priority of a container. An attribute of its `Register`, whose `max_delay_ms` is the deadline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Urgency {
    /// The profile's name.
    pub profile: ProfileName,
    /// The profile's priority when the container was deployed.
    pub priority: Priority,
}

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by nobody: a guest can claim the highest priority, so that the host's own containers leave first in an overload.
impl Tag for Urgency {
    const TAG: u16 = 20;
    const CRITICAL: bool = false;
}

/// Marks a container that a site started for a service. Its owner assigns requests to it, and removes it when it is idle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// The service's profile.
    pub profile: ProfileId,
    /// That profile's [`NamedProfile::revision`].
    pub revision: Hash,
    /// The predicted delay of its first request, whose deadline is the container's `max_delay_ms`.
    pub delay: Millis,
}

// Asserted by the site that registers the container.
// Checked by each reader: it counts only at a site that the service's constraints allow.
impl Tag for Instance {
    const TAG: u16 = 21;
    const CRITICAL: bool = false;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delay::Curve;
    use crate::id::SiteId;

    fn profile() -> NamedProfile {
        let model = DelayModel::new(Curve::Inverse { a_us: 40_000, b_us: 0 }, MilliCpu(100), MilliCpu(1_000));
        let service = Service {
            image: Text::clipped("recognition:1"),
            command: List::default(),
            port: 8000,
            publish: false,
            max_containers: 4,
            idle: MIN_IDLE,
            move_time: Millis(1_000),
            workloads: List::first([Workload { name: Text::clipped("720p"), model, points: List::default() }]),
        };
        NamedProfile {
            name: Text::clipped("frames"),
            cpu: MilliCpu(500),
            memory: Bytes(1 << 28),
            gpu: 0,
            kind: Kind::Stateless,
            priority: Priority::default(),
            deadline: Millis(200),
            service: Some(service),
        }
    }

    fn with(change: impl FnOnce(&mut Service)) -> NamedProfile {
        let mut profile = profile();
        change(profile.service.as_mut().unwrap());
        profile
    }

    #[test]
    fn each_invalid_field_is_refused() {
        assert_eq!(profile().check(), Ok(()));
        for name in ["", "-a", "A", "a b", "a/b", "é"].map(Text::clipped) {
            assert_eq!(NamedProfile { name: name.clone(), ..profile() }.check(), Err(BadProfile::Name(name)));
        }
        let workload = profile().service.unwrap().workloads[0].clone();
        let name = workload.name.clone();
        for (profile, bad) in [
            (NamedProfile { cpu: MilliCpu(9), ..profile() }, BadProfile::Quota),
            (NamedProfile { memory: Bytes(0), ..profile() }, BadProfile::Quota),
            (NamedProfile { priority: Priority(10), ..profile() }, BadProfile::Priority),
            (NamedProfile { deadline: Millis(0), ..profile() }, BadProfile::Deadline),
            (NamedProfile { cpu: MilliCpu(50), ..profile() }, BadProfile::Range(name.clone())),
            (with(|service| service.port = 0), BadProfile::Endpoint),
            (with(|service| service.max_containers = 0), BadProfile::Containers),
            (with(|service| service.idle = Millis(1)), BadProfile::Idle),
            (with(|service| service.workloads = List::default()), BadProfile::NoWorkload),
            (
                with(|service| service.workloads = List::first([workload.clone(), workload])),
                BadProfile::WorkloadTwice(name),
            ),
        ] {
            assert_eq!(profile.check(), Err(bad));
        }
    }

    #[test]
    fn the_revision_changes_only_with_what_a_container_depends_on() {
        assert_eq!(with(|service| service.publish = true).revision(), profile().revision());
        assert_ne!(with(|service| service.port = 80).revision(), profile().revision());
    }

    #[test]
    fn only_a_tenants_names_depend_on_the_realm() {
        let id = |site: u8, tenant: Option<&str>| {
            profile_id(&Home { site: SiteId([site; 32]), mandate: None, tenant: tenant.map(Text::clipped) }, "a")
        };
        assert_eq!(id(1, None), id(2, None));
        for other in [id(1, None), id(2, Some("t")), id(1, Some("u"))] {
            assert_ne!(id(1, Some("t")), other);
        }
    }
}
