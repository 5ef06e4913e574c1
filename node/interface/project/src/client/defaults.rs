//! Chooses the limits of a container that names none. It gets none, unless the mesh's rules are too old for that.

use std::sync::Once;

use godwit_api::view::{Deploy, ReservationView, StatusView};
use godwit_options::{DNS_RULES, NETWORK_RULES};
use godwit_protocol::version::RECOVERY_RULES;
use godwit_protocol::{Bytes, MilliCpu};

use super::ApiClient;
use crate::terminal::error::CliError;

/// The limits of a container under rules that demand some.
pub const CONTAINER_LIMITS: (MilliCpu, Bytes) = (MilliCpu(1000), Bytes(256 << 20));

/// The same for a Compose service.
pub const SERVICE_LIMITS: (MilliCpu, Bytes) = (MilliCpu(500), Bytes(512 << 20));

/// The defaults of the site that the command talks to.
pub struct SiteDefaults {
    has_fixed_limits: bool,
    pub has_rules_3: bool,
    /// Whether the site's program is of release 0.5.0 or later, under whatever rules.
    pub is_release_5: bool,
    pub has_networks: bool,
    pub has_name_servers: bool,
    limits_note: Once,
    reservations_note: Once,
}

impl SiteDefaults {
    pub async fn of(api: &ApiClient) -> Result<Self, CliError> {
        let status: StatusView = api.get(&["v1", "status"], &[]).await?;
        Ok(Self {
            has_fixed_limits: !status.default_limits.none,
            has_rules_3: status.rules >= RECOVERY_RULES,
            is_release_5: status.newest_rules >= Some(godwit_protocol::version::RELEASE_5_RULES),
            has_networks: status.rules >= NETWORK_RULES,
            has_name_servers: status.rules >= DNS_RULES,
            limits_note: Once::new(),
            reservations_note: Once::new(),
        })
    }

    /// The limit to deploy with in place of one that is not given. A fixed one is raised to the reservation.
    pub fn limit<T: Default + Ord>(&self, fixed: T, reserved: Option<T>) -> T {
        if self.has_fixed_limits { fixed.max(reserved.unwrap_or_default()) } else { T::default() }
    }

    /// Sets the limits of a service's deployment: these, or else the site's default.
    pub fn complete(&self, (cpu, memory): (Option<MilliCpu>, Option<Bytes>), wanted: &mut Deploy) {
        if !self.has_rules_3 && !wanted.reservation.is_empty() {
            self.reservations_note.call_once(|| eprintln!("note: reservations have no effect until `godwit upgrade`"));
        }
        if self.has_fixed_limits && (cpu.is_none() || memory.is_none()) {
            self.limits_note.call_once(|| {
                eprintln!(
                    "note: a service without `cpus` gets 0.5 cores, and one without `mem_limit` 512 MiB; \
                     upgrading the site and `godwit upgrade` lift that"
                );
            });
        }
        let ReservationView { cpu_m, memory_bytes, .. } = wanted.reservation;
        wanted.cpu_m = cpu.unwrap_or_else(|| self.limit(SERVICE_LIMITS.0, cpu_m));
        wanted.memory_bytes = memory.unwrap_or_else(|| self.limit(SERVICE_LIMITS.1, memory_bytes));
    }
}
