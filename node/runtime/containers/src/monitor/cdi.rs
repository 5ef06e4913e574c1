//! Reads the host's specifications of the Container Device Interface (CDI), and lists each physical device once.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use godwit_oci::devices::Edits;
use godwit_protocol::device::GPU;
use serde::Deserialize;

/// A device of a later directory replaces its namesake.
pub(super) const DIRECTORIES: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// The kind under which NVIDIA's device plugin for Kubernetes describes the same GPUs.
const PLUGINS_GPU: &str = "k8s.device-plugin.nvidia.com/gpu";

/// The name that stands for all devices of a kind.
const ALL: &str = "all";

/// The part of a driver's file that counts for its digest, beside its size. It has a library's build id.
const HEAD: u64 = 16 << 10;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Specification {
    kind: String,
    devices: Vec<Entry>,
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    name: String,
    #[serde(default)]
    container_edits: Edits,
}

/// A device that a specification describes, and the host has.
#[derive(Clone, Debug)]
pub(crate) struct CdiDevice {
    pub kind: String,
    pub name: String,
    /// The edits of its whole specification.
    pub common: Arc<Edits>,
    pub own: Arc<Edits>,
    /// See [`Build::driver`](godwit_protocol::device::Build::driver).
    pub driver: u64,
}

/// The usable devices in these directories, and a sentence for each file that has others.
pub(super) fn scan(directories: &[impl AsRef<Path>]) -> (Vec<CdiDevice>, Vec<String>) {
    let (mut named, mut problems) = (Vec::<CdiDevice>::new(), Vec::new());
    for file in directories.iter().flat_map(|directory| files_in(directory.as_ref())) {
        for device in read(&file).unwrap_or_else(|why| vec![Err(why)]) {
            match device {
                Ok(device) => {
                    named.retain(|other| (&other.kind, &other.name) != (&device.kind, &device.name));
                    named.push(device);
                }
                Err(why) => problems.push(format!("{}: {why}", file.display())),
            }
        }
    }
    problems.dedup();
    // NVIDIA's toolkit lists a GPU by its index, by its UUID, and as one of `all`.
    named.sort_by_cached_key(|it| (it.kind.clone(), it.name == ALL, it.name.len(), it.name.clone()));
    let mut devices = Vec::<CdiDevice>::new();
    for device in named {
        let nodes = |one: &CdiDevice| Vec::from_iter(one.own.device_nodes.iter().map(|node| node.path.clone()));
        // Other kinds may give different nodes of the host one path in a container.
        let is_same =
            |other: &CdiDevice| other.own == device.own || device.kind == GPU && nodes(other) == nodes(&device);
        if !devices.iter().any(|other| other.kind == device.kind && (device.name == ALL || is_same(other))) {
            devices.push(device);
        }
    }
    (devices, problems)
}

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut files =
        Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|it| it == "json" || it == "yaml")));
    files.sort();
    files
}

fn read(file: &Path) -> Result<Vec<Result<CdiDevice, String>>, String> {
    let text = godwit_os::text::read(file).map_err(|error| error.to_string())?;
    let Specification { kind, devices, container_edits } = if file.extension().is_some_and(|it| it == "json") {
        serde_json::from_str(&text).map_err(|error| error.to_string())?
    } else {
        serde_saphyr::from_str(&text)
            .map_err(|error| error.to_string().lines().next().unwrap_or_default().to_owned())?
    };
    let kind = if kind == PLUGINS_GPU { GPU.to_owned() } else { kind };
    let (shared, common) = (digest(kind.as_bytes(), &container_edits)?, Arc::new(container_edits));
    let device = |Entry { name, container_edits: own }| {
        let driver = digest(&shared.to_le_bytes(), &own)?;
        Ok(CdiDevice { kind: kind.clone(), name, common: Arc::clone(&common), own: Arc::new(own), driver })
    };
    Ok(devices.into_iter().map(device).collect())
}

/// Hashes the paths of the mounts in a container, and the contents of those that are programs or libraries. Other files may differ
/// from host to host.
pub(super) fn digest(seed: &[u8], edits: &Edits) -> Result<u64, String> {
    if let Some(path) = edits.missing() {
        return Err(format!("it names {}, which this host lacks", path.display()));
    }
    let (mut hasher, mut mounts) = (blake3::Hasher::new(), Vec::from_iter(&edits.mounts));
    mounts.sort_by_key(|mount| &mount.container_path);
    hasher.update(seed);
    for mount in mounts {
        hasher.update(mount.container_path.as_os_str().as_bytes()).update(&[0]);
        let Some(size) = fs::metadata(&mount.host_path).ok().filter(fs::Metadata::is_file).map(|it| it.len()) else {
            continue;
        };
        let mut head = Vec::new();
        let read = File::open(&mount.host_path).and_then(|file| file.take(HEAD).read_to_end(&mut head));
        read.map_err(|error| format!("cannot read {}: {error}", mount.host_path.display()))?;
        if head.starts_with(b"\x7fELF") {
            hasher.update(&size.to_le_bytes()).update(&head);
        }
    }
    let hash = hasher.finalize();
    Ok(u64::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index])))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scanned(library: &[u8]) -> (Vec<CdiDevice>, Vec<String>) {
        let directory = tempfile::tempdir().unwrap();
        let put = |name: &str, content: &[u8]| fs::write(directory.path().join(name), content).unwrap();
        let yaml = format!(
            "\u{feff}---\r\ncdiVersion: 0.5.0\r\nkind: nvidia.com/gpu\r\ndevices:
- {{ name: all, containerEdits: {{ deviceNodes: [path: /dev/null, path: /dev/zero] }} }}
- {{ name: GPU-5e1, containerEdits: {{ deviceNodes: [path: /dev/null] }} }}
- {{ name: '0', containerEdits: {{ deviceNodes: [path: /dev/null] }} }}
- {{ name: '1', containerEdits: {{ deviceNodes: [path: /dev/zero] }} }}
- {{ name: '2', containerEdits: {{ deviceNodes: [path: /dev/unplugged] }} }}
containerEdits:
  hooks: [{{ hookName: createContainer, path: /hook, args: [hook, update-ldcache] }}]
  mounts: [{{ hostPath: {}/libcuda, containerPath: /lib/libcuda }}]",
            directory.path().display()
        );
        put("libcuda", library);
        put("nvidia.yaml", yaml.as_bytes());
        put("cut.json", b"{");
        scan(&[directory.path()])
    }

    #[test]
    fn each_present_device_counts_once_and_a_bad_file_hides_no_other() {
        let (devices, problems) = scanned(b"");
        assert_eq!(Vec::from_iter(devices.iter().map(|it| it.name.as_str())), ["0", "1"], "{problems:?}");
        assert!(matches!(&problems[..], [cut, gone] if cut.contains("cut.json") && gone.contains("/dev/unplugged")));
    }

    #[test]
    fn a_drivers_digest_follows_its_libraries_and_not_their_place_on_the_host() {
        let [one, same, other] = [b"\x7fELF1", b"\x7fELF1", b"\x7fELF2"].map(|library| scanned(library).0[0].driver);
        assert!(one == same && one != other);
    }
}
