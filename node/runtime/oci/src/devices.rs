//! Adds devices to a container's bundle, by the edits of the Container Device Interface (CDI) that its site lists in `RUN/devices/ID`.
//!
//! Invariant: nothing that a container's author writes, such as its environment, selects a device.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::member::replace;

/// The directory with each container's list of [`Edits`], in the site's run directory.
pub const EDITS: &str = "devices";

/// The arguments by which NVIDIA's hooks that mount are known. CRIU can neither dump nor restore their mounts.
const MOUNTING_HOOKS: [&str; 2] = ["disable-device-node-modification", "nvidia-container-runtime-hook"];

/// CDI's `containerEdits`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Edits {
    env: Vec<String>,
    pub device_nodes: Vec<DeviceNode>,
    pub mounts: Vec<Mount>,
    hooks: Vec<Hook>,
    additional_gids: Vec<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeviceNode {
    pub path: PathBuf,
    host_path: Option<PathBuf>,
    r#type: Option<String>,
    major: Option<u64>,
    minor: Option<u64>,
    file_mode: Option<u32>,
    permissions: Option<String>,
    uid: Option<u64>,
    gid: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Mount {
    pub host_path: PathBuf,
    pub container_path: PathBuf,
    r#type: Option<String>,
    #[serde(default)]
    options: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Hook {
    hook_name: String,
    /// The fields of an OCI hook.
    #[serde(flatten)]
    command: serde_json::Map<String, Value>,
}

impl DeviceNode {
    fn host_path(&self) -> &Path {
        self.host_path.as_ref().unwrap_or(&self.path)
    }

    /// Its type, numbers and mode. The host's node counts if it exists, because a driver may get other numbers at each boot.
    fn identity(&self) -> Option<(&str, u64, u64, u32)> {
        let on_host = fs::metadata(self.host_path()).ok().filter(|node| node.rdev() != 0).map(|node| {
            let kind = if node.file_type().is_block_device() { "b" } else { "c" };
            (kind, nix::sys::stat::major(node.rdev()), nix::sys::stat::minor(node.rdev()), node.mode())
        });
        on_host.or_else(|| Some((self.r#type.as_deref()?, self.major?, self.minor.unwrap_or(0), 0o666)))
    }
}

impl Mount {
    fn is_bind(&self) -> bool {
        self.r#type.as_deref().is_none_or(|kind| kind == "bind") || self.has_bind_option()
    }

    fn has_bind_option(&self) -> bool {
        self.options.iter().any(|option| option == "bind" || option == "rbind")
    }
}

impl Edits {
    /// The first device node or file of these edits that the host lacks.
    #[must_use]
    pub fn missing(&self) -> Option<&Path> {
        let node = self.device_nodes.iter().find(|node| node.identity().is_none()).map(DeviceNode::host_path);
        node.or_else(|| self.mounts.iter().find(|it| it.is_bind() && !it.host_path.exists()).map(|it| &*it.host_path))
    }

    fn apply(&self, config: &mut Value) -> io::Result<()> {
        for variable in &self.env {
            let env = list(&mut config["process"]["env"]);
            env.retain(|other| other.as_str().and_then(|it| it.split('=').next()) != variable.split('=').next());
            env.push(variable.as_str().into());
        }
        for node in &self.device_nodes {
            let missing = || io::Error::other(format!("{} is missing", node.host_path().display()));
            let (kind, major, minor, mode) = node.identity().ok_or_else(missing)?;
            let user = &config["process"]["user"];
            let device = json!({
                "path": node.path, "type": kind, "major": major, "minor": minor, "fileMode": node.file_mode.unwrap_or(mode) & 0o777,
                "uid": node.uid.or(user["uid"].as_u64()), "gid": node.gid.or(user["gid"].as_u64()),
            });
            list(&mut config["linux"]["devices"]);
            replace(&mut config["linux"]["devices"], "path", device);
            let access = node.permissions.as_deref().filter(|access| !access.is_empty()).unwrap_or("rwm");
            if access != "none" {
                let rule = json!({ "allow": true, "type": kind, "major": major, "minor": minor, "access": access });
                add(&mut config["linux"]["resources"]["devices"], rule);
            }
        }
        for mount in &self.mounts {
            let mut options = mount.options.clone();
            if mount.is_bind() {
                // A restore takes any other bind for a volume.
                options.retain(|option| !["private", "shared", "slave"].iter().any(|mode| option.ends_with(mode)));
                options.extend(
                    (!mount.has_bind_option()).then(|| "rbind".to_owned()).into_iter().chain(["rprivate".to_owned()]),
                );
            }
            let kind = mount.r#type.as_deref().unwrap_or("bind");
            let mount = json!({ "destination": mount.container_path, "source": mount.host_path, "type": kind, "options": options });
            replace(&mut config["mounts"], "destination", mount);
        }
        for hook in self.hooks.iter().filter(|hook| !mounts(&hook.command.clone().into())) {
            add(&mut config["hooks"][&hook.hook_name], hook.command.clone().into());
        }
        for group in self.additional_gids.iter().filter(|group| **group != 0) {
            add(&mut config["process"]["user"]["additionalGids"], (*group).into());
        }
        Ok(())
    }
}

/// Applies the edits for the container with this handoff directory, `RUN/containers/ID`, if it has any.
pub(crate) fn apply(bundle: &Path, handoff: &Path) -> io::Result<()> {
    let Some((all, id)) = handoff.parent().zip(handoff.file_name()) else { return Ok(()) };
    let edits: Vec<Edits> = match fs::read(all.with_file_name(EDITS).join(id)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        json => serde_json::from_slice(&json?)?,
    };
    let path = bundle.join("config.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&path)?)?;
    edits.iter().try_for_each(|edits| edits.apply(&mut config))?;
    fs::write(path, config.to_string())
}

/// Removes the hooks that mount from a bundle whose edits containerd has applied.
pub(crate) fn omit_mounting_hooks(config: &mut Value) {
    let stages = config.get_mut("hooks").and_then(Value::as_object_mut).into_iter().flat_map(|all| all.values_mut());
    for hooks in stages.filter_map(Value::as_array_mut) {
        hooks.retain(|hook| !mounts(hook));
    }
}

fn mounts(hook: &Value) -> bool {
    MOUNTING_HOOKS.iter().any(|name| hook.to_string().contains(name))
}

fn list(value: &mut Value) -> &mut Vec<Value> {
    if !value.is_array() {
        *value = json!([]);
    }
    value.as_array_mut().expect("it was made an array")
}

fn add(to: &mut Value, entry: Value) {
    if !list(to).contains(&entry) {
        list(to).push(entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_apply_once_with_the_hosts_numbers_and_without_hooks_that_mount() {
        let hook = |verb| json!({ "hookName": "createContainer", "path": "/hook", "args": ["hook", verb] });
        let edits = Edits::deserialize(json!({
            "env": ["NVIDIA_VISIBLE_DEVICES=void"],
            "deviceNodes": [{ "path": "/dev/gpu", "hostPath": "/dev/null", "major": 511 }],
            "mounts": [{ "hostPath": "/etc", "containerPath": "/driver", "options": ["ro", "bind"] }],
            "hooks": [hook("update-ldcache"), hook(MOUNTING_HOOKS[0])],
        }))
        .unwrap();
        let process = json!({ "env": ["NVIDIA_VISIBLE_DEVICES=all"], "user": { "uid": 7, "gid": 8 } });
        let mut config = json!({ "process": process, "mounts": [] });
        (0..2).for_each(|_| edits.apply(&mut config).unwrap());
        assert_eq!(config["process"]["env"], json!(["NVIDIA_VISIBLE_DEVICES=void"]));
        let node =
            json!({ "path": "/dev/gpu", "type": "c", "major": 1, "minor": 3, "fileMode": 0o666, "uid": 7, "gid": 8 });
        assert_eq!(config["linux"]["devices"], json!([node]));
        assert_eq!(config["mounts"][0]["options"], json!(["ro", "bind", "rprivate"]));
        assert_eq!(
            config["hooks"]["createContainer"],
            json!([{ "path": "/hook", "args": ["hook", "update-ldcache"] }])
        );
    }
}
