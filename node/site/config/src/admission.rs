//! Reads the settings of admission.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use godwit_admission::{FormerGrants, Grants, Policy, Privilege, Privileges, has_ceiling};
use godwit_api::view::DefaultLimitsView;
use godwit_options::AddressRange;
use godwit_protocol::{Bytes, MilliCpu};
use toml::Value;

use super::layers::Layers;
use super::{BadConfig, Config, parse};

/// The kernel's highest process id.
const PIDS_MAX: u32 = 1 << 22;

pub(super) fn policy(layers: &Layers) -> Result<Policy, BadConfig> {
    let grants = |of_capabilities, of_privileges| {
        let capabilities = layers.get(of_capabilities, parse::capabilities)?.0;
        Ok::<_, BadConfig>(Grants { capabilities, privileges: layers.get(of_privileges, privileges)? })
    };
    Ok(Policy {
        deployer: grants("deployer_capabilities", "deployer_privileges")?,
        guest: grants("guest_capabilities", "guest_privileges")?,
        admins_from: layers.get("admins_from", parse::sites_or_all)?,
        ulimit_ceilings: layers.get("ulimit_ceilings", ceilings)?,
        guest_pids: Some(layers.get("guest_pids_limit", parse::integer(0, PIDS_MAX))?).filter(|most| *most > 0),
        guest_ceiling: (
            MilliCpu(layers.get("guest_cpu_m", parse::integer(10, 1_000_000))?)
                .min(godwit_options::engine::machine_cpu()),
            Bytes(layers.get("guest_memory_mb", parse::integer(6_u64, 1 << 30))? << 20),
        ),
        guest_service_images: layers.get("guest_service_images", image_patterns)?,
        shared_images: layers.get("shared_images", image_patterns)?,
        deployer_devices: layers.get("deployer_devices", device_kinds)?,
        guest_devices: layers.get("guest_devices", device_kinds)?,
        entry_ports: layers.get("entry_ports", port_ranges)?,
        guest_entry_ports: layers.get("guest_entry_ports", port_ranges)?,
        lan_addresses: layers.get("lan_addresses", address_ranges)?,
        guest_lan_addresses: layers.get("guest_lan_addresses", address_ranges)?,
    })
}

/// The grants of 0.4.0's defaults, for each of their settings that the site leaves at its default.
pub(super) fn former_grants(layers: &Layers) -> FormerGrants {
    let unless_given = |key: &str, privileges| if layers.is_given(key) { Privileges::default() } else { privileges };
    FormerGrants {
        deployer: Grants {
            capabilities: if layers.is_given("deployer_capabilities") { 0 } else { u64::MAX },
            privileges: unless_given("deployer_privileges", Privileges::RELEASED),
        },
        guest: unless_given("guest_privileges", Privileges::from_iter([Privilege::Ulimits])),
        lacks_pids_limit: !layers.is_given("guest_pids_limit"),
        gpu: !layers.is_given("guest_devices"),
    }
}

impl Config {
    /// The settings for containers that name no limits.
    pub fn default_limits(&self) -> DefaultLimitsView {
        let (guest_cpu_m, guest_memory_bytes) = self.admission.guest_ceiling;
        DefaultLimitsView { none: true, guest_cpu_m, guest_memory_bytes }
    }
}

fn device_kinds(value: &Value) -> Result<Vec<String>, String> {
    let kinds = parse::list::<String>(value).filter(|all| all.iter().all(|kind| godwit_options::is_device_kind(kind)));
    kinds.ok_or_else(|| "a list of CDI kinds, such as nvidia.com/gpu".to_owned())
}

fn privileges(value: &Value) -> Result<Privileges, String> {
    let expected = || format!("a list of these privileges: {}", Privilege::ALL.map(Privilege::name).join(", "));
    parse::list::<Privilege>(value).map(Privileges::from_iter).ok_or_else(expected)
}

fn ceilings(value: &Value) -> Result<BTreeMap<String, u64>, String> {
    let ceiling = |entry: &String| {
        let (name, most) = entry.split_once('=').filter(|(name, _)| has_ceiling(name))?;
        Some((name.to_owned(), most.parse::<i64>().ok()?.try_into().ok()?))
    };
    let all = parse::list::<String>(value).and_then(|entries| entries.iter().map(ceiling).collect());
    all.ok_or_else(|| "a list of NAME=NUMBER for core, memlock, msgqueue, nofile, nproc or sigpending".to_owned())
}

fn port_ranges(value: &Value) -> Result<Vec<RangeInclusive<u16>>, String> {
    let range = |text: &String| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        Some(first.parse::<u16>().ok()?..=last.parse().ok()?).filter(|range| *range.start() > 0 && !range.is_empty())
    };
    let all = parse::list::<String>(value).and_then(|texts| texts.iter().map(range).collect());
    all.ok_or_else(|| r#"a list of ports and ranges, such as ["443", "8000-8999"]"#.to_owned())
}

fn address_ranges(value: &Value) -> Result<Vec<AddressRange>, String> {
    let expected = r#"a list of IPv4 addresses and ranges, such as ["192.168.1.50-192.168.1.59", "10.0.0.16/28"]"#;
    parse::list(value).ok_or_else(|| expected.to_owned())
}

fn image_patterns(value: &Value) -> Result<Vec<String>, String> {
    let is_pattern = |pattern: &String| !pattern.strip_suffix('*').unwrap_or(pattern).contains('*');
    let patterns = parse::list::<String>(value).filter(|patterns| patterns.iter().all(is_pattern));
    patterns.ok_or_else(|| "a list of image names, each of which may end with `*`".to_owned())
}
