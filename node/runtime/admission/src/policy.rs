//! Decides what a specification may have at this site, from who asks and the site's settings.
//!
//! To add a privilege, append it to [`Privilege`], and detect it in [`Policy::demands`]. The settings, the ledger's attribute and
//! the refusals follow from that, and the table test asks for its column.
//!
//! Invariant: does no IO, and knows nothing of ledgers, mandates or users.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::str::FromStr;

use godwit_options::engine::full_name;
use godwit_options::{
    AddressRange, HostFields, HostNamespace, Refusal, RunOptions, capability_bits, capability_names, sysctl,
};
use godwit_protocol::device::DeviceNeeds;
use godwit_protocol::{Bytes, MilliCpu, SiteId};
use serde::{Deserialize, Serialize};

/// The highest limits that allow neither real-time scheduling nor a negative nice value.
const UNPRIORITISED: [(&str, u64); 2] = [("nice", 20), ("rtprio", 0)];

/// The standing at this site of whoever asks for a container. The ledger stores it, so variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Asker {
    Admin,
    Deployer,
    Tenant,
    OtherOperator,
}

/// Something beside capabilities by which a container reaches the host. The ledger stores its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privilege {
    /// Resource limits that allow real-time scheduling or a negative nice value.
    Realtime = 0,
    /// Resource limits above the site's ceilings.
    Ulimits = 1,
    /// Binds of the host's directories, files and sockets.
    HostPaths = 2,
    /// Devices, and rules of the device cgroup.
    Devices = 3,
    Privileged = 4,
    HostNetwork = 5,
    /// The host's PID, IPC, UTS or cgroup namespace.
    HostNamespaces = 6,
    /// Running without seccomp, AppArmor, an SELinux label or masked paths.
    Unconfined = 7,
    /// Kernel parameters of the container's network that can affect the host.
    Sysctls = 8,
    /// An IPC namespace that members share. Its memory outlives them, and so can escape their limits.
    SharedIpc = 9,
    /// The mesh's Docker API, which shows the logs of the operator's containers. No setting grants it.
    DockerApi = 10,
}

impl Privilege {
    pub const ALL: [Self; 11] = [
        Self::Realtime,
        Self::Ulimits,
        Self::HostPaths,
        Self::Devices,
        Self::Privileged,
        Self::HostNetwork,
        Self::HostNamespaces,
        Self::Unconfined,
        Self::Sysctls,
        Self::SharedIpc,
        Self::DockerApi,
    ];

    /// Whether only a deployment at this site can get it, whatever the settings grant.
    pub const fn pins(self) -> bool {
        !matches!(self, Self::Realtime | Self::Ulimits | Self::Sysctls | Self::SharedIpc | Self::DockerApi)
    }

    /// Its name in the settings.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Realtime => "realtime",
            Self::Ulimits => "ulimits",
            Self::HostPaths => "host-paths",
            Self::Devices => "devices",
            Self::Privileged => "privileged",
            Self::HostNetwork => "host-network",
            Self::HostNamespaces => "host-namespaces",
            Self::Unconfined => "unconfined",
            Self::Sysctls => "sysctls",
            Self::SharedIpc => "shared-ipc",
            Self::DockerApi => "docker-api",
        }
    }
}

impl FromStr for Privilege {
    type Err = ();

    fn from_str(name: &str) -> Result<Self, ()> {
        Self::ALL.into_iter().find(|known| known.name() == name).ok_or(())
    }
}

/// A set of privileges, with a bit for each number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Privileges(u64);

impl Privileges {
    /// The privileges that releases without admission gave to every container.
    pub const RELEASED: Self = Self(1 << Privilege::Realtime as u64 | 1 << Privilege::Ulimits as u64);

    const fn has(self, privilege: Privilege) -> bool {
        self.0 & 1 << privilege as u64 != 0
    }

    fn beyond(self, other: Self) -> impl Iterator<Item = Privilege> {
        Privilege::ALL.into_iter().filter(move |one| self.has(*one) && !other.has(*one))
    }
}

impl FromIterator<Privilege> for Privileges {
    fn from_iter<I: IntoIterator<Item = Privilege>>(all: I) -> Self {
        Self(all.into_iter().fold(0, |bits, one| bits | 1 << one as u64))
    }
}

/// The capabilities beyond Docker's default set, and the privileges, that the settings grant to one kind of asker.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Grants {
    pub capabilities: u64,
    pub privileges: Privileges,
}

/// What the defaults of 0.4.0 granted beyond the present ones. It holds for the containers that existed when the site was upgraded.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct FormerGrants {
    pub deployer: Grants,
    pub guest: Privileges,
    pub lacks_pids_limit: bool,
    /// Whether a guest, and so a deployer too, may have NVIDIA's GPUs.
    pub gpu: bool,
}

impl FormerGrants {
    /// The grants that both have.
    #[must_use]
    pub const fn within(mut self, other: Self) -> Self {
        self.deployer.capabilities &= other.deployer.capabilities;
        self.deployer.privileges.0 &= other.deployer.privileges.0;
        self.guest.0 &= other.guest.0;
        self.lacks_pids_limit &= other.lacks_pids_limit;
        self.gpu &= other.gpu;
        self
    }
}

/// The parts of a specification that admission judges.
#[derive(Clone, Copy, Debug, Default)]
pub struct Demands {
    /// The capabilities beyond Docker's default set.
    pub capabilities: u64,
    pub privileges: Privileges,
    pub is_pod: bool,
}

/// The asker of a container, and the circumstances that bear on its admission.
#[derive(Clone, Debug)]
pub struct Request {
    pub asker: Asker,
    /// Whether an admin of another site asks, who counts as a deployer only because of the setting `admins_from`.
    pub is_unlisted_admin: bool,
    /// Whether a site of this operator asks that may give no commands. It has a guest's grants, and chooses its own limits.
    pub lacks_commands: bool,
    /// Whether an arriving container's home or this site may give no commands, and so may not read the other's containers.
    pub meets_mute_site: bool,
    /// Whether a user asks by a command. Otherwise the specification comes from another site, a backup or a profile.
    pub is_command: bool,
    /// The privileges with which an arriving container was registered. A site on its way cannot add any.
    pub registered: Option<Privileges>,
    /// Whether one of this operator's sites deployed it with a release without admission. It keeps the limits that it had.
    pub keeps_limits: bool,
    /// What an arriving container keeps from before this site's upgrade.
    pub former: FormerGrants,
    /// Whether this site has no operator. It has no budgets either, so a ceiling would bound only containers that name no limits.
    pub lacks_operator: bool,
    /// The image of a service, which this site would look up by name.
    pub service_image: Option<ServiceImage>,
    /// Whether its checkpoint comes from a site whose checkpoints this site verifies.
    pub verifies_checkpoint: bool,
}

impl From<Asker> for Request {
    fn from(asker: Asker) -> Self {
        Self {
            asker,
            is_unlisted_admin: false,
            lacks_commands: false,
            meets_mute_site: false,
            is_command: false,
            registered: None,
            keeps_limits: false,
            former: FormerGrants::default(),
            lacks_operator: false,
            service_image: None,
            verifies_checkpoint: false,
        }
    }
}

/// The image that a service names.
#[derive(Clone, Debug)]
pub struct ServiceImage {
    pub reference: String,
    /// Whether this site has stored a login for its registry.
    pub has_login: bool,
}

/// The limits that this site puts on a container. They do not travel with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteLimits {
    /// The most processes and threads.
    pub pids: Option<u32>,
    /// The CPU and memory limits that stand in for those which it lacks.
    pub ceiling: Option<(MilliCpu, Bytes)>,
    /// The highest hard value of resource limits, by name.
    pub ulimits: BTreeMap<String, u64>,
    /// Whether restored threads may have neither a real-time policy nor a negative nice value.
    pub is_unprioritised: bool,
    /// Whether the checkpoint with which it arrives must pass the verifier.
    pub verifies_checkpoint: bool,
}

/// The site's settings for admission.
#[derive(Clone, Debug)]
pub struct Policy {
    pub deployer: Grants,
    pub guest: Grants,
    /// The sites whose admins count as this site's, provided that it takes their commands; all such sites if absent.
    pub admins_from: Option<BTreeSet<SiteId>>,
    pub ulimit_ceilings: BTreeMap<String, u64>,
    pub guest_pids: Option<u32>,
    /// The CPU and memory limits of a guest's container that has none.
    pub guest_ceiling: (MilliCpu, Bytes),
    pub guest_service_images: Vec<String>,
    /// The patterns of this site's images that guests may run.
    pub shared_images: Vec<String>,
    /// The CDI kinds that a deployer may have, and those that a guest may.
    pub deployer_devices: Vec<String>,
    pub guest_devices: Vec<String>,
    /// The host ports that this site opens as an entry site, and those of them that a tenant may have.
    pub entry_ports: Vec<RangeInclusive<u16>>,
    pub guest_entry_ports: Vec<RangeInclusive<u16>>,
    /// The LAN addresses that containers may have, and those of them that a guest may.
    pub lan_addresses: Vec<AddressRange>,
    pub guest_lan_addresses: Vec<AddressRange>,
}

impl Policy {
    /// The demands of these options, as the engines apply them.
    pub fn demands(&self, options: &RunOptions) -> Demands {
        // No `..`: a new option does not compile until it is judged here.
        let RunOptions {
            ulimits,
            pod,
            pod_member,
            host,
            sysctls,
            // `added_capabilities` reads these.
            cap_add: _,
            cap_drop: _,
            // The site's port claims, its allocation of addresses, `admit_lan_address` and `admit_entry_port` judge this.
            network: _,
            // Joining a group also needs the privileges of its members.
            group,
            // The following options have no effect outside the container.
            user: _,
            group_add: _,
            workdir: _,
            entrypoint: _,
            labels: _,
            no_new_privileges: _,
            tmpfs: _,
            shm_size_bytes: _,
            read_only: _,
            init: _,
            stop_signal: _,
            stop_timeout_s: _,
            restart: _,
            health: _,
            files: _,
            named_volumes: _,
            volume_prefix: _,
            volume_mounts: _,
        } = options;
        let HostFields {
            binds,
            devices,
            device_rules,
            privileged,
            namespaces,
            unconfined,
            backup: _,
            directories: _,
            // `admit_devices` judges these.
            device_kinds: _,
            device_share: _,
            hooks: _,
            may_restart: _,
            schedule: _,
            run_timeout_ms: _,
            sleep_after_ms: _,
            baseline: _,
            docker_api,
        } = host.fields();
        let exceeds = |name: &str, most: u64| ulimits.get(name).is_some_and(|limit| limit.hard.cast_unsigned() > most);
        let is_needed = |privilege: &Privilege| match privilege {
            Privilege::Realtime => UNPRIORITISED.iter().any(|(name, most)| exceeds(name, *most)),
            Privilege::Ulimits => self.ulimit_ceilings.iter().any(|(name, most)| exceeds(name, *most)),
            Privilege::HostPaths => !binds.is_empty(),
            Privilege::Devices => !devices.is_empty() || !device_rules.is_empty(),
            Privilege::Privileged => *privileged,
            Privilege::HostNetwork => namespaces.contains(&HostNamespace::Network),
            Privilege::HostNamespaces => namespaces.iter().any(|kind| *kind != HostNamespace::Network),
            Privilege::Unconfined => !unconfined.is_empty(),
            Privilege::SharedIpc => {
                group.as_ref().is_some_and(|group| group.shares_ipc())
                    || pod_member.as_ref().is_some_and(|member| member.volumes.shares_much_memory())
            }
            Privilege::DockerApi => docker_api.is_some(),
            Privilege::Sysctls => sysctls.keys().any(|name| sysctl::affects_host(name)),
        };
        Demands {
            capabilities: options.added_capabilities().0,
            privileges: Privilege::ALL.into_iter().filter(is_needed).collect(),
            is_pod: pod.is_some(),
        }
    }

    /// The admission function. Returns the limits under which the container may run.
    pub fn admit(&self, request: &Request, demands: Demands) -> Result<SiteLimits, Refusal> {
        check_pinned(request, demands)?;
        check_registered(request, demands)?;
        if demands.privileges.has(Privilege::DockerApi)
            && (request.asker == Asker::OtherOperator || request.meets_mute_site)
        {
            return Err(Refusal::new(
                "a container with the Docker API stays among its operator's sites that may give commands",
                "choose such a site, or deploy the container without the Docker API",
            ));
        }
        let (mut guest, mut deployer) = (self.guest, self.deployer);
        guest.privileges.0 |= request.former.guest.0;
        deployer.capabilities |= request.former.deployer.capabilities;
        deployer.privileges.0 |= request.former.deployer.privileges.0;
        let (whom, prefix, mut grants) = match request.asker {
            Asker::Admin => return Ok(SiteLimits::default()),
            Asker::Deployer => ("a deployer", "deployer", deployer),
            Asker::Tenant => ("a tenant's container", "guest", guest),
            Asker::OtherOperator if request.lacks_commands => ("a site without commands", "guest", guest),
            Asker::OtherOperator => ("another operator", "guest", guest),
        };
        // A deployer may deploy for a tenant, and so has at least a guest's grants.
        grants.capabilities |= guest.capabilities;
        grants.privileges.0 |= guest.privileges.0 | if request.keeps_limits { Privileges::RELEASED.0 } else { 0 };
        // A deployer chooses its own memory limits, and so has none to escape.
        grants.privileges.0 |= u64::from(request.asker == Asker::Deployer) << Privilege::SharedIpc as u64;
        // A tenant's socket shows only that tenant.
        grants.privileges.0 |= 1 << Privilege::DockerApi as u64;
        let lacking = [
            ("capabilities", capability_names(demands.capabilities & !grants.capabilities)),
            ("privileges", demands.privileges.beyond(grants.privileges).map(Privilege::name).collect()),
        ];
        if let Some((setting, names)) = lacking.iter().find(|(_, names)| !names.is_empty()) {
            let or = if request.is_unlisted_admin { ", or the admin's site to `admins_from`" } else { "" };
            return Err(Refusal::new(
                format!("this site does not grant {whom} {}", abridged(names)),
                format!("its operator can add that to the setting `{prefix}_{setting}`{or}"),
            ));
        }
        match (request.asker, &request.service_image) {
            (Asker::Tenant, _) if demands.is_pod => Err(Refusal::new(
                "a tenant's container cannot be a Pod",
                "leave `options.pod` out, or apply a MobilePod with kubectl",
            )),
            (Asker::OtherOperator, Some(image)) if !self.lends(image) => Err(Refusal::new(
                format!("this site does not run the image {} for another operator's service", image.reference),
                "its operator can add the image's name to the setting `guest_service_images`",
            )),
            _ if request.lacks_commands => {
                Ok(SiteLimits { pids: None, ceiling: None, ..self.guest_limits(request, demands) })
            }
            (Asker::Tenant | Asker::OtherOperator, _) if !request.keeps_limits => {
                Ok(self.guest_limits(request, demands))
            }
            _ => Ok(SiteLimits::default()),
        }
    }

    /// Judges the kinds of a container's CDI devices.
    pub fn admit_devices(&self, request: &Request, needs: &DeviceNeeds) -> Result<(), Refusal> {
        let (whom, own) = match request.asker {
            Asker::Admin => return Ok(()),
            Asker::Deployer => ("deployer", &self.deployer_devices),
            Asker::Tenant | Asker::OtherOperator => ("guest", &self.guest_devices),
        };
        let is_granted = |kind: &str| {
            own.iter().chain(&self.guest_devices).any(|granted| granted == kind)
                || request.former.gpu && kind == godwit_protocol::device::GPU
        };
        match needs.kinds.iter().find(|(kind, _)| !is_granted(kind.as_str())) {
            Some((kind, _)) => Err(Refusal::new(
                format!("this site does not grant a {whom} devices of the kind {kind}"),
                format!("its operator can add that to the setting `{whom}_devices`"),
            )),
            None => Ok(()),
        }
    }

    /// Judges a container's LAN address. An admin needs the setting too, because the site finds its LANs by it.
    pub fn admit_lan_address(&self, request: &Request, address: Option<Ipv4Addr>) -> Result<(), Refusal> {
        let Some(address) = address else { return Ok(()) };
        let lacks = |ranges: &[AddressRange]| !ranges.iter().any(|range| range.holds(address));
        let (whom, setting) = match request.asker {
            _ if lacks(&self.lan_addresses) => ("containers", "lan_addresses"),
            Asker::Tenant | Asker::OtherOperator if lacks(&self.guest_lan_addresses) => {
                ("a guest", "guest_lan_addresses")
            }
            _ => return Ok(()),
        };
        Err(Refusal::new(
            format!("this site does not grant {whom} the LAN address {address}"),
            format!("its operator can add that to the setting `{setting}`"),
        ))
    }

    fn guest_limits(&self, request: &Request, demands: Demands) -> SiteLimits {
        let has = |name: &str| capability_bits(&[name.to_owned()]).is_ok_and(|bit| demands.capabilities & bit != 0);
        // A container that was granted `SYS_RESOURCE` may raise its own limits.
        let lacks = |privilege| {
            !self.guest.privileges.has(privilege) && !request.former.guest.has(privilege) && !has("SYS_RESOURCE")
        };
        let mut ulimits = if lacks(Privilege::Ulimits) { self.ulimit_ceilings.clone() } else { BTreeMap::new() };
        if lacks(Privilege::Realtime) {
            ulimits.extend(UNPRIORITISED.map(|(name, most)| (name.to_owned(), most)));
        }
        SiteLimits {
            pids: self.guest_pids.filter(|_| !request.former.lacks_pids_limit),
            ceiling: (!request.lacks_operator).then_some(self.guest_ceiling),
            ulimits,
            is_unprioritised: lacks(Privilege::Realtime) && !has("SYS_NICE"),
            ..SiteLimits::default()
        }
    }

    /// Whether the setting `shared_images` lets every guest run the image of this name.
    pub fn shares(&self, reference: &str) -> bool {
        self.shared_images.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => is_registry_name(reference) && reference.starts_with(prefix),
            None => full_name(reference) == full_name(pattern),
        })
    }

    /// Whether another operator's service may run an image.
    fn lends(&self, ServiceImage { reference, has_login }: &ServiceImage) -> bool {
        let is_shared = is_registry_name(reference);
        self.guest_service_images.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some("") => is_shared && !has_login,
            Some(prefix) => is_shared && reference.starts_with(prefix),
            None => reference == pattern,
        })
    }
}

/// Whether a prefix can cover a reference. None covers a tenant's upload, or an id, by which an engine finds any image that it has.
fn is_registry_name(reference: &str) -> bool {
    // Docker takes the reference as part of a URL, in which `..` or `%2e` would name another image.
    let is_plain = reference.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/:@".contains(&byte))
        && reference.split('/').all(|part| part.starts_with(|first: char| first.is_ascii_alphanumeric()));
    let is_id = reference.starts_with("sha256:") || reference.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_plain && !is_id && !reference.to_lowercase().contains("tenants.invalid/")
}

fn check_pinned(request: &Request, demands: Demands) -> Result<(), Refusal> {
    match Privilege::ALL.into_iter().find(|one| one.pins() && demands.privileges.has(*one) && !request.is_command) {
        Some(privilege) => Err(Refusal::new(
            format!("no move, takeover, backup or service gets `{}`", privilege.name()),
            "deploy the container at this site",
        )),
        None => Ok(()),
    }
}

fn check_registered(request: &Request, demands: Demands) -> Result<(), Refusal> {
    let mut added = request.registered.into_iter().flat_map(|registered| demands.privileges.beyond(registered));
    // The ceilings differ from site to site, so the home may have needed no privilege for the same limits.
    match added.find(|privilege| *privilege != Privilege::Ulimits) {
        Some(privilege) => Err(Refusal::new(
            format!("the specification needs `{}`, and the container was registered without it", privilege.name()),
            "a site that ran it has changed it, so deploy it again",
        )),
        None => Ok(()),
    }
}

/// A list that leaves room for the remedy in the 200 bytes of a reason in the ledger.
fn abridged(names: &[&str]) -> String {
    match names {
        [first, second, _, _, ..] => format!("{first}, {second} and {} more", names.len() - 2),
        _ => names.join(", "),
    }
}
