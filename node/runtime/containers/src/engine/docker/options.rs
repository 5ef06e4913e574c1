//! Translates a container's run options into Docker's.

use bollard::models::{ContainerCreateBody, HealthConfig, ImageConfig, ResourcesUlimits};
use godwit_options::{RunOptions, capability_names};

use crate::Deploy;
use crate::config::Config;

/// Completes the request that creates a container from an image with this configuration.
pub(super) fn apply(body: &mut ContainerCreateBody, deploy: &Deploy, image: &ImageConfig, config: &Config) {
    // No `..`: a new option does not compile until this engine handles it.
    let RunOptions {
        user,
        workdir,
        entrypoint,
        labels,
        no_new_privileges,
        ulimits,
        tmpfs,
        shm_size_bytes,
        read_only,
        init,
        stop_signal,
        stop_timeout_s,
        // `capabilities` and `bound_files` read these.
        cap_add: _,
        cap_drop: _,
        files: _,
        // `host::apply` reads these.
        host: _,
        network: _,
        sysctls: _,
        group_add: _,
        // The site handles these for all engines.
        health: _,
        restart: _,
        named_volumes: _,
        volume_prefix: _,
        volume_mounts: _,
        pod: _,
        pod_member: _,
        group: _,
    } = &deploy.options;
    if entrypoint.is_some() || *init {
        let [entrypoint, command] = [&image.entrypoint, &image.cmd].map(|words| words.as_deref().unwrap_or_default());
        let mut arguments = deploy.arguments(entrypoint, command);
        // To Docker an empty list means the image's, and one empty word means none.
        arguments.resize(arguments.len().max(1), String::new());
        (body.entrypoint, body.cmd) = (Some(arguments), None);
    }
    (body.user, body.working_dir) = (user.clone(), workdir.clone());
    body.stop_signal.clone_from(stop_signal);
    body.stop_timeout = stop_timeout_s.map(i64::from);
    body.labels.get_or_insert_default().extend(labels.clone());
    // The site runs every check itself, also the image's.
    body.healthcheck = Some(HealthConfig { test: Some(vec!["NONE".into()]), ..HealthConfig::default() });

    let host = body.host_config.get_or_insert_default();
    let (all, usual) = (deploy.options.capabilities(), RunOptions::default().capabilities());
    let names = |bits| Some(capability_names(bits).into_iter().map(|name| format!("CAP_{name}")).collect());
    (host.cap_add, host.cap_drop) = (names(all & !usual), names(usual & !all));
    host.security_opt = no_new_privileges.then(|| vec!["no-new-privileges".to_owned()]);
    let limits = ulimits.iter();
    let limits = limits.map(|(name, limit)| ResourcesUlimits {
        name: Some(name.clone()),
        soft: Some(limit.soft),
        hard: Some(limit.hard),
    });
    host.ulimits = (!ulimits.is_empty()).then(|| limits.collect());
    // With a shareable one, which a daemon may have as its default, /dev/shm is bound from the host and would stay behind.
    host.ipc_mode = Some("private".into());
    host.tmpfs = Some(tmpfs.clone().into_iter().collect());
    host.shm_size = shm_size_bytes.and_then(|size| size.try_into().ok());
    host.readonly_rootfs = Some(*read_only);
    // `z` gives the file a label that containers may read under SELinux.
    host.binds =
        Some(config.bound_files(deploy).iter().map(|(from, to)| format!("{}:{to}:ro,z", from.display())).collect());
}
