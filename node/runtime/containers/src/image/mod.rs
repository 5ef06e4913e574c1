//! The format in which images are transferred between engines: a directory of files, each named by its SHA-256 digest.
//!
//! ```text
//! IMAGE   the image's configuration, byte for byte: the ledger records its digest
//! LAYER   one for each layer that the configuration lists: an uncompressed tar archive
//! ```
//!
//! The digest in the ledger thus covers every byte, and a layer has the same name at all sites. [`pack`] and [`unpack`] convert to
//! and from Docker's archives.
//!
//! Invariant: an engine receives only the image from such a directory: no other file, and no tag.

pub mod archive;
pub mod book;
pub mod manifest;
pub mod repack;

use std::collections::{BTreeSet, HashSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;

use flate2::read::MultiGzDecoder;
pub use godwit_options::engine::full_name;
use godwit_protocol::container::MAX_LAYERS;
use godwit_protocol::{ImageId, LayerId};
use serde::Deserialize;
use sha2::{Digest, Sha256};

use super::{ErrorKind, Layered};

/// Configurations are a few kilobytes.
const CONFIG_MAX: u64 = 4 << 20;

/// An archive has some entries for each layer.
const ENTRIES_MAX: usize = 4096;

#[derive(Deserialize)]
struct Configuration {
    rootfs: Root,
}

#[derive(Deserialize)]
struct Root {
    diff_ids: Vec<String>,
}

fn wrong(expected: ImageId, why: impl Into<String>) -> ErrorKind {
    ErrorKind::WrongImage { expected, why: why.into() }
}

/// The layers of an image, the lowest first, by its configuration in the directory.
///
/// # Errors
/// [`ErrorKind::WrongImage`] if that is not there, or another's.
pub fn layers(image: ImageId, dir: &Path) -> Result<Vec<LayerId>, ErrorKind> {
    let path = dir.join(image.to_string());
    let file = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(wrong(image, "no configuration")),
        file => file.map_err(ErrorKind::io("open", &path))?,
    };
    let mut configuration = Vec::new();
    digest(file.take(CONFIG_MAX), &mut configuration).map_err(ErrorKind::io("read", &path)).and_then(|digest| {
        if digest == image.0 { Ok(()) } else { Err(wrong(image, "the configuration has a different digest")) }
    })?;
    let configuration: Configuration =
        serde_json::from_slice(&configuration).map_err(|error| wrong(image, format!("its configuration: {error}")))?;
    let layers = configuration.rootfs.diff_ids;
    if layers.len() > MAX_LAYERS {
        return Err(wrong(image, format!("{} layers, more than {MAX_LAYERS}", layers.len())));
    }
    let parsed = layers
        .iter()
        .map(|layer| layer_id(layer).ok_or_else(|| wrong(image, format!("an invalid layer digest `{layer}`"))));
    parsed.collect()
}

/// As engines and configurations write it.
#[must_use]
pub fn layer_id(text: &str) -> Option<LayerId> {
    text.strip_prefix("sha256:")?.parse().ok()
}

/// The image that a reference names by its whole id.
pub fn parse_id(reference: &str) -> Option<ImageId> {
    reference.strip_prefix("sha256:").unwrap_or(reference).parse().ok()
}

/// A reference without its tag or digest.
pub(crate) fn repository(reference: &str) -> &str {
    let name = reference.split_once('@').map_or(reference, |(name, _)| name);
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(name, _)| name)
}

/// What was packed, if it was: layers are compressed in archives that come from registries, or from containerd's store.
///
/// # Errors
/// Those of reading.
pub fn plain<'a>(packed: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut packed = BufReader::with_capacity(1 << 20, packed);
    let magic: Vec<u8> = packed.fill_buf()?.iter().copied().take(4).collect();
    Ok(match magic.as_slice() {
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(packed)),
        [0x28, 0xb5, 0x2f, 0xfd] => Box::new(zstd::Decoder::with_buffer(packed)?),
        _ => Box::new(packed),
    })
}

/// Those of an image's layers that must be had: all above the lowest ones that another image here shares.
#[must_use]
pub fn lacking(layers: &[LayerId], here: &[Layered]) -> BTreeSet<LayerId> {
    let shared = |image: &Layered| layers.iter().zip(&image.layers).take_while(|(one, other)| one == other).count();
    layers[here.iter().map(shared).max().unwrap_or(0)..].iter().copied().collect()
}

/// Whether these layers are in the directory, and what they are called.
///
/// # Errors
/// [`ErrorKind::WrongImage`] names the first that is not.
pub fn check(image: ImageId, layers: &BTreeSet<LayerId>, dir: &Path) -> Result<(), ErrorKind> {
    for layer in layers {
        let path = dir.join(layer.to_string());
        let file = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(wrong(image, format!("it lacks layer {}", layer.short())));
            }
            file => file.map_err(ErrorKind::io("open", &path))?,
        };
        if digest(file, io::sink()).map_err(ErrorKind::io("read", &path))? != layer.0 {
            return Err(wrong(image, format!("the content of layer {} has a different digest", layer.short())));
        }
    }
    Ok(())
}

/// Writes an archive for engines that load Docker's: the image without a name, and those of its layers that are in the
/// directory. Engines look for a layer among their own before they look into the archive.
///
/// # Errors
/// As [`layers`], or when the directory cannot be read or `out` not be written.
pub fn pack(image: ImageId, dir: &Path, out: impl Write) -> Result<(), ErrorKind> {
    let layers: Vec<String> = layers(image, dir)?.iter().map(ToString::to_string).collect();
    let name = image.to_string();
    let manifest = serde_json::json!([{ "Config": name, "RepoTags": null, "Layers": layers }]).to_string();
    let mut archive = tar::Builder::new(out);
    let mut append = |name: &str, size: u64, content: &mut dyn Read| {
        let mut header = tar::Header::new_gnu();
        header.set_size(size);
        header.set_mode(0o644);
        archive.append_data(&mut header, name, content)
    };
    append("manifest.json", manifest.len() as u64, &mut manifest.as_bytes()).map_err(ErrorKind::io("pack", dir))?;
    let mut packed = HashSet::new();
    for name in std::iter::once(&name).chain(&layers).filter(|name| packed.insert(name.as_str())) {
        let path = dir.join(name);
        let packed = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            file => file.and_then(|mut file| append(name, file.metadata()?.len(), &mut file)),
        };
        packed.map_err(ErrorKind::io("pack", &path))?;
    }
    archive.into_inner().and_then(|mut out| out.flush()).map_err(ErrorKind::io("pack", dir))
}

/// Fills the directory from an archive that Docker saved, of whatever age: what it holds is known by its digest, not by its name.
///
/// # Errors
/// [`ErrorKind::WrongImage`] if it does not hold the image with all its layers.
pub fn unpack(archive: impl Read, image: ImageId, dir: &Path) -> Result<(), ErrorKind> {
    let unreadable = |error: io::Error| wrong(image, format!("invalid archive: {error}"));
    let mut archive = tar::Archive::new(archive);
    let mut found = BTreeSet::new();
    for (count, entry) in archive.entries().map_err(unreadable)?.enumerate() {
        let entry = entry.map_err(unreadable)?;
        if count >= ENTRIES_MAX {
            return Err(wrong(image, "too many entries"));
        }
        if entry.header().entry_type().is_file() {
            found.insert(add_file(entry, dir)?);
        }
    }
    // Whoever writes is to come to the end.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(unreadable)?;
    let layers = layers(image, dir)?;
    let wanted: BTreeSet<String> = layers.iter().map(ToString::to_string).chain([image.to_string()]).collect();
    if let Some(lacks) = wanted.difference(&found).next() {
        return Err(wrong(image, format!("the engine's archive lacks {lacks}")));
    }
    // Its own manifest, and what older engines read.
    for other in found.difference(&wanted) {
        let path = dir.join(other);
        fs::remove_file(&path).map_err(ErrorKind::io("remove", &path))?;
    }
    Ok(())
}

/// Decompresses a file into an image directory. Returns its name there, which is its digest.
pub(crate) fn add_file(packed: impl Read, dir: &Path) -> Result<String, ErrorKind> {
    let beside = dir.join("new");
    let digest = File::create(&beside).and_then(|file| digest(plain(packed)?, file));
    let name = ImageId(digest.map_err(ErrorKind::io("unpack", &beside))?).to_string();
    fs::rename(&beside, dir.join(&name)).map_err(ErrorKind::io("rename", &beside))?;
    Ok(name)
}

/// Copies all there is; its SHA-256 digest.
fn digest(mut from: impl Read, mut to: impl Write) -> io::Result<[u8; 32]> {
    let (mut hasher, mut buffer) = (Sha256::new(), vec![0; 1 << 20]);
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(hasher.finalize().into()),
            Ok(length) => {
                hasher.update(&buffer[..length]);
                to.write_all(&buffer[..length])?;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sha256(bytes: &[u8]) -> [u8; 32] {
        digest(bytes, io::sink()).unwrap()
    }

    /// An image of these layers in a directory.
    fn directory(layers: &[&[u8]]) -> (tempfile::TempDir, ImageId) {
        let dir = tempfile::tempdir().unwrap();
        let ids: Vec<String> = layers.iter().map(|layer| format!("sha256:{}", LayerId(sha256(layer)))).collect();
        let configuration = serde_json::json!({ "os": "linux", "rootfs": { "type": "layers", "diff_ids": ids } });
        let configuration = configuration.to_string().into_bytes();
        for file in layers.iter().copied().chain([&configuration[..]]) {
            fs::write(dir.path().join(ImageId(sha256(file)).to_string()), file).unwrap();
        }
        (dir, ImageId(sha256(&configuration)))
    }

    fn files(dir: &Path) -> BTreeSet<String> {
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    fn why(refused: Result<impl Sized, ErrorKind>) -> String {
        match refused.map(drop) {
            Err(ErrorKind::WrongImage { why, .. }) => why,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_image_survives_an_archive_and_nothing_else_comes_with_it() {
        let (from, image) = directory(&[b"base", b"", b"top", b""]);
        fs::write(from.path().join("stray"), "another image").unwrap();
        let mut archive = Vec::new();
        pack(image, from.path(), &mut archive).unwrap();
        let into = tempfile::tempdir().unwrap();
        unpack(&archive[..], image, into.path()).unwrap();
        fs::remove_file(from.path().join("stray")).unwrap();
        assert_eq!(files(into.path()), files(from.path()));
        let all = layers(image, into.path()).unwrap();
        assert_eq!(all, [&b"base"[..], b"", b"top", b""].map(|layer| LayerId(sha256(layer))));
        check(image, &all.into_iter().collect(), into.path()).unwrap();
    }

    #[test]
    fn a_layer_that_was_packed_is_what_was_packed() {
        let (dir, image) = directory(&[b"base", b"top"]);
        let name = |layer: &[u8]| LayerId(sha256(layer)).to_string();
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(b"base").unwrap();
        let packed = [(&b"base"[..], gzip.finish().unwrap()), (b"top", zstd::encode_all(&b"top"[..], 1).unwrap())];
        packed.iter().for_each(|(layer, packed)| fs::write(dir.path().join(name(layer)), packed).unwrap());
        let mut archive = Vec::new();
        pack(image, dir.path(), &mut archive).unwrap();
        let into = tempfile::tempdir().unwrap();
        unpack(&archive[..], image, into.path()).unwrap();
        for layer in [&b"base"[..], b"top"] {
            assert_eq!(fs::read(into.path().join(name(layer))).unwrap(), layer);
        }
    }

    #[test]
    fn layers_that_the_engine_has_may_lack_in_its_archive_and_not_in_what_is_saved() {
        let (dir, image) = directory(&[b"base", b"top"]);
        let base = LayerId(sha256(b"base"));
        fs::remove_file(dir.path().join(base.to_string())).unwrap();
        let mut archive = Vec::new();
        pack(image, dir.path(), &mut archive).unwrap();
        let into = tempfile::tempdir().unwrap();
        assert!(why(unpack(&archive[..], image, into.path())).contains(&base.to_string()));
        assert!(why(check(image, &[base].into(), dir.path())).contains("lacks"));
    }

    #[test]
    fn another_image_or_layer_is_refused_by_name() {
        let (dir, image) = directory(&[b"base"]);
        let base = LayerId(sha256(b"base"));
        fs::write(dir.path().join(base.to_string()), "BASE").unwrap();
        assert!(why(check(image, &[base].into(), dir.path())).contains("different digest"));
        let other = ImageId([7; 32]);
        assert_eq!(why(layers(other, dir.path())), "no configuration");
        fs::rename(dir.path().join(image.to_string()), dir.path().join(other.to_string())).unwrap();
        assert_eq!(why(layers(other, dir.path())), "the configuration has a different digest");
        for nonsense in ["{}", "x", r#"{"rootfs":{"diff_ids":["../../etc/passwd"]}}"#] {
            let image = ImageId(sha256(nonsense.as_bytes()));
            fs::write(dir.path().join(image.to_string()), nonsense).unwrap();
            why(layers(image, dir.path()));
        }
        let (deep, image) = directory(&[&b"x"[..]; MAX_LAYERS + 1]);
        assert!(why(layers(image, deep.path())).contains("129 layers"));
    }

    proptest! {
        /// What an engine looks up: a layer is there if an image has it above the same layers.
        #[test]
        fn what_lacks_is_what_stands_above_every_shared_beginning(
            wanted in proptest::collection::vec(0_u8..3, 0..6),
            here in proptest::collection::vec(proptest::collection::vec(0_u8..3, 0..6), 0..4),
        ) {
            let ids = |layers: &[u8]| layers.iter().map(|layer| LayerId([*layer; 32])).collect::<Vec<_>>();
            let image = |layers: &Vec<u8>| Layered { image: ImageId([0; 32]), layers: ids(layers) };
            let lacks = lacking(&ids(&wanted), &here.iter().map(image).collect::<Vec<_>>());
            for (index, layer) in wanted.iter().enumerate() {
                let is_here = here.iter().any(|other| other.starts_with(&wanted[..=index]));
                prop_assert!(is_here || lacks.contains(&LayerId([*layer; 32])));
            }
            let needed = (0..wanted.len()).filter(|&index| !here.iter().any(|other| other.starts_with(&wanted[..=index])));
            prop_assert_eq!(lacks, needed.map(|index| LayerId([wanted[index]; 32])).collect());
        }

        #[test]
        fn no_bytes_make_the_reader_of_archives_panic(bytes in proptest::collection::vec(any::<u8>(), 0..2048)) {
            let dir = tempfile::tempdir().unwrap();
            prop_assert!(unpack(&bytes[..], ImageId([0; 32]), dir.path()).is_err());
        }
    }
}
