//! Opens an OCI configuration to the host, as Docker does for the same options.

use std::fs::{self, Metadata};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use godwit_options::{DeviceRule, HostAccess, HostBind, HostNamespace, SecurityLayer, capability_names};
use nix::sys::stat::{major, minor};
use oci_spec::runtime::{Linux, Mount, Process, Spec as Config};
use procfs::KernelVersion;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::bundle::bind;
use crate::ErrorKind;

/// The entries of `/dev` that each container has for itself.
const OWN_DEVICES: [&str; 5] = ["/dev/console", "/dev/mqueue", "/dev/ptmx", "/dev/pts", "/dev/shm"];

/// Changes a configuration that is complete for a container without host access. `directory` is its bundle.
pub(super) fn grant(config: &mut Config, access: &HostAccess, directory: &Path) -> Result<(), ErrorKind> {
    if access.is_empty() {
        return Ok(());
    }
    if access.shares(HostNamespace::Uts) {
        config.set_hostname(None);
    }
    set_mounts(config.mounts_mut().get_or_insert_default(), access, directory)?;
    set_process(config.process_mut().get_or_insert_default(), access)?;
    let linux = config.linux_mut().get_or_insert_default();
    set_isolation(linux, access);
    set_devices(linux, access)
}

fn lacks(access: &HostAccess, layer: SecurityLayer) -> bool {
    access.privileged || access.unconfined.contains(&layer)
}

fn typed<T: DeserializeOwned>(value: Value) -> Result<T, ErrorKind> {
    serde_json::from_value(value).map_err(|error| ErrorKind::Unsupported(error.to_string()))
}

fn set_process(process: &mut Process, access: &HostAccess) -> Result<(), ErrorKind> {
    if lacks(access, SecurityLayer::AppArmor) {
        process.set_apparmor_profile(None);
    }
    if access.privileged {
        // runc fails on a capability that this process cannot pass on.
        let own = procfs::process::Process::myself().and_then(|me| me.status()).ok().and_then(|status| status.capbnd);
        let set: Vec<_> = capability_names(own.unwrap_or(u64::MAX)).iter().map(|name| format!("CAP_{name}")).collect();
        process.set_capabilities(typed(json!({ "bounding": set, "effective": set, "permitted": set }))?);
    }
    Ok(())
}

fn set_isolation(linux: &mut Linux, access: &HostAccess) {
    let own = linux.namespaces_mut().get_or_insert_default();
    own.retain(|own| access.namespaces.iter().all(|shared| json!(own.typ()) != shared.name()));
    if access.shares(HostNamespace::Network) {
        linux.sysctl_mut().get_or_insert_default().retain(|name, _| !name.starts_with("net."));
    }
    if lacks(access, SecurityLayer::Seccomp) {
        linux.set_seccomp(None);
    }
    if lacks(access, SecurityLayer::SystemPaths) {
        linux.set_masked_paths(None).set_readonly_paths(None);
    }
    if access.binds.iter().flat_map(|bind| &bind.propagation).any(|mode| mode.ends_with("shared")) {
        linux.set_rootfs_propagation(Some("shared".into()));
    }
}

fn set_mounts(mounts: &mut Vec<Mount>, access: &HostAccess, directory: &Path) -> Result<(), ErrorKind> {
    for mount in mounts.iter_mut() {
        let at = mount.destination().clone();
        if access.privileged && at.starts_with("/sys") {
            mount.set_options(Some(["nosuid", "noexec", "nodev"].map(str::to_owned).into()));
        } else if access.shares(HostNamespace::Ipc) && at == Path::new("/dev/shm") {
            *mount = bind(at.clone(), at, &["rbind", "rprivate"]);
        }
    }
    mounts.retain(|mount| {
        let at = mount.destination();
        !(access.binds_at(&at.to_string_lossy()) || at.starts_with("/dev") && access.binds_at("/dev"))
    });
    for wanted in &access.binds {
        mounts.push(host_mount(wanted, directory)?);
    }
    mounts.sort_by_key(|mount| mount.destination().components().count());
    Ok(())
}

fn host_mount(wanted: &HostBind, directory: &Path) -> Result<Mount, ErrorKind> {
    let source = PathBuf::from(&wanted.source);
    if wanted.creates_source() && !source.exists() {
        fs::create_dir_all(&source).map_err(ErrorKind::io("create", &source))?;
    }
    // A private copy of other containers' root file systems would keep them mounted.
    let usual = if directory.starts_with(&source) { "rslave" } else { "rprivate" };
    let mut options = vec!["rbind", wanted.propagation.as_deref().unwrap_or(usual)];
    if wanted.read_only {
        // Older kernels leave the mounts below it writable.
        let is_recursive = KernelVersion::current().is_ok_and(|kernel| kernel >= KernelVersion::new(5, 12, 0));
        options.extend(["ro"].into_iter().chain(is_recursive.then_some("rro")));
    }
    Ok(bind(source, wanted.target.clone().into(), &options))
}

fn set_devices(linux: &mut Linux, access: &HostAccess) -> Result<(), ErrorKind> {
    let (mut nodes, mut rules) = (Vec::<Value>::new(), Vec::new());
    let named = access.devices.iter().map(|device| [&device.source, &device.target, &device.permissions]);
    let all = access.privileged.then_some(["/dev", "/dev", "rwm"]);
    for [source, target, permissions] in named.map(|texts| texts.map(String::as_str)).chain(all) {
        for (path, found) in devices_at(Path::new(source), Path::new(target))? {
            let kind = if found.file_type().is_block_device() { "b" } else { "c" };
            let (path, major, minor) = (json!(path.to_string_lossy()), major(found.rdev()), minor(found.rdev()));
            rules.push(json!({ "allow": true, "type": kind, "major": major, "minor": minor, "access": permissions }));
            if nodes.iter().all(|node| node["path"] != path) {
                nodes.push(json!({
                    "path": path, "type": kind, "major": major, "minor": minor,
                    "fileMode": found.mode() & 0o777, "uid": found.uid(), "gid": found.gid(),
                }));
            }
        }
    }
    for DeviceRule { kind, major, minor, access } in access.device_rules.iter().filter_map(|it| DeviceRule::parse(it)) {
        rules.push(json!({ "allow": true, "type": kind, "major": major, "minor": minor, "access": access }));
    }
    linux.set_devices(typed(nodes.into())?);
    let allowed = linux.resources_mut().get_or_insert_default().devices_mut().get_or_insert_default();
    if access.privileged {
        *allowed = typed(json!([{ "allow": true, "access": "rwm" }]))?;
    } else {
        allowed.append(&mut typed(rules.into())?);
    }
    Ok(())
}

/// The devices at or below `source`, each with its path in the container. Only `source` itself may be a link.
fn devices_at(source: &Path, target: &Path) -> Result<Vec<(PathBuf, Metadata)>, ErrorKind> {
    let first = fs::metadata(source).map_err(ErrorKind::io("find the device", source))?;
    let (mut pending, mut devices) = (vec![(source.to_owned(), target.to_owned(), first)], Vec::new());
    while let Some((source, target, found)) = pending.pop() {
        if found.file_type().is_char_device() || found.file_type().is_block_device() {
            devices.push((target, found));
        } else if found.is_dir() {
            let entries = fs::read_dir(&source).map_err(ErrorKind::io("list", &source))?.flatten();
            let shared = entries.filter(|entry| OWN_DEVICES.iter().all(|own| entry.path() != Path::new(own)));
            pending.extend(shared.filter_map(|it| Some((it.path(), target.join(it.file_name()), it.metadata().ok()?))));
        }
    }
    Ok(devices)
}
