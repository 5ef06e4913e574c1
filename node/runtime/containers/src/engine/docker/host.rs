//! Translates a container's host access, network options and sysctls into Docker's.

use std::net::Ipv4Addr;

use bollard::models::{ContainerCreateBody, DeviceMapping, HostConfig, HostConfigCgroupnsModeEnum};
use godwit_options::{HostAccess, HostBind, HostDevice, HostFields, HostNamespace, SecurityLayer};

use crate::Deploy;

/// Changes a request that is complete for a container without such options.
pub(super) fn apply(body: &mut ContainerCreateBody, deploy: &Deploy, gateway: Ipv4Addr) {
    let (options, config) = (&deploy.options, body.host_config.get_or_insert_default());
    if !options.shapes_surroundings() {
        return;
    }
    grant(config, &options.host);
    config.sysctls.get_or_insert_default().extend(options.sysctls.clone());
    config.group_add = Some(options.group_add.clone());
    config.extra_hosts =
        Some(options.network.hosts(gateway).map(|(name, address)| format!("{name}:{address}")).collect());
    if options.network.disabled {
        config.network_mode = Some("none".into());
    }
    if !options.has_mesh_network() {
        config.dns = Some(options.network.dns.clone());
        config.dns_search = Some(options.network.dns_search.clone());
        config.dns_options = Some(options.network.dns_options.clone());
    }
    if deploy.has_hosts_name() {
        body.hostname = None;
    }
}

fn grant(config: &mut HostConfig, access: &HostAccess) {
    let HostFields {
        binds,
        devices,
        device_rules,
        privileged,
        namespaces,
        unconfined,
        backup: _,
        directories: _,
        device_kinds: _,
        device_share: _,
        hooks: _,
        may_restart: _,
        schedule: _,
        run_timeout_ms: _,
        sleep_after_ms: _,
        baseline: _,
        // `bound_files` reads this.
        docker_api: _,
    } = access.fields();
    config.binds.get_or_insert_default().extend(binds.iter().map(bind));
    config.devices = Some(devices.iter().map(device).collect());
    config.device_cgroup_rules = Some(device_rules.clone());
    config.privileged = Some(*privileged);
    for namespace in namespaces {
        let host = Some("host".to_owned());
        match namespace {
            // Godwit's own sysctl would change the host.
            HostNamespace::Network => (config.network_mode, config.sysctls) = (host, None),
            HostNamespace::Pid => config.pid_mode = host,
            HostNamespace::Ipc => config.ipc_mode = host,
            HostNamespace::Uts => config.uts_mode = host,
            HostNamespace::Cgroup => config.cgroupns_mode = Some(HostConfigCgroupnsModeEnum::HOST),
        }
    }
    for layer in unconfined {
        if *layer == SecurityLayer::SystemPaths {
            // Only Docker's command line knows this option by name.
            (config.masked_paths, config.readonly_paths) = (Some(Vec::new()), Some(Vec::new()));
        } else {
            config.security_opt.get_or_insert_default().push(layer.option().to_owned());
        }
    }
}

fn bind(bind: &HostBind) -> String {
    let access = if bind.read_only { "ro" } else { "rw" };
    let options: Vec<&str> = [access].into_iter().chain(bind.propagation.as_deref()).collect();
    format!("{}:{}:{}", bind.source, bind.target, options.join(","))
}

fn device(device: &HostDevice) -> DeviceMapping {
    DeviceMapping {
        path_on_host: Some(device.source.clone()),
        path_in_container: Some(device.target.clone()),
        cgroup_permissions: Some(device.permissions.clone()),
    }
}
