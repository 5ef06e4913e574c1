//! Reads one image from a tar file: the format of `docker save`, or an OCI layout as skopeo, buildah and podman write it. Also
//! reads the directory that skopeo writes for `dir:`.
//!
//! The archive is untrusted: the digest of its configuration identifies the image, and the configuration lists its layers.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufReader, Read, Seek, SeekFrom, Take};
use std::path::{Path, PathBuf};

use godwit_protocol::ImageId;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};

use crate::ErrorKind;
use crate::image::manifest::{self, Blob, Manifest};

/// An image has at most 127 layers, each with a few entries.
const ENTRIES_MAX: usize = 4096;

/// An archive with one image.
#[derive(Debug)]
pub struct Archive {
    path: PathBuf,
    /// For each name, the file that holds its content, with the offset and the length.
    entries: HashMap<String, (PathBuf, u64, u64)>,
    /// The configuration, which decides what the image is.
    pub config: Vec<u8>,
    /// Files of the layers, the lowest first.
    pub layers: Vec<String>,
    /// What it is called.
    pub names: Vec<String>,
}

/// In `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

/// Where an OCI layout has it.
fn file_of(blob: &Blob) -> String {
    format!("blobs/{}", blob.digest.replacen(':', "/", 1))
}

impl Archive {
    /// Looks through it.
    ///
    /// # Errors
    /// [`ErrorKind::Archive`] if it is none, or not of one image.
    pub fn open(path: &Path) -> Result<Self, ErrorKind> {
        let strange = |why: &str| ErrorKind::Archive { path: path.to_owned(), why: why.into() };
        let unreadable = |error: std::io::Error| ErrorKind::Archive { path: path.to_owned(), why: error.to_string() };
        let file = File::open(path).map_err(ErrorKind::io("open", path))?;
        let mut archive = tar::Archive::new(BufReader::new(file));
        let mut entries = HashMap::new();
        for entry in archive.entries_with_seek().map_err(unreadable)? {
            let entry = entry.map_err(unreadable)?;
            let name = entry.path().map_err(unreadable)?.to_string_lossy().trim_start_matches("./").to_owned();
            if entry.header().entry_type().is_file() {
                entries.insert(name, (path.to_owned(), entry.raw_file_position(), entry.size()));
            }
            if entries.len() > ENTRIES_MAX {
                return Err(strange("too many entries"));
            }
        }
        let empty = (Vec::new(), Vec::new(), Vec::new());
        let (config, layers, names) = empty;
        let mut archive = Self { path: path.to_owned(), entries, config, layers, names };
        let config = if archive.entries.contains_key("manifest.json") {
            let mut saved: Vec<Saved> = archive.json("manifest.json")?;
            let (Some(one), true) = (saved.pop(), saved.is_empty()) else {
                return Err(strange("it has no image, or several"));
            };
            archive.layers = one.layers;
            archive.names = one.repo_tags.unwrap_or_default();
            one.config
        } else {
            archive.follow_indexes()?
        };
        archive.config = archive.whole(&config)?;
        Ok(archive)
    }

    /// Reads a directory with a registry's manifest and the blobs that it names.
    pub(crate) fn open_directory(path: &Path) -> Result<Self, ErrorKind> {
        let entry = |file: std::fs::DirEntry| {
            Some((file.file_name().into_string().ok()?, (file.path(), 0, file.metadata().ok()?.len())))
        };
        let entries = path.read_dir().map_err(ErrorKind::io("list", path))?.flatten().filter_map(entry).collect();
        let archive =
            Self { path: path.to_owned(), entries, config: Vec::new(), layers: Vec::new(), names: Vec::new() };
        let Manifest { config, layers } = archive.json("manifest.json")?;
        let name = |blob: &Blob| blob.digest.trim_start_matches("sha256:").to_owned();
        Ok(Self { config: archive.whole(&name(&config))?, layers: layers.iter().map(name).collect(), ..archive })
    }

    /// From `index.json` to the one image for this machine; the file of its configuration.
    fn follow_indexes(&mut self) -> Result<String, ErrorKind> {
        let mut names = Vec::new();
        let manifest = manifest::follow(self.json("index.json")?, |mut manifests| {
            let (Some(one), true) = (manifests.pop(), manifests.is_empty()) else {
                return Err(self.strange("it has no image for this platform, or several"));
            };
            let keys = ["io.containerd.image.name", "org.opencontainers.image.ref.name"];
            names.extend(keys.iter().find_map(|key| one.annotations.get(*key)).cloned());
            self.json(&file_of(&one))
        })?;
        let manifest = manifest.ok_or_else(|| self.strange("its indexes are nested too deeply"))?;
        (self.names, self.layers) = (names, manifest.layers.iter().map(file_of).collect());
        Ok(file_of(&manifest.config))
    }

    /// Which image it is.
    #[must_use]
    pub fn id(&self) -> ImageId {
        ImageId(Sha256::digest(&self.config).into())
    }

    /// One of its files.
    ///
    /// # Errors
    /// [`ErrorKind::Archive`] if it is not there.
    pub fn file(&self, name: &str) -> Result<Take<File>, ErrorKind> {
        let missing = || self.strange(&format!("{name} is missing"));
        let (path, at, size) = self.entries.get(name.trim_start_matches("./")).ok_or_else(missing)?;
        let mut file = File::open(path).map_err(ErrorKind::io("open", path))?;
        file.seek(SeekFrom::Start(*at)).map_err(ErrorKind::io("read", path))?;
        Ok(file.take(*size))
    }

    fn whole(&self, name: &str) -> Result<Vec<u8>, ErrorKind> {
        let mut bytes = Vec::new();
        let file = self.file(name)?;
        if file.limit() > manifest::BYTES_MAX {
            return Err(self.strange(&format!("{name} is too long")));
        }
        { file }.read_to_end(&mut bytes).map_err(ErrorKind::io("read", &self.path))?;
        Ok(bytes)
    }

    fn json<T: DeserializeOwned>(&self, name: &str) -> Result<T, ErrorKind> {
        serde_json::from_slice(&self.whole(name)?).map_err(|error| self.strange(&format!("{name}: {error}")))
    }

    /// What is wrong with it.
    #[must_use]
    pub fn strange(&self, why: &str) -> ErrorKind {
        ErrorKind::Archive { path: self.path.clone(), why: why.into() }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A tar file of these files.
    pub fn tar(path: &Path, files: &[(&str, &[u8])]) {
        let mut archive = tar::Builder::new(File::create(path).unwrap());
        for (name, content) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o644);
            header.set_uid(0);
            header.set_gid(0);
            archive.append_data(&mut header, name, *content).unwrap();
        }
        archive.into_inner().unwrap();
    }

    #[test]
    fn the_same_image_is_found_as_docker_saves_it_and_in_an_oci_layout() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("image.tar");
        let manifest = br#"[{"Config":"c.json","RepoTags":["redis:7"],"Layers":["l"]}]"#;
        tar(&path, &[("c.json", b"{}"), ("l", b"layer"), ("manifest.json", manifest)]);
        let saved = Archive::open(&path).unwrap();
        assert_eq!(
            (saved.names.as_slice(), saved.layers.as_slice()),
            (&["redis:7".to_owned()][..], &["l".to_owned()][..])
        );

        let here = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
        let index = format!(
            r#"{{"manifests":[{{"digest":"sha256:m","annotations":{{"org.opencontainers.image.ref.name":"redis:7"}},
            "platform":{{"os":"linux","architecture":"{here}"}}}},
            {{"digest":"sha256:x","platform":{{"os":"linux","architecture":"s390x"}}}}]}}"#
        );
        let manifest = br#"{"config":{"digest":"sha256:c"},"layers":[{"digest":"sha256:l"}]}"#;
        let files: [(&str, &[u8]); 4] = [
            ("index.json", index.as_bytes()),
            ("blobs/sha256/m", manifest),
            ("blobs/sha256/c", b"{}"),
            ("blobs/sha256/l", b"layer"),
        ];
        tar(&path, &files);
        let layout = Archive::open(&path).unwrap();
        assert_eq!((layout.id(), &layout.names), (saved.id(), &saved.names));
        let mut layer = String::new();
        layout.file(&layout.layers[0]).unwrap().read_to_string(&mut layer).unwrap();
        assert_eq!(layer, "layer");
    }

    #[test]
    fn what_is_not_one_image_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("image.tar");
        let two = br#"[{"Config":"c","Layers":[]},{"Config":"c","Layers":[]}]"#;
        let lacking = br#"[{"Config":"absent","Layers":[]}]"#;
        let circle = br#"{"manifests":[{"digest":"sha256:i"}]}"#;
        for files in [
            vec![("c", &b"{}"[..])],
            vec![("c", b"{}"), ("manifest.json", two)],
            vec![("manifest.json", lacking)],
            vec![("manifest.json", b"{")],
            vec![("index.json", circle), ("blobs/sha256/i", circle)],
        ] {
            tar(&path, &files);
            assert!(matches!(Archive::open(&path), Err(ErrorKind::Archive { .. })), "{files:?}");
        }
        std::fs::write(&path, "no archive").unwrap();
        assert!(matches!(Archive::open(&path), Err(ErrorKind::Archive { .. })));
    }
}
