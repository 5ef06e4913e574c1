//! Passes images between containerd and the site's store.
//!
//! A Pod's image in containerd is a stub: the real image's configuration with one layer of its `/etc/passwd` and `/etc/group`. That
//! is all that the kubelet and containerd read, and the layers are on the disk once.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use godwit_protocol::ImageId;
use godwit_protocol::container::Image;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::Kubernetes;
use crate::ErrorKind;
use crate::blocking::on_thread;
use crate::engine::Engine;
use crate::engine::runc::bundle::open_inside;

/// The most bytes of a file of users or groups.
const USERS_MAX: u64 = 4 << 20;

/// A name as containerd spells it: its repository with the registry, and its `:TAG` or `@DIGEST`.
pub(super) fn qualified(reference: &str) -> (String, &str) {
    let (named, digest) = reference.split_at(reference.find('@').unwrap_or(reference.len()));
    let (repository, tag) =
        named.split_at(named.rfind(':').filter(|at| !named[*at..].contains('/')).unwrap_or(named.len()));
    let repository = repository.strip_prefix("docker.io/").unwrap_or(repository);
    let repository = match repository.split_once('/') {
        Some((host, _)) if host == "localhost" || host.contains(['.', ':']) => repository.to_owned(),
        Some(_) => format!("docker.io/{repository}"),
        None => format!("docker.io/library/{repository}"),
    };
    (repository, [digest, tag].into_iter().find(|version| !version.is_empty()).unwrap_or(":latest"))
}

/// The stub's name. It keeps the repository for admission policies, and cannot replace a tag that other Pods use.
pub(super) fn stub_name(image: &Image) -> String {
    format!("{}:godwit-{:.32}", qualified(image.reference.as_str()).0, image.id.to_string())
}

impl Kubernetes {
    /// Copies an image from containerd into the store, if containerd has it with its layers.
    pub(super) async fn take_from_containerd(&self, reference: &str) -> Result<Option<ImageId>, ErrorKind> {
        let (repository, version) = qualified(reference);
        let name = repository + version;
        let names = self.containerd.ctr(&["images", "list", "--quiet"]).await?;
        if !names.lines().any(|line| line == name) {
            return Ok(None);
        }
        // Replicas start side by side, and one copy serves them all.
        let mut copied = self.copied.lock().await;
        copied.retain(|known, _| names.lines().any(|line| line == known));
        let row = self.containerd.ctr(&["images", "list", &format!("name==\"{name}\"")]).await?;
        let digest = row.split_whitespace().find(|word| word.starts_with("sha256:")).map(str::to_owned);
        if let Some((known, image)) = copied.get(&name)
            && digest.as_ref() == Some(known)
            && self.store.image_named(reference).await? == Some(*image)
        {
            return Ok(Some(*image));
        }
        let directory = self.scratch()?;
        let archive = directory.path().join("image.tar");
        // Without `--local`, containerd 2's `ctr` can succeed with a truncated archive.
        let exported = self.containerd.ctr(&["images", "export", "--local", &archive.to_string_lossy(), &name]).await;
        // With `discard_unpacked_layers`, containerd lists and runs images that it cannot export.
        match exported {
            Err(cause) if cause.to_string().contains("not found") => {
                tracing::info!(image = %name, %cause, "kubernetes.export_failed");
                return Ok(None);
            }
            exported => drop(exported?),
        }
        let image = self.store.add_image(archive, Some(reference.to_owned())).await?.0;
        copied.extend(digest.map(|digest| (name, (digest, image))));
        Ok(Some(image))
    }

    /// Gives containerd the stub of an image whose root file system is mounted. The kubelet may collect it after the Pod.
    pub(super) async fn import_stub(&self, image: &Image, root: &Path) -> Result<(), ErrorKind> {
        let directory = self.scratch()?;
        let archive = directory.path().join("stub.tar");
        let (config, name, root, to) =
            (self.store.images.config(image.id), stub_name(image), root.to_owned(), archive.clone());
        on_thread(move || write_stub(&config, &name, &root, &to).map_err(ErrorKind::io("write", &to))).await?;
        self.containerd.ctr(&["images", "import", &archive.to_string_lossy()]).await.map(drop)
    }

    /// The store clears away what is left there when the site starts.
    fn scratch(&self) -> Result<tempfile::TempDir, ErrorKind> {
        tempfile::tempdir_in(&self.store.containers)
            .map_err(ErrorKind::io("create a directory in", &self.store.containers))
    }
}

fn write_stub(config: &Path, name: &str, root: &Path, archive: &Path) -> io::Result<()> {
    let users = |path: &'static str| {
        let mut content = Vec::new();
        let file = open_inside(root, path).ok().filter(|file| file.metadata().is_ok_and(|it| it.is_file()));
        file?.take(USERS_MAX).read_to_end(&mut content).ok().map(|_| (path, content))
    };
    let layer = tar(Vec::new(), ["etc/passwd", "etc/group"].into_iter().filter_map(users))?;
    let real: Value = serde_json::from_slice(&fs::read(config)?)?;
    let mut run = real["config"].as_object().cloned().unwrap_or_default();
    run.remove("Volumes");
    let digest = format!("sha256:{}", data_encoding::HEXLOWER.encode(&Sha256::digest(&layer)));
    let config = json!({
        "architecture": real["architecture"], "variant": real["variant"], "os": "linux", "config": run,
        "rootfs": { "type": "layers", "diff_ids": [digest] },
    });
    let manifest = json!([{ "Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"] }]);
    let files = [
        ("manifest.json", manifest.to_string().into()),
        ("config.json", config.to_string().into()),
        ("layer.tar", layer),
    ];
    tar(File::create(archive)?, files).map(drop)
}

fn tar<W: io::Write>(out: W, files: impl IntoIterator<Item = (&'static str, Vec<u8>)>) -> io::Result<W> {
    let mut archive = tar::Builder::new(out);
    for (path, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        archive.append_data(&mut header, path, content.as_slice())?;
    }
    archive.into_inner()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_spelled_as_containerd_does() {
        for (given, spelled) in [
            ("redis", "docker.io/library/redis:latest"),
            ("docker.io/redis:7", "docker.io/library/redis:7"),
            ("team/app:1", "docker.io/team/app:1"),
            ("localhost:5000/app", "localhost:5000/app:latest"),
            ("example.org/app:1@sha256:ab", "example.org/app@sha256:ab"),
        ] {
            let (repository, version) = qualified(given);
            assert_eq!(repository + version, spelled);
        }
    }
}
