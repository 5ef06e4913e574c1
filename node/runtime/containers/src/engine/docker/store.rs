//! Maps Docker's image ids to the ledger's, for Docker's own image store and for containerd's, the default of Docker 29.
//!
//! The ledger identifies an image by the digest of its configuration, as Docker's own store does. Containerd's store uses the digest
//! of a manifest, or of an index with one manifest for each platform. No API call maps one to the other, so this module reads
//! containerd's files.

use std::fs::{self, File};
use std::io::{BufReader, Read};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use bollard::models::SystemInfo;
use godwit_protocol::ImageId;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;

use crate::image::manifest::{self, Listed, Manifest};

/// Where containerd's root may be, seen from a directory: the directory itself, the place of the containerd that Docker starts
/// in its data directory, and the default of the machine's containerd.
const CONTAINERD: [&str; 3] = ["", "containerd/daemon", "/var/lib/containerd"];

/// In containerd's root: manifests, configurations and layers, by their digests.
const CONTENT: &str = "io.containerd.content.v1.content";

/// In containerd's root: the database that it keeps open.
const DATABASE: &str = "io.containerd.metadata.v1.bolt/meta.db";

/// One of the two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Store {
    /// The engine's own.
    Engine,
    /// Containerd's.
    Containerd,
}

impl Store {
    /// By what the engine says of itself.
    #[must_use]
    pub fn of(engine: &SystemInfo) -> Self {
        let is_containerd = |text: &String| text.contains("io.containerd.snapshotter");
        let status = engine.driver_status.iter().flatten().flatten();
        if status.into_iter().any(is_containerd) { Self::Containerd } else { Self::Engine }
    }

    /// The directory in which [`Store::image`] looks: containerd's root if that can be found, else Docker's data directory.
    pub fn root(self, engine: &SystemInfo) -> PathBuf {
        let socket = engine.containerd.as_ref().and_then(|containerd| containerd.address.as_deref());
        let containerd =
            socket.filter(|_| self == Self::Containerd).and_then(|socket| containerd_root(Path::new(socket)));
        containerd.unwrap_or_else(|| engine.docker_root_dir.clone().unwrap_or_default().into())
    }

    /// Whether its files are where [`Store::image`] looks for them.
    pub(crate) fn is_readable(self, root: &Path) -> bool {
        self == Self::Engine || CONTAINERD.iter().any(|dir| root.join(dir).join(CONTENT).is_dir())
    }

    /// Which image the engine calls by this id. `root` is Docker's data directory or containerd's root.
    #[must_use]
    pub fn image(self, root: &Path, id: &str) -> Option<ImageId> {
        let digest = match self {
            Self::Engine => id.to_owned(),
            Self::Containerd => manifest_of(root, id)?.config.digest,
        };
        digest.strip_prefix("sha256:")?.parse().ok()
    }
}

/// The root of the containerd that listens on this socket, by the files that it has open: its configuration has too many
/// sources to be read here.
fn containerd_root(socket: &Path) -> Option<PathBuf> {
    let pid = getsockopt(&UnixStream::connect(socket).ok()?, PeerCredentials).ok()?.pid();
    let open = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten().filter_map(|fd| fs::read_link(fd.path()).ok());
    open.filter(|file| file.ends_with(DATABASE)).find_map(|file| file.ancestors().nth(2).map(Path::to_owned))
}

/// An image's manifest, from its digest or that of its index.
pub(super) fn manifest_of(root: &Path, id: &str) -> Option<Manifest> {
    // An index may name what the store does not have.
    let read = |manifests: Vec<manifest::Blob>| manifests.iter().find_map(|one| listed(root, &one.digest)).ok_or(());
    manifest::follow(listed(root, id)?, read).ok()?
}

fn listed(root: &Path, digest: &str) -> Option<Listed> {
    serde_json::from_reader(BufReader::new(File::open(blob(root, digest)?).ok()?).take(manifest::BYTES_MAX)).ok()
}

/// The file of a blob, if the store has it.
pub(super) fn blob(root: &Path, digest: &str) -> Option<PathBuf> {
    let name = digest.strip_prefix("sha256:").filter(|name| name.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
    CONTAINERD
        .iter()
        .map(|dir| root.join(dir).join(CONTENT).join("blobs/sha256").join(name))
        .find(|path| path.is_file())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn an_image_of_containerds_is_known_by_its_configuration_whatever_names_it() {
        let root = tempfile::tempdir().unwrap();
        let blobs = root.path().join(CONTAINERD[1]).join("io.containerd.content.v1.content/blobs/sha256");
        fs::create_dir_all(&blobs).unwrap();
        let name = |digit: &str| digit.repeat(64);
        let put = |digit: &str, content: Value| fs::write(blobs.join(name(digit)), content.to_string()).unwrap();
        let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
        let of = |digit: &str, os: &str| {
            let platform = json!({"os": os, "architecture": architecture});
            json!({"digest": format!("sha256:{}", name(digit)), "platform": platform})
        };
        put("a", json!({"config": {"digest": format!("sha256:{}", name("c"))}, "layers": []}));
        put("b", json!({"manifests": [of("d", "windows"), of("e", "linux"), of("a", "linux")]}));
        put("f", json!({"manifests": [of("f", "linux")]}));

        let image = |store: Store, digit: &str| store.image(root.path(), &format!("sha256:{}", name(digit)));
        let expected: ImageId = name("c").parse().unwrap();
        assert_eq!(image(Store::Containerd, "a"), Some(expected), "by its manifest");
        assert_eq!(image(Store::Containerd, "b"), Some(expected), "by an index, of which not all is here");
        assert_eq!(image(Store::Containerd, "f"), None, "an index that leads to itself");
        assert_eq!(image(Store::Containerd, "0"), None, "absent");
        assert_eq!(Store::Containerd.image(root.path(), "sha256:../../../etc/passwd"), None);
        assert_eq!(image(Store::Engine, "c"), Some(expected));
    }

    #[test]
    fn containerds_root_is_found_wherever_it_was_configured() {
        let directory = tempfile::tempdir().unwrap();
        let (root, socket) = (directory.path().join("srv"), directory.path().join("containerd.sock"));
        fs::create_dir_all(root.join(DATABASE).parent().unwrap()).unwrap();
        fs::create_dir(root.join(CONTENT)).unwrap();
        // This process plays containerd.
        let _open =
            (File::create(root.join(DATABASE)).unwrap(), std::os::unix::net::UnixListener::bind(&socket).unwrap());
        let engine = serde_json::from_value(json!({"DockerRootDir": "/d", "Containerd": {"Address": socket}})).unwrap();
        assert_eq!((Store::Containerd.root(&engine), Store::Engine.root(&engine)), (root.clone(), "/d".into()));
        assert!(Store::Containerd.is_readable(&root));
    }
}
