//! Reads images' layers from the files of containerd's image store.
//!
//! Before Docker 29.9, a pull skips a layer that is unpacked already, even if the store has its blob only in another compression, as
//! for every received image. `docker save` then omits that layer. So a layer is read from whichever image has a blob of it.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use godwit_protocol::{ImageId, LayerId};

use super::store::{blob, manifest_of};
use crate::{ErrorKind, Layered, image};

/// The store's images for this machine's platform.
pub(super) struct Blobs(Vec<StoredImage>);

struct StoredImage {
    /// Docker's id for it.
    id: String,
    image: ImageId,
    configuration: PathBuf,
    /// The lowest first, each with the file of its own blob if the store has that.
    layers: Vec<(LayerId, Option<PathBuf>)>,
}

impl Blobs {
    /// Reads the manifests of the images with these ids of Docker's. Blocks.
    pub fn read(root: &Path, ids: impl Iterator<Item = String>) -> Self {
        let read = |id: String| {
            let manifest = manifest_of(root, &id)?;
            let (image, configuration) =
                (image::parse_id(&manifest.config.digest)?, blob(root, &manifest.config.digest)?);
            let files = manifest.layers.iter().map(|layer| blob(root, &layer.digest));
            let layers = image::layers(image, configuration.parent()?).ok()?.into_iter().zip(files).collect();
            Some(StoredImage { id, image, configuration, layers })
        };
        Self(ids.filter_map(read).collect())
    }

    /// Drops an image's layers from the first that has no blob, so that an arriving image brings them along.
    pub fn keep_readable(&self, image: &mut Layered) {
        let readable = image.layers.iter().take_while(|layer| self.file(**layer).is_some()).count();
        image.layers.truncate(readable);
    }

    /// An image that has a layer whose only blob belongs to the image with this id.
    pub fn dependent_on(&self, id: &str) -> Option<ImageId> {
        let others = || self.0.iter().filter(|other| other.id != id);
        let with_blob = others().flat_map(|other| &other.layers).filter(|(_, file)| file.is_some());
        let kept: BTreeSet<LayerId> = with_blob.map(|(layer, _)| *layer).collect();
        let is_lost = |layer: LayerId| !kept.contains(&layer) && self.file(layer).is_some();
        let removed = self.0.iter().find(|one| one.id == id)?.image;
        let needs_it =
            |other: &&StoredImage| other.image != removed && other.layers.iter().any(|(one, _)| is_lost(*one));
        others().find(needs_it).map(|other| other.image)
    }

    /// Writes an [image directory](crate::image). Blocks.
    pub fn save(&self, image: ImageId, dir: &Path) -> Result<(), ErrorKind> {
        let found = self.0.iter().find(|one| one.image == image);
        let configuration = &found.ok_or_else(|| ErrorKind::ImageAbsent(image.to_string()))?.configuration;
        fs::copy(configuration, dir.join(image.to_string())).map_err(ErrorKind::io("copy", configuration))?;
        self.complete(image, dir)
    }

    /// Fills a directory with hard links to an image's blobs. Its layers may be compressed, so only Docker can load it. Blocks.
    pub fn link(&self, image: ImageId, dir: &Path) -> Result<(), ErrorKind> {
        let absent = || ErrorKind::ImageAbsent(image.to_string());
        let found = self.0.iter().find(|one| one.image == image).ok_or_else(absent)?;
        let link = |file: &Path, name: String| fs::hard_link(file, dir.join(name)).map_err(ErrorKind::io("link", file));
        link(&found.configuration, image.to_string())?;
        let layers: BTreeSet<LayerId> = found.layers.iter().map(|(layer, _)| *layer).collect();
        layers.into_iter().try_for_each(|layer| link(self.file(layer).ok_or_else(absent)?, layer.to_string()))
    }

    /// Adds the layers that an image directory lacks. Blocks.
    pub fn complete(&self, image: ImageId, dir: &Path) -> Result<(), ErrorKind> {
        for layer in image::layers(image, dir)?.into_iter().filter(|layer| !dir.join(layer.to_string()).exists()) {
            let path = self.file(layer).ok_or_else(|| ErrorKind::Program {
                program: "Docker",
                reason: format!(
                    "it has layer {} of image {} only unpacked; pull the image again with Docker 29.9 or newer, or `godwit load` it",
                    layer.short(),
                    image.short()
                ),
            })?;
            if image::add_file(File::open(path).map_err(ErrorKind::io("open", path))?, dir)? != layer.to_string() {
                return Err(ErrorKind::WrongImage { expected: image, why: format!("{} is damaged", path.display()) });
            }
        }
        Ok(())
    }

    fn file(&self, layer: LayerId) -> Option<&Path> {
        let mut all = self.0.iter().flat_map(|image| &image.layers);
        all.find_map(|(one, file)| file.as_deref().filter(|_| *one == layer))
    }
}
