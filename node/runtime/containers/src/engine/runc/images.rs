//! The image store of the runc engine.
//!
//! ```text
//! images/ID.json           the configuration, whose digest is the image's id; written after its layers
//! layers/DIGEST/           an unpacked layer, shared between images
//! layers/DIGEST.tar.zst    its original archive: other sites verify the digest, which unpacking loses
//! names.json               the images' tags
//! ```
//!
//! Layer digests are cut in half, because 127 of them must fit into the one page that the kernel allows for mount options.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufWriter, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use godwit_os::file::WriteOptions;
use godwit_protocol::{ImageId, LayerId};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::container_dir::CONTAINER;
use super::layer;
use crate::disk::{free_bytes, list_dir, sync, write_json_synced};
use crate::engine::Container;
use crate::image::archive::Archive;
use crate::image::full_name;
use crate::{ErrorKind, Layered, NamedImage, image};

/// What an image takes besides its layers.
const SPACE: u64 = 16 << 20;

/// As many as Docker allows.
const LAYERS_MAX: usize = 127;

/// All of them.
#[derive(Clone, Debug)]
pub struct Images {
    root: PathBuf,
    /// One is taken in at a time.
    loading: Arc<Mutex<()>>,
}

/// What an image says of itself.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Image {
    /// How it is run.
    #[serde(default, rename = "config")]
    pub run: Run,
    /// The time of its build, in the form of RFC 3339.
    pub created: Option<String>,
    rootfs: Layers,
}

/// How an image is run unless the operator says otherwise.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Run {
    /// `USER[:GROUP]`, by name or number.
    pub user: Option<String>,
    /// `NAME=value` each.
    pub env: Option<Vec<String>>,
    /// What comes before the command.
    pub entrypoint: Option<Vec<String>>,
    /// The command, or its arguments.
    pub cmd: Option<Vec<String>>,
    /// Where it starts.
    pub working_dir: Option<String>,
    /// Directories that are volumes.
    pub volumes: Option<BTreeMap<String, IgnoredAny>>,
    /// The ports that it exposes.
    pub exposed_ports: Option<BTreeMap<String, IgnoredAny>>,
    /// What asks it to end.
    pub stop_signal: Option<String>,
    /// Its health check.
    pub healthcheck: serde_json::Value,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct Layers {
    diff_ids: Vec<String>,
}

impl Images {
    /// Those below a directory.
    ///
    /// # Errors
    /// [`ErrorKind::Io`].
    pub fn open(root: PathBuf) -> Result<Self, ErrorKind> {
        for directory in ["images", "layers"] {
            let directory = root.join(directory);
            fs::create_dir_all(&directory).map_err(ErrorKind::io("create", &directory))?;
        }
        Ok(Self { root, loading: Arc::default() })
    }

    /// Whether an image is here.
    #[must_use]
    pub fn has(&self, image: ImageId) -> bool {
        self.config(image).exists()
    }

    /// What an image says of itself.
    ///
    /// # Errors
    /// [`ErrorKind::ImageAbsent`].
    pub fn get(&self, image: ImageId) -> Result<Image, ErrorKind> {
        let json = fs::read(self.config(image)).map_err(|_| ErrorKind::ImageAbsent(image.to_string()))?;
        serde_json::from_slice(&json).map_err(|error| ErrorKind::io("read", &self.config(image))(error.into()))
    }

    /// The image of that name, or whose id it is.
    ///
    /// # Errors
    /// [`ErrorKind::ImageAbsent`].
    pub fn named(&self, reference: &str) -> Result<ImageId, ErrorKind> {
        let by_id = image::parse_id(reference).filter(|id| self.has(*id));
        let named = || self.names().get(&full_name(reference)).copied().filter(|id| self.has(*id));
        by_id.or_else(named).ok_or_else(|| ErrorKind::ImageAbsent(reference.to_owned()))
    }

    /// All of them.
    ///
    /// # Errors
    /// [`ErrorKind::Io`].
    pub fn all(&self) -> Result<Vec<Layered>, ErrorKind> {
        let directory = self.root.join("images");
        let files = fs::read_dir(&directory).map_err(ErrorKind::io("list", &directory))?.flatten();
        let ids = files.filter_map(|file| file.file_name().to_str()?.strip_suffix(".json")?.parse().ok());
        let read = |image| match self.get(image) {
            // It was removed after the directory was read.
            Err(_) if !self.has(image) => None,
            found => Some(found.map(|found| Layered { image, layers: found.digests().collect() })),
        };
        ids.filter_map(read).collect()
    }

    /// The images that have a tag.
    #[must_use]
    pub fn tagged(&self) -> Vec<NamedImage> {
        let mut tags: BTreeMap<ImageId, Vec<String>> = BTreeMap::new();
        for (name, image) in self.names() {
            tags.entry(image).or_default().push(name);
        }
        tags.into_iter().map(|(image, names)| NamedImage { image, names, size: self.size(image).ok() }).collect()
    }

    /// How many bytes it takes here, packed.
    ///
    /// # Errors
    /// [`ErrorKind::ImageAbsent`], [`ErrorKind::Io`].
    pub fn size(&self, image: ImageId) -> Result<u64, ErrorKind> {
        let size = |layer: &PathBuf| fs::metadata(layer).map(|meta| meta.len()).map_err(ErrorKind::io("stat", layer));
        self.get(image)?.digests().map(|layer| size(&self.packed(&short(layer)))).sum()
    }

    /// The disk space of an image, packed and unpacked.
    pub(super) fn disk_size(&self, image: ImageId) -> Result<u64, ErrorKind> {
        let (layers, names) = self.layer_dirs(&self.get(image)?);
        let unpacked: godwit_os::disk::DiskUsage =
            names.iter().map(|name| godwit_os::disk::measure_tree(&layers.join(name))).sum();
        Ok(self.size(image)?.saturating_add(unpacked.charge()))
    }

    /// Removes this name, and the image if it then has no name and no container.
    pub(super) fn remove(&self, image: ImageId, name: Option<&str>) -> Result<(), ErrorKind> {
        let _one = self.loading.lock();
        let (mut names, config) = (self.names(), self.config(image));
        if name.and_then(|name| names.remove(name)) == Some(image) {
            write_json_synced(&self.root.join("names.json"), &names)?;
        }
        if !config.exists() || names.values().any(|named| *named == image) || self.with_container()?.contains(&image) {
            return Ok(());
        }
        fs::remove_file(&config).map_err(ErrorKind::io("remove", &config))?;
        self.remove_stray_layers(&[])
    }

    /// Where layers are unpacked, and the names of an image's, the highest first. One that is there twice hides the lower of
    /// the two, and is named once: overlayfs refuses the same directory twice.
    #[must_use]
    pub fn layer_dirs(&self, image: &Image) -> (PathBuf, Vec<String>) {
        let mut seen = BTreeSet::new();
        let layers: Vec<String> = image.digests().map(short).collect();
        let layers = layers.into_iter().rev().filter(|layer| seen.insert(layer.clone()));
        (self.root.join("layers"), layers.collect())
    }

    /// Writes an image into a directory, as [`image`] says.
    ///
    /// # Errors
    /// [`ErrorKind::ImageAbsent`], [`ErrorKind::DiskFull`], [`ErrorKind::Io`].
    pub fn save(&self, image: ImageId, dir: &Path) -> Result<(), ErrorKind> {
        fs::create_dir_all(dir).map_err(ErrorKind::io("create", dir))?;
        for layer in self.get(image)?.digests() {
            let (packed, path) = (self.packed(&short(layer)), dir.join(layer.to_string()));
            if path.exists() {
                continue; // an image may have a layer twice
            }
            let unpack = || zstd::stream::copy_decode(File::open(&packed)?, File::create(&path)?);
            unpack().map_err(|error| match error.kind() {
                io::ErrorKind::StorageFull => {
                    ErrorKind::DiskFull { path: dir.to_owned(), needed: SPACE, free: free_bytes(dir).unwrap_or(0) }
                }
                _ => ErrorKind::io("unpack", &packed)(error),
            })?;
        }
        let config = self.config(image);
        fs::copy(&config, dir.join(image.to_string())).map(drop).map_err(ErrorKind::io("copy", &config))
    }

    /// Takes an image in from such a directory; layers that are here already may lack.
    ///
    /// # Errors
    /// [`ErrorKind::WrongImage`], [`ErrorKind::DiskFull`], [`ErrorKind::Io`].
    pub fn load(&self, image: ImageId, dir: &Path) -> Result<(), ErrorKind> {
        let wrong = |why: String| ErrorKind::WrongImage { expected: image, why };
        let _one = self.loading.lock();
        if self.has(image) {
            return Ok(());
        }
        let layers = image::layers(image, dir)?;
        if layers.len() > LAYERS_MAX {
            return Err(wrong(format!("it has more than {LAYERS_MAX} layers")));
        }
        for layer in &layers {
            let path = dir.join(layer.to_string());
            let open = || {
                let file = File::open(&path).map_err(|error| wrong(format!("layer {}: {error}", layer.short())))?;
                let size = file.metadata().map_err(ErrorKind::io("stat", &path))?.len();
                Ok(file.take(size))
            };
            self.keep_layer(*layer, &layers, open, wrong)?;
        }
        let config = dir.join(image.to_string());
        self.keep(image, &fs::read(&config).map_err(ErrorKind::io("read", &config))?)
    }

    /// Takes an image in from an archive: nothing of it is believed that its digests do not say.
    ///
    /// # Errors
    /// [`ErrorKind::Archive`], [`ErrorKind::DiskFull`], [`ErrorKind::Io`].
    pub fn take(&self, archive: &Archive) -> Result<ImageId, ErrorKind> {
        let id = archive.id();
        let _one = self.loading.lock();
        if self.has(id) {
            return Ok(id);
        }
        let image: Image = serde_json::from_slice(&archive.config)
            .map_err(|error| archive.strange(&format!("its configuration: {error}")))?;
        let layers: Vec<LayerId> = image.digests().collect();
        let same = layers.len() == archive.layers.len() && layers.len() == image.rootfs.diff_ids.len();
        if !same || layers.len() > LAYERS_MAX {
            return Err(archive.strange("its configuration lists different layers, or too many"));
        }
        for (layer, file) in layers.iter().zip(&archive.layers) {
            let wrong = |why: String| archive.strange(&format!("{file}: {why}"));
            self.keep_layer(*layer, &layers, || archive.file(file), wrong)?;
        }
        self.keep(id, &archive.config)?;
        Ok(id)
    }

    /// Last of all: from now on the image is here.
    fn keep(&self, image: ImageId, config: &[u8]) -> Result<(), ErrorKind> {
        let path = self.config(image);
        godwit_os::file::write(&path, config, WriteOptions::DURABLE).map_err(ErrorKind::io("write", &path))
    }

    /// Unpacks a layer of an image that has these, unless it is here.
    fn keep_layer(
        &self,
        layer: LayerId,
        all: &[LayerId],
        open: impl FnOnce() -> Result<io::Take<File>, ErrorKind>,
        wrong: impl Fn(String) -> ErrorKind,
    ) -> Result<(), ErrorKind> {
        let layers = self.root.join("layers");
        let name = short(layer);
        let directory = layers.join(&name);
        if directory.exists() {
            return Ok(());
        }
        let packed = open()?;
        // Unpacked, and packed beside it.
        let needed = packed.limit().saturating_mul(2).saturating_add(SPACE);
        if free_bytes(&layers)? < needed {
            self.remove_stray_layers(all)?;
        }
        let free = free_bytes(&layers)?;
        if free < needed {
            return Err(ErrorKind::DiskFull { path: layers, needed, free });
        }
        let (new, keep) = (layers.join("new"), layers.join("new.tar.zst"));
        // Of an earlier try.
        let _ = godwit_os::disk::remove_tree(&new);
        fs::create_dir(&new).map_err(ErrorKind::io("create", &new))?;
        let kept = File::create(&keep).map_err(ErrorKind::io("create", &keep))?;
        let refused = match layer::unpack(packed, &new, BufWriter::new(kept), (free - SPACE) / 2) {
            Ok(found) if found == layer.0 => None,
            Ok(_) => Some(wrong("its digest differs from the one in the configuration".into())),
            // A compressed layer does not tell its size in advance.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                Some(ErrorKind::io("unpack a layer in", &layers)(nix::errno::Errno::ENOSPC.into()))
            }
            Err(error) => Some(wrong(error.to_string())),
        };
        if let Some(refused) = refused {
            let _ = godwit_os::disk::remove_tree(&new).and_then(|()| fs::remove_file(&keep));
            return Err(refused);
        }
        // Once a layer has its name nobody looks into it again, whatever a power cut has left of it.
        sync(&[layers])?;
        fs::rename(&keep, self.packed(&name))
            .and_then(|()| fs::rename(&new, &directory))
            .map_err(ErrorKind::io("store", &directory))
    }

    /// Removes the layers that belong neither to an image nor to the one that is `coming`.
    fn remove_stray_layers(&self, coming: &[LayerId]) -> Result<(), ErrorKind> {
        let used = self.all()?.into_iter().flat_map(|image| image.layers);
        let kept: BTreeSet<String> = used.chain(coming.iter().copied()).map(short).collect();
        let (layers, new) = (self.root.join("layers"), self.root.join("layers/new"));
        // Of an earlier try.
        let _ = godwit_os::disk::remove_tree(&new);
        for packed in list_dir(&layers)? {
            let name = packed.file_name().and_then(|name| name.to_str()?.strip_suffix(".tar.zst"));
            let Some(name) = name.filter(|name| !kept.contains(*name)) else { continue };
            let directory = layers.join(name);
            let remove = || {
                if directory.exists() {
                    // Under its own name half a layer would be taken for a whole one.
                    fs::rename(&directory, &new)?;
                    godwit_os::disk::remove_tree(&new)?;
                }
                fs::remove_file(&packed)
            };
            remove().map_err(ErrorKind::io("remove", &directory))?;
        }
        Ok(())
    }

    /// The images of all containers here, whatever their mesh.
    fn with_container(&self) -> Result<BTreeSet<ImageId>, ErrorKind> {
        let mut images = BTreeSet::new();
        for mesh in list_dir(&self.root.join("containers"))? {
            for path in list_dir(&mesh)?.into_iter().map(|directory| directory.join(CONTAINER)) {
                let json = match fs::read(&path) {
                    // It is still being made, and has asked for its image just now.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    json => json.map_err(ErrorKind::io("read", &path))?,
                };
                let container: Container =
                    serde_json::from_slice(&json).map_err(|error| ErrorKind::io("read", &path)(error.into()))?;
                images.insert(container.spec()?.image.id);
            }
        }
        Ok(images)
    }

    /// From now on an image is called that.
    ///
    /// # Errors
    /// [`ErrorKind::Io`].
    pub fn call(&self, image: ImageId, name: &str) -> Result<(), ErrorKind> {
        let _one = self.loading.lock();
        let mut names = self.names();
        names.insert(full_name(name), image);
        write_json_synced(&self.root.join("names.json"), &names)
    }

    fn names(&self) -> BTreeMap<String, ImageId> {
        fs::read(self.root.join("names.json"))
            .ok()
            .and_then(|json| serde_json::from_slice(&json).ok())
            .unwrap_or_default()
    }

    /// The file with an image's configuration.
    pub fn config(&self, image: ImageId) -> PathBuf {
        self.root.join("images").join(format!("{image}.json"))
    }

    fn packed(&self, layer: &str) -> PathBuf {
        self.root.join("layers").join(format!("{layer}.tar.zst"))
    }
}

impl Image {
    /// Its layers, the lowest first.
    fn digests(&self) -> impl Iterator<Item = LayerId> {
        self.rootfs.diff_ids.iter().filter_map(|digest| image::layer_id(digest))
    }
}

/// 128 bits: nobody finds another layer for them.
fn short(layer: LayerId) -> String {
    layer.to_string().chars().take(32).collect()
}

#[cfg(test)]
mod tests {
    use nix::mount::{MsFlags, mount};
    use serde_json::json;
    use sha2::{Digest, Sha256};

    use super::*;
    use crate::engine::runc::testing::{apart, lose_power};
    use crate::engine::runc::tests::made;
    use crate::image::archive::tests::tar;
    use crate::spec::tests::spec;

    /// An archive of an image with a layer for each of these, which has it in one file.
    fn image(dir: &Path, contents: &[&[u8]]) -> PathBuf {
        let path = dir.join("made.tar");
        let layer = |content: &&[u8]| {
            tar(&path, &[("hello", *content)]);
            fs::read(&path).unwrap()
        };
        let layers: Vec<Vec<u8>> = contents.iter().map(layer).collect();
        let digest = |layer: &Vec<u8>| format!("sha256:{}", ImageId(Sha256::digest(layer).into()));
        let digests: Vec<String> = layers.iter().map(digest).collect();
        let config = json!({
            "config": { "Cmd": ["/hello"], "Volumes": { "/data": {} } },
            "rootfs": { "type": "layers", "diff_ids": digests },
        });
        let manifest = json!([{ "Config": "c.json", "RepoTags": ["hello:1"], "Layers": digests }]).to_string();
        let config = config.to_string();
        let mut files = vec![("c.json", config.as_bytes()), ("manifest.json", manifest.as_bytes())];
        files.extend(digests.iter().zip(&layers).map(|(name, layer)| (name.as_str(), layer.as_slice())));
        tar(&path, &files);
        path
    }

    #[test]
    fn an_image_goes_from_store_to_store_and_stays_the_same() {
        let dir = tempfile::tempdir().unwrap();
        let [here, there] = ["here", "there"].map(|name| Images::open(dir.path().join(name)).unwrap());
        let archive = Archive::open(&image(dir.path(), &[b"world"])).unwrap();
        let id = here.take(&archive).unwrap();
        here.call(id, &archive.names[0]).unwrap();
        here.remove(ImageId([1; 32]), Some("hello:1")).expect("the name of another image stays");
        assert_eq!(here.named("docker.io/library/hello:1").unwrap(), id);
        assert_eq!(here.named(&format!("sha256:{id}")).unwrap(), id);
        assert!(matches!(here.named("hello"), Err(ErrorKind::ImageAbsent(_))));

        let travels = dir.path().join("travels");
        here.save(id, &travels).unwrap();
        for _ in 0..2 {
            there.load(id, &travels).unwrap();
        }
        assert!(there.names().is_empty(), "names are each site's own");
        assert_eq!(there.all().unwrap(), here.all().unwrap());
        let found = there.get(id).unwrap();
        assert_eq!(found.run.cmd.as_deref(), Some(&["/hello".to_owned()][..]));
        let (layers, names) = there.layer_dirs(&found);
        assert_eq!(fs::read_to_string(layers.join(&names[0]).join("hello")).unwrap(), "world");
        assert_eq!(there.size(id).unwrap(), here.size(id).unwrap());
    }

    /// As root: on a small disk of its own.
    #[test]
    fn a_removal_makes_room_unless_the_image_has_a_name_or_a_container() {
        let dir = tempfile::tempdir().unwrap();
        let (archives, disk) = (dir.path().to_owned(), dir.path().join("disk"));
        fs::create_dir(&disk).unwrap();
        apart(move || {
            mount(None::<&str>, &disk, Some("tmpfs"), MsFlags::empty(), Some("size=56m")).expect("root may mount");
            let images = Images::open(disk.clone()).unwrap();
            let container = disk.join("containers/mesh/container");
            fs::create_dir_all(&container).unwrap();
            let take = |contents: &[&[u8]]| images.take(&Archive::open(&image(&archives, contents)).unwrap());
            let [much, less, others] = [16, 6, 20].map(|megabytes| vec![0_u8; megabytes << 20]);
            let old = take(&[&much[..]]).unwrap();
            fs::write(disk.join("others"), others).unwrap();

            // There is room for the first of its layers.
            let new = || take(&[&b"low"[..], &less[..]]);
            let stays = |why: &str| {
                images.remove(old, None).unwrap();
                assert!(matches!(new(), Err(ErrorKind::DiskFull { .. })), "{why}");
            };
            images.call(old, "old:1").unwrap();
            stays("it has a name");
            fs::remove_file(disk.join("names.json")).unwrap();
            let mut spec = spec();
            spec.image.id = old;
            made(&container, &spec);
            stays("a container has it");
            godwit_os::disk::remove_tree(&container).unwrap();
            images.remove(old, None).unwrap();

            let new = new().unwrap();
            assert!(!images.has(old));
            let (layers, names) = images.layer_dirs(&images.get(new).unwrap());
            assert!(names.iter().all(|name| layers.join(name).join("hello").exists()), "{names:?}");
            assert_eq!(fs::read_dir(layers).unwrap().count(), 2 * names.len());
        });
    }

    #[test]
    fn an_image_has_its_name_after_a_loss_of_power() {
        const IMAGE: ImageId = ImageId([1; 32]);
        lose_power(
            |disk| Images::open(disk.to_owned()).unwrap().call(IMAGE, "hello:1").unwrap(),
            |disk| {
                let names = Images::open(disk.to_owned()).unwrap().names();
                assert_eq!(names.get("hello:1"), Some(&IMAGE));
            },
        );
    }

    #[test]
    fn a_layer_that_is_not_the_named_one_is_refused_and_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let images = Images::open(dir.path().join("images")).unwrap();
        let config = json!({ "rootfs": { "diff_ids": [format!("sha256:{}", ImageId([1; 32]))] } }).to_string();
        let (path, manifest) = (dir.path().join("a.tar"), br#"[{"Config":"c","Layers":["l"]}]"#);
        tar(&path, &[("c", config.as_bytes()), ("l", b""), ("manifest.json", manifest)]);
        let refused = images.take(&Archive::open(&path).unwrap());
        assert!(matches!(refused, Err(ErrorKind::Archive { .. })), "{refused:?}");
        let (image, travels) = (ImageId(Sha256::digest(&config).into()), dir.path().join("travels"));
        fs::create_dir(&travels).unwrap();
        fs::write(travels.join(image.to_string()), &config).unwrap();
        let refused = images.load(image, &travels);
        assert!(matches!(refused, Err(ErrorKind::WrongImage { .. })), "it lacks a layer: {refused:?}");
        assert_eq!(fs::read_dir(dir.path().join("images/layers")).unwrap().count(), 0);
    }
}
