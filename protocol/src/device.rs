//! Accelerators and other devices of the Container Device Interface (CDI): what a site has, what a container reserves, and the ways
//! in which a container with devices moves.
//!
//! Invariant: a figure that nobody measures is `None`, and rules out nothing.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::attributes::{Attributes, Tag};
use crate::bounded::{List, Text};
use crate::capacity::Share;
use crate::id::ContainerId;
use crate::policy::room::GpuUse;
use crate::units::{Bytes, MilliCpu, PerMille};

/// The kind of the devices that a container's number of GPUs counts.
pub const GPU: &str = "nvidia.com/gpu";

/// The most kinds of devices of one container.
pub const MAX_KINDS: usize = 4;

/// A CDI kind, `VENDOR/CLASS`.
pub type DeviceKind = Text<64>;

/// A part of one device. As an attribute of a profile, the part that each of its containers reserves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Portion {
    /// Of its time.
    pub share: PerMille,
    /// Of its memory.
    pub memory: Bytes,
}

impl Portion {
    pub const WHOLE: Self = Self { share: PerMille(1_000), memory: Bytes(0) };

    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self { share: self.share.plus(other.share), memory: self.memory.plus(other.memory) }
    }
}

// Asserted by the site that adds the profile, or a commanding site of its operator.
// Checked by the ledger, for who may change the profile; each hosting site, against its grants and its devices' room.
impl Tag for Portion {
    const TAG: u16 = 81;
    const CRITICAL: bool = false;
}

/// The properties of a device on which a process's memory depends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    /// A digest of its kind, and of the paths and contents of the driver's files in a container.
    pub driver: u64,
    /// Empty if unknown.
    pub model: Text<40>,
}

/// One device of a site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    pub kind: DeviceKind,
    pub name: Text<48>,
    pub build: Build,
    /// Whether its driver and the site's CRIU can checkpoint its state.
    pub has_checkpoints: bool,
    pub load: Option<PerMille>,
    pub memory: Option<Bytes>,
    pub used_memory: Option<Bytes>,
    /// Whether its memory is the site's RAM, as on a Jetson.
    pub is_unified: bool,
    pub reserved: Portion,
}

impl Device {
    /// Its use, with a total of zero for each unknown figure.
    #[must_use]
    pub fn usage(&self) -> GpuUse {
        let compute = self.load.map(|load| Share {
            total: MilliCpu(1_000),
            used: MilliCpu(load.0.into()),
            reserved: MilliCpu(0),
        });
        let memory = self.memory.zip(self.used_memory).map(|(total, used)| Share { total, used, reserved: Bytes(0) });
        GpuUse { compute: compute.unwrap_or_default(), memory: memory.unwrap_or_default() }
    }

    /// Whether one more reservation fits.
    #[must_use]
    pub fn has_room(&self, wanted: Portion) -> bool {
        let all = self.reserved.plus(wanted);
        (wanted.share.0 == 0 || all.share <= Portion::WHOLE.share)
            && (wanted.memory.0 == 0 || self.memory.is_none_or(|total| all.memory <= total))
    }
}

/// The attribute by which a site announces its devices, with their loads and reservations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteDevices(pub List<Device, 16>);

// Asserted by any site, about itself.
// Checked by nobody: a lie attracts or repels offers and service requests that need devices.
impl Tag for SiteDevices {
    const TAG: u16 = 82;
    const CRITICAL: bool = false;
}

/// A container's devices. Without this attribute it has only its number of whole GPUs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceNeeds {
    /// Each kind with its number of devices; 0 stands for all of a site's.
    pub kinds: List<(DeviceKind, u16), MAX_KINDS>,
    /// Its reservation of each device; none for whole devices.
    pub portion: Option<Portion>,
}

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by each site that runs it, against its grants, its free devices and the specification.
impl Tag for DeviceNeeds {
    const TAG: u16 = 83;
    const CRITICAL: bool = true;
}

impl DeviceNeeds {
    /// The needs of a container with so many whole GPUs.
    #[must_use]
    pub fn gpus(count: u16) -> Self {
        Self { kinds: List::first((count > 0).then(|| (Text::clipped(GPU), count))), portion: None }
    }

    /// The needs of a registered container.
    #[must_use]
    pub fn of(attributes: &Attributes, gpus: u16) -> Self {
        attributes.get().unwrap_or_else(|| Self::gpus(gpus))
    }

    /// Its reservation of each device.
    #[must_use]
    pub fn each(&self) -> Portion {
        self.portion.unwrap_or(Portion::WHOLE)
    }

    /// The indexes of the best devices: those with room, then those like its `former` ones, then the least used.
    ///
    /// # Errors
    /// The kind of which there are too few.
    pub fn choose(&self, devices: &[Device], former: &[Build]) -> Result<Vec<usize>, &DeviceKind> {
        let mut chosen = Vec::new();
        for (kind, count) in self.kinds.iter() {
            let mut fitting: Vec<_> = devices.iter().enumerate().filter(|(_, it)| it.kind == *kind).collect();
            fitting.sort_by_key(|(_, it)| {
                (
                    !it.has_room(self.each()),
                    !former.contains(&it.build),
                    it.reserved.share.max(it.load.unwrap_or_default()),
                )
            });
            let count = if *count == 0 { fitting.len().max(1) } else { usize::from(*count) };
            chosen.extend(fitting.get(..count).ok_or(kind)?.iter().map(|(index, _)| *index));
        }
        Ok(chosen)
    }

    /// Whether a site with these devices has room for it.
    #[must_use]
    pub fn fits(&self, devices: &[Device]) -> bool {
        self.choose(devices, &[]).is_ok_and(|chosen| chosen.iter().all(|index| devices[*index].has_room(self.each())))
    }
}

/// A local container's use of its devices.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeviceUser {
    /// The indexes of its devices.
    pub devices: Vec<usize>,
    /// Their builds when its processes started.
    pub builds: Vec<Build>,
    /// Whether a process has a device open or mapped.
    pub holds: bool,
    /// Whether the driver can checkpoint all that it holds, within its memory limit.
    pub may_checkpoint: bool,
    /// Whether NVIDIA's hook has mounted its driver, which rules out any dump.
    pub has_hook_mounts: bool,
    /// Its use of each device.
    pub used: Portion,
}

/// The host's measurement of its devices, without reservations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostDevices {
    pub devices: Vec<Device>,
    pub users: BTreeMap<ContainerId, DeviceUser>,
}

/// Marks a container that runs commands around each checkpoint of its memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hooked {
    /// Whether one runs before the checkpoint, and so can release its devices.
    pub releases: bool,
}

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by nobody: hooks run inside the container, and a lie only spoils that container's moves.
impl Tag for Hooked {
    const TAG: u16 = 84;
    const CRITICAL: bool = true;
}

/// The ways in which a container with devices or hooks moves, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MoveWay {
    Alive,
    Driver,
    Hooks,
    Restart,
}

impl core::fmt::Display for MoveWay {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::Alive => "alive, with no device open",
            Self::Driver => "by the driver's checkpoint",
            Self::Hooks => "by its hooks",
            Self::Restart => "by a restart, without its memory",
        })
    }
}

/// The attribute of an offer that describes the devices and hooks of its container or group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferedDevices {
    pub builds: List<Build, 8>,
    /// The sums over its devices.
    pub reserved: Portion,
    pub used: Portion,
    /// Whether a process holds a device.
    pub holds: bool,
    /// Whether a member holds one that no hook releases.
    pub keeps: bool,
    pub has_hooks: bool,
    /// Whether the source can take the driver's checkpoint.
    pub may_checkpoint: bool,
}

// Asserted by the container's owner, in its offer.
// Checked by each bidder, against its devices' builds and room. A lie only spoils or misplaces this move.
impl Tag for OfferedDevices {
    const TAG: u16 = 85;
    const CRITICAL: bool = false;
}

impl OfferedDevices {
    /// The best way that keeps its memory, to a site that restores the driver's checkpoint or to one that does not.
    #[must_use]
    pub const fn way(&self, restores: bool) -> Option<MoveWay> {
        match self {
            Self { holds: true, may_checkpoint: true, .. } if restores => Some(MoveWay::Driver),
            Self { keeps: true, .. } => None,
            Self { has_hooks: true, .. } => Some(MoveWay::Hooks),
            _ => Some(MoveWay::Alive),
        }
    }
}

/// The attribute of a bid that names the devices which the container would get, and its way there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BidDevices {
    pub way: MoveWay,
    /// The first of the devices, with the container's reservation included.
    pub devices: List<Device, 2>,
}

// Asserted by a bidder, in its bid.
// Checked by nobody: a lie can win the container, and make that move fail.
impl Tag for BidDevices {
    const TAG: u16 = 86;
    const CRITICAL: bool = false;
}
