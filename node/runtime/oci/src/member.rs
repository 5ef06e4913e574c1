//! Completes the bundle of a member of a group, as its site asks in `RUN/members/ID`.

use std::path::{Path, PathBuf};
use std::{fs, io};

use godwit_os::file::WriteOptions;
use procfs::process::Process;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The directory of the [`MemberStart`]s, in the site's run directory.
pub const STARTS: &str = "members";

/// The mount of the namespace in [`MemberStart::ipc`].
pub const IPC_NAMESPACE: &str = "namespace";

/// The tmpfs in [`MemberStart::ipc`].
pub const IPC_SHM: &str = "shm";

/// The mount point of that tmpfs in a container.
pub const SHM: &str = "/dev/shm";

/// The site's instructions for a member's next start.
#[derive(Debug, Serialize, Deserialize)]
pub struct MemberStart {
    /// The network namespace to join. Docker can name only that of a running container.
    pub network: Option<PathBuf>,
    /// The directory with the IPC namespace to join, and its `/dev/shm`.
    pub ipc: Option<PathBuf>,
    /// A file for the path of the writable layer, which containerd's store shows only while it is mounted.
    pub layer_note: Option<PathBuf>,
}

/// Follows the instructions for the container with this handoff directory, `RUN/containers/ID`, if it has any.
pub(crate) fn apply(bundle: &Path, handoff: &Path) -> io::Result<()> {
    let Some((all, id)) = handoff.parent().zip(handoff.file_name()) else { return Ok(()) };
    let start: MemberStart = match fs::read(all.with_file_name(STARTS).join(id)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        json => serde_json::from_slice(&json?)?,
    };
    let path = bundle.join("config.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&path)?)?;
    if let Some(note) = start.layer_note.filter(|note| !note.exists())
        && let Some(upper) = config["root"]["path"].as_str().and_then(|root| upper_of(&bundle.join(root)))
    {
        godwit_os::file::write(&note, upper, WriteOptions::DURABLE)?;
    }
    if let Some(network) = start.network {
        replace(&mut config["linux"]["namespaces"], "type", json!({ "type": "network", "path": network }));
    }
    if let Some(ipc) = start.ipc {
        replace(&mut config["linux"]["namespaces"], "type", json!({ "type": "ipc", "path": ipc.join(IPC_NAMESPACE) }));
        let bind = json!({ "destination": SHM, "type": "bind", "source": ipc.join(IPC_SHM), "options": ["rbind", "rprivate"] });
        replace(&mut config["mounts"], "destination", bind);
    }
    fs::write(path, config.to_string())
}

/// Puts an entry in the place of those with the same `key`, or else at the end.
pub(crate) fn replace(list: &mut Value, key: &str, entry: Value) {
    let Some(list) = list.as_array_mut() else { return };
    let place = list.iter().position(|other| other[key] == entry[key]).unwrap_or(list.len());
    list.retain(|other| other[key] != entry[key]);
    list.insert(place, entry);
}

fn upper_of(root: &Path) -> Option<String> {
    let mounts = Process::myself().and_then(|me| me.mountinfo()).ok()?;
    mounts.into_iter().rfind(|mount| mount.mount_point == root)?.super_options.remove("upperdir")?
}
