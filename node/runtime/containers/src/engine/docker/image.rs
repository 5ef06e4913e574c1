//! Pulls Docker images, and exports and imports them as [image directories](crate::image).

use std::collections::BTreeSet;
use std::fs;
use std::io::BufWriter;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use bollard::auth::DockerCredentials;
use bollard::models::{ImageConfig, ImageInspect, ImageInspectRootFs, ImageSummary};
use bollard::query_parameters::{
    CreateImageOptionsBuilder, ExportImageOptions, ImportImageOptions, InspectImageOptions, ListImagesOptionsBuilder,
    RemoveImageOptions,
};
use futures::{StreamExt, TryStreamExt};
use godwit_os::deadline::scaled;
use godwit_protocol::ImageId;
use serde::Deserialize;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;
use tokio_util::io::ReaderStream;

use super::blobs::Blobs;
use super::store::{blob, manifest_of};
use super::{DockerRuntime, Store};
use crate::blocking::on_thread;
use crate::disk::{free_bytes, read_json, tree_size};
use crate::image::repository;
use crate::{ErrorKind, Layered, NamedImage, image};

/// Beside an image's own size, for its configuration and its archives' headers.
const ROOM: u64 = 16 << 20;

/// The longest wait for a credential helper, which may wait for a passphrase that nobody types.
const LOGIN_WAIT: Duration = Duration::from_secs(30);

/// The most images whose configurations are remembered: a few KB each.
const CONFIGS_MAX: usize = 256;

/// What the engine says of an image.
pub(super) struct InspectedImage {
    /// Its name for it.
    pub(super) id: String,
    pub(super) config: ImageConfig,
    pub(super) created: Option<String>,
    image: Layered,
    names: Vec<String>,
    /// Its references by digest, in the registries from which it was pulled or to which it was pushed.
    digests: Vec<String>,
    size: u64,
}

impl DockerRuntime {
    /// The image of that name; pulled if it is absent.
    pub(super) async fn obtain_image(&self, reference: &str) -> Result<ImageId, ErrorKind> {
        if let Some(image) = self.find_named_image(reference).await? {
            return Ok(image);
        }
        self.pull(reference).await
    }

    pub(super) async fn pull(&self, reference: &str) -> Result<ImageId, ErrorKind> {
        let wanted = reference.to_owned();
        let found = timeout(scaled(LOGIN_WAIT), on_thread(move || Ok(super::login::find(&wanted)))).await;
        let login = found.unwrap_or_else(|_| {
            tracing::warn!("Docker's credential helper does not answer: pulling without a login");
            Ok(None)
        });
        self.pull_with(reference, login?).await
    }

    pub(super) async fn pull_with(
        &self,
        reference: &str,
        login: Option<DockerCredentials>,
    ) -> Result<ImageId, ErrorKind> {
        // A bare name would pull every tag there is.
        let tagged = reference.rsplit('/').next().is_some_and(|last| last.contains([':', '@']));
        let name = if tagged { reference.to_owned() } else { format!("{reference}:latest") };
        let options = CreateImageOptionsBuilder::new().from_image(&name).build();
        let pulled = self.docker.create_image(Some(options), None, login).try_for_each(|_| async { Ok(()) }).await;
        pulled.map_err(|error| ErrorKind::Pull { reference: name.clone(), reason: error.to_string() })?;
        self.inspect_image(&name).await?.map(|seen| seen.image.image).ok_or(ErrorKind::ImageAbsent(name))
    }

    /// Whether each repository of an image's names serves its digest without a login. A tag would prove nothing, because a local
    /// build can have any. Nor would one repository: Docker takes a registry's word for an id that it has.
    pub(super) async fn has_public_digest(&self, image: ImageId) -> Result<bool, ErrorKind> {
        let InspectedImage { names, digests, .. } = self.expect_image(image).await?;
        let mut unproved: BTreeSet<&str> = names.iter().chain(&digests).map(|name| repository(name)).collect();
        for digest in &digests {
            if unproved.contains(repository(digest)) && self.docker.inspect_registry_image(digest, None).await.is_ok() {
                unproved.remove(repository(digest));
            }
        }
        Ok(unproved.is_empty() && !digests.is_empty())
    }

    pub(super) async fn find_named_image(&self, reference: &str) -> Result<Option<ImageId>, ErrorKind> {
        // Containerd's store does not know an image by the ledger's id for it.
        if let Some(image) = image::parse_id(reference)
            && self.has_image(image).await?
        {
            return Ok(Some(image));
        }
        Ok(self.inspect_image(reference).await?.map(|seen| seen.image.image))
    }

    pub(super) async fn has_image(&self, image: ImageId) -> Result<bool, ErrorKind> {
        Ok(self.find_image(image).await?.is_some())
    }

    pub(super) async fn image_size(&self, image: ImageId) -> Result<u64, ErrorKind> {
        Ok(self.expect_image(image).await?.size)
    }

    pub(super) async fn remove_image(&self, image: ImageId, name: Option<String>) -> Result<(), ErrorKind> {
        // Names may have passed to or from the image since the caller listed them.
        let found = match &name {
            Some(name) => self.inspect_image(name).await?.filter(|found| found.image.image == image),
            None => self.find_image(image).await?.filter(|found| found.names.is_empty()),
        };
        let Some(found) = found else { return Ok(()) };
        if found.names.len() <= 1
            && let Some(other) = self.blobs().await?.and_then(|blobs| blobs.dependent_on(&found.id))
        {
            let reason =
                format!("the image {} cannot move without a layer of this one; remove that first", other.short());
            return Err(ErrorKind::Program { program: "Docker", reason });
        }
        self.docker.remove_image(&name.unwrap_or(found.id), None::<RemoveImageOptions>, None).await?;
        Ok(())
    }

    pub(super) async fn expect_image(&self, image: ImageId) -> Result<InspectedImage, ErrorKind> {
        self.find_image(image).await?.ok_or_else(|| ErrorKind::ImageAbsent(image.to_string()))
    }

    /// An image's configuration. Its id is the digest of that, so Docker is asked once.
    pub(super) async fn image_config(&self, image: ImageId) -> Result<ImageConfig, ErrorKind> {
        if let Some(known) = self.image_configs.lock().get(&image) {
            return Ok(known.clone());
        }
        let config = self.expect_image(image).await?.config;
        let mut known = self.image_configs.lock();
        if known.len() >= CONFIGS_MAX {
            known.clear();
        }
        known.insert(image, config.clone());
        Ok(config)
    }

    async fn find_image(&self, image: ImageId) -> Result<Option<InspectedImage>, ErrorKind> {
        if self.store == Store::Engine {
            return self.inspect_image(&format!("sha256:{image}")).await;
        }
        let listed = self.list_images().await?;
        let (store, root) = (self.store, self.store_root.clone());
        let is_it = move |summary: &ImageSummary| store.image(&root, &summary.id) == Some(image);
        let Some(summary) = on_thread(move || Ok(listed.into_iter().find(is_it))).await? else { return Ok(None) };
        let seen = self.inspect_image(&summary.id).await?;
        // Of that store's images the engine says how large they are packed, and only here what they take unpacked.
        Ok(seen.map(|seen| InspectedImage { size: seen.size.max(summary.size.try_into().unwrap_or(0)), ..seen }))
    }

    async fn list_images(&self) -> Result<Vec<ImageSummary>, ErrorKind> {
        Ok(self.docker.list_images(Some(ListImagesOptionsBuilder::new().all(true).build())).await?)
    }

    pub(super) async fn tagged_images(&self) -> Result<Vec<NamedImage>, ErrorKind> {
        let (listed, store, root) = (self.list_images().await?, self.store, self.store_root.clone());
        let named = move |summary: ImageSummary| {
            let names: Vec<String> = summary.repo_tags.into_iter().filter(|name| name != "<none>:<none>").collect();
            names.first()?;
            Some(NamedImage { image: store.image(&root, &summary.id)?, names, size: summary.size.try_into().ok() })
        };
        on_thread(move || Ok(listed.into_iter().filter_map(named).collect())).await
    }

    /// Those that other images were made from too.
    pub(super) async fn all_images(&self) -> Result<Vec<Layered>, ErrorKind> {
        let mut all = Vec::new();
        for summary in self.list_images().await? {
            match self.inspect_image(&summary.id).await {
                // Removed meanwhile, if it is not there.
                Ok(seen) => all.extend(seen.map(|seen| seen.image)),
                // Pulled for another platform: it has no layers to share with the images that run here.
                Err(ErrorKind::Unsupported(_)) => {}
                Err(cause) => return Err(cause),
            }
        }
        if let Some(blobs) = self.blobs().await? {
            all.iter_mut().for_each(|image| blobs.keep_readable(image));
        }
        Ok(all)
    }

    async fn inspect_image(&self, name: &str) -> Result<Option<InspectedImage>, ErrorKind> {
        let found = match self.docker.inspect_image(name, None::<InspectImageOptions>).await {
            Ok(found) => found,
            Err(bollard::errors::Error::DockerResponseServerError { status_code: 404, .. }) => return Ok(None),
            Err(bollard::errors::Error::JsonDataError { .. }) if self.store == Store::Containerd => {
                self.inspect_incomplete(name).await?
            }
            Err(error) => return Err(error.into()),
        };
        let id = found.id.unwrap_or_default();
        let parsed = self.store.image(&self.store_root, &id);
        let parsed = parsed.ok_or_else(|| {
            ErrorKind::Unsupported(format!(
                "the image {name} has no manifest for this machine's platform in containerd's store"
            ))
        })?;
        let layers = found.root_fs.and_then(|root| root.layers).unwrap_or_default();
        let layers = layers.iter().map_while(|layer| image::layer_id(layer)).collect();
        let size = found.size.and_then(|size| size.try_into().ok()).unwrap_or(0);
        Ok(Some(InspectedImage {
            id,
            config: found.config.unwrap_or_default(),
            created: found.created,
            names: found.repo_tags.unwrap_or_default(),
            digests: found.repo_digests.unwrap_or_default(),
            image: Layered { image: parsed, layers },
            size,
        }))
    }

    /// Docker describes no platform of an image that [lacks a layer's blob](super::blobs), so this reads its configuration.
    async fn inspect_incomplete(&self, name: &str) -> Result<ImageInspect, ErrorKind> {
        let name = name.rsplit('@').next().unwrap_or(name);
        let listed = if name.starts_with("sha256:") {
            self.list_images().await?.into_iter().find(|summary| summary.id == name)
        } else {
            let familiar = name.trim_start_matches("docker.io/").trim_start_matches("library/");
            let is_it = |tag: &String| tag == familiar || tag.strip_suffix(":latest") == Some(familiar);
            self.list_images().await?.into_iter().find(|summary| summary.repo_tags.iter().any(is_it))
        };
        let summary = listed.ok_or_else(|| ErrorKind::ImageAbsent(name.to_owned()))?;
        let file = manifest_of(&self.store_root, &summary.id).and_then(|it| blob(&self.store_root, &it.config.digest));
        let stored: serde_json::Value = file.map(|file| read_json(&file)).transpose()?.flatten().unwrap_or_default();
        let layers = Vec::deserialize(&stored["rootfs"]["diff_ids"]).ok();
        Ok(ImageInspect {
            id: Some(summary.id),
            repo_tags: Some(summary.repo_tags),
            size: Some(summary.size),
            config: ImageConfig::deserialize(&stored["config"]).ok(),
            created: stored["created"].as_str().map(str::to_owned),
            root_fs: Some(ImageInspectRootFs { layers, ..ImageInspectRootFs::default() }),
            ..ImageInspect::default()
        })
    }

    pub(super) async fn save_image_into(&self, image: ImageId, dir: PathBuf) -> Result<(), ErrorKind> {
        let found = self.expect_image(image).await?;
        let needed = found.size.saturating_add(ROOM);
        fs::create_dir_all(&dir).map_err(ErrorKind::io("create", &dir))?;
        let free = free_bytes(&dir)?;
        if free < needed {
            return Err(ErrorKind::DiskFull { path: dir, needed, free });
        }
        if let Some(blobs) = self.blobs().await? {
            return on_thread(move || blobs.save(image, &dir)).await;
        }
        let (mut near, far) = pipe().map_err(ErrorKind::io("create a pipe to", &dir))?;
        let mut archive = self.docker.export_image(&found.id, None::<ExportImageOptions>).boxed();
        let feed = async move {
            while let Some(piece) = archive.try_next().await? {
                if near.write_all(&piece).await.is_err() {
                    break; // the other end says why
                }
            }
            Ok::<_, ErrorKind>(())
        };
        let (fed, unpacked) = tokio::join!(feed, on_thread(move || image::unpack(far, image, &dir)));
        fed.and(unpacked)
    }

    pub(super) async fn load_image_from(&self, image: ImageId, dir: PathBuf) -> Result<(), ErrorKind> {
        if self.has_image(image).await? {
            return Ok(());
        }
        // Containerd takes an image only with all of its layers.
        if let Some(blobs) = self.blobs().await? {
            let dir = dir.clone();
            on_thread(move || blobs.complete(image, &dir)).await?;
        }
        // The engine keeps the archive until it has unpacked it.
        let needed = 2 * tree_size(&dir) + ROOM;
        let free = free_bytes(&self.store_root)?;
        if free < needed {
            return Err(ErrorKind::DiskFull { path: self.store_root.clone(), needed, free });
        }
        let (near, far) = pipe().map_err(ErrorKind::io("create a pipe from", &dir))?;
        let pieces = ReaderStream::with_capacity(near, 1 << 20);
        let options = ImportImageOptions { quiet: true, ..ImportImageOptions::default() };
        let load = self.docker.import_image_stream(options, pieces, None).try_for_each(|_| async { Ok(()) });
        let (packed, loaded) = tokio::join!(on_thread(move || image::pack(image, &dir, BufWriter::new(far))), load);
        match packed {
            // The engine has heard enough, and says why.
            Err(ErrorKind::Io { source, .. }) if source.kind() == std::io::ErrorKind::BrokenPipe => {}
            packed => packed?,
        }
        let refused = |why: String| ErrorKind::WrongImage { expected: image, why };
        loaded.map_err(|error| refused(format!("the engine rejected it: {error}")))?;
        if self.has_image(image).await? {
            Ok(())
        } else {
            Err(refused("the engine does not have it after loading".into()))
        }
    }

    /// The files of containerd's store; none with Docker's own.
    pub(super) async fn blobs(&self) -> Result<Option<Blobs>, ErrorKind> {
        if self.store == Store::Engine {
            return Ok(None);
        }
        let (listed, root) = (self.list_images().await?, self.store_root.clone());
        on_thread(move || Ok(Some(Blobs::read(&root, listed.into_iter().map(|summary| summary.id))))).await
    }
}

/// From a thread that may wait to a task that may not, and back.
fn pipe() -> std::io::Result<(tokio::net::UnixStream, UnixStream)> {
    let (near, far) = UnixStream::pair()?;
    near.set_nonblocking(true)?;
    Ok((tokio::net::UnixStream::from_std(near)?, far))
}
