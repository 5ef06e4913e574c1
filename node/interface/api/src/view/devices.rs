//! A site's devices, and a container's.

use std::collections::BTreeMap;

use godwit_options::DeviceShare;
use godwit_protocol::device::{Device, DeviceNeeds};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A GPU or another CDI device of a site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeviceView {
    /// Its CDI kind, such as `nvidia.com/gpu`.
    pub kind: String,
    /// Its name at its site.
    pub name: String,
    /// Its model; null if unknown.
    pub model: Option<String>,
    /// A digest of its driver's files. A container's memory moves only between equal ones.
    pub driver: String,
    /// Whether its driver can checkpoint its state.
    pub checkpoints: bool,
    /// Its busy time, in thousandths; null if unknown.
    pub load_m: Option<u16>,
    /// Its memory, which on a Jetson is the site's; null if unknown.
    pub memory_bytes: Option<u64>,
    /// The memory in use; null if unknown.
    pub used_memory_bytes: Option<u64>,
    /// The sum of its reservations.
    pub reserved: DeviceShare,
}

impl From<&Device> for DeviceView {
    fn from(device: &Device) -> Self {
        Self {
            kind: device.kind.to_string(),
            name: device.name.to_string(),
            model: Some(device.build.model.to_string()).filter(|model| !model.is_empty()),
            driver: format!("{:016x}", device.build.driver),
            checkpoints: device.has_checkpoints,
            load_m: device.load.map(|load| load.0),
            memory_bytes: device.memory.map(|memory| memory.0),
            used_memory_bytes: device.used_memory.map(|memory| memory.0),
            reserved: device.reserved.into(),
        }
    }
}

/// The devices that a container needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeviceNeedsView {
    /// The number of each CDI kind; 0 stands for all of a site's.
    pub kinds: BTreeMap<String, u16>,
    /// Its reservation of each device.
    pub each: DeviceShare,
}

impl DeviceNeedsView {
    pub fn of(needs: &DeviceNeeds) -> Option<Self> {
        let kinds = needs.kinds.iter().map(|(kind, count)| (kind.to_string(), *count)).collect();
        (!needs.kinds.is_empty()).then(|| Self { kinds, each: needs.each().into() })
    }
}
