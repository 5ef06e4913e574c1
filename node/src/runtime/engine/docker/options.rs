//! Translates a container's run options into Docker's.

use bollard::models::{ContainerCreateBody, HealthConfig, ImageConfig, ResourcesUlimits};

use crate::options::{RunOptions, capability_names};
use crate::runtime::Deploy;
use crate::runtime::config::Config;

/// Completes the request that creates a container from an image with this configuration.
pub(super) fn apply(body: &mut ContainerCreateBody, deploy: &Deploy, image: &ImageConfig, config: &Config) {
    let options = &deploy.options;
    if options.entrypoint.is_some() || options.init {
        let [entrypoint, command] = [&image.entrypoint, &image.cmd].map(|words| words.as_deref().unwrap_or_default());
        let mut arguments = deploy.arguments(entrypoint, command);
        // To Docker an empty list means the image's, and one empty word means none.
        arguments.resize(arguments.len().max(1), String::new());
        (body.entrypoint, body.cmd) = (Some(arguments), None);
    }
    (body.user, body.working_dir) = (options.user.clone(), options.workdir.clone());
    body.stop_signal.clone_from(&options.stop_signal);
    body.labels.get_or_insert_default().extend(options.labels.clone());
    // The site runs the check itself, and not during a handoff.
    body.healthcheck =
        options.health.as_ref().map(|_| HealthConfig { test: Some(vec!["NONE".into()]), ..HealthConfig::default() });

    let host = body.host_config.get_or_insert_default();
    let (all, usual) = (options.capabilities(), RunOptions::default().capabilities());
    let names = |bits| Some(capability_names(bits).into_iter().map(|name| format!("CAP_{name}")).collect());
    (host.cap_add, host.cap_drop) = (names(all & !usual), names(usual & !all));
    host.security_opt = options.no_new_privileges.then(|| vec!["no-new-privileges".to_owned()]);
    let limits = options.ulimits.iter();
    let limits = limits.map(|(name, limit)| ResourcesUlimits {
        name: Some(name.clone()),
        soft: Some(limit.soft),
        hard: Some(limit.hard),
    });
    host.ulimits = (!options.ulimits.is_empty()).then(|| limits.collect());
    host.tmpfs = Some(options.tmpfs.clone().into_iter().collect());
    host.shm_size = options.shm_size_bytes.and_then(|size| size.try_into().ok());
    host.readonly_rootfs = Some(options.read_only);
    // `z` gives the file a label that containers may read under SELinux.
    host.binds =
        Some(config.bound_files(deploy).iter().map(|(from, to)| format!("{}:{to}:ro,z", from.display())).collect());
}
