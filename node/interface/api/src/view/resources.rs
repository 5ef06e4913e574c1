//! A container's reservation, and the limits that a site gives to containers which name none.

use godwit_protocol::policy::reservation::Reservation;
use godwit_protocol::{Bytes, MilliCpu};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The resources that sites count for a container in place of its limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ReservationView {
    /// CPU time, in thousandths of a core; the limit if absent. With 0 the measured use counts.
    #[schema(value_type = Option<u32>)]
    pub cpu_m: Option<MilliCpu>,
    /// Memory; the limit if absent. Measured use above it counts too.
    #[schema(value_type = Option<u64>)]
    pub memory_bytes: Option<Bytes>,
}

impl ReservationView {
    pub const fn is_empty(&self) -> bool {
        self.cpu_m.is_none() && self.memory_bytes.is_none()
    }
}

impl From<Reservation> for ReservationView {
    fn from(Reservation { cpu, memory }: Reservation) -> Self {
        Self { cpu_m: cpu, memory_bytes: memory }
    }
}

impl From<ReservationView> for Reservation {
    fn from(ReservationView { cpu_m, memory_bytes }: ReservationView) -> Self {
        Self { cpu: cpu_m, memory: memory_bytes }
    }
}

/// A site's settings for containers that name no limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DefaultLimitsView {
    /// Whether they are to be deployed with limits of 0. Always true.
    pub none: bool,
    /// The CPU limit of a guest's container that has none, in thousandths of a core.
    #[schema(value_type = u32)]
    pub guest_cpu_m: MilliCpu,
    /// The memory limit of a guest's container that has none.
    #[schema(value_type = u64)]
    pub guest_memory_bytes: Bytes,
}

impl DefaultLimitsView {
    /// Gives a deployment the limits that it lacks.
    pub fn limit_as_guest(&self, deploy: &mut super::Deploy) {
        let reserved = &mut deploy.reservation;
        if deploy.cpu_m.0 == 0 {
            deploy.cpu_m = self.guest_cpu_m.max(*reserved.cpu_m.get_or_insert_default());
        }
        if deploy.memory_bytes.0 == 0 {
            deploy.memory_bytes = self.guest_memory_bytes.max(*reserved.memory_bytes.get_or_insert_default());
        }
    }
}
