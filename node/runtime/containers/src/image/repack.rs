//! Rewrites an untrusted archive into one that holds one verified image and nothing else.
//!
//! An engine applies every tag of an archive, and takes a layer that it already has without looking at the archive's. An
//! upload could otherwise replace another user's image, or obtain its layers by naming their digests.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::path::Path;

use godwit_protocol::LayerId;
use godwit_protocol::container::MAX_LAYERS;

use super::archive::Archive;
use super::{Configuration, digest, layer_id, plain};
use crate::ErrorKind;

/// Writes the image without tags to `target`. Returns the size of its uncompressed layers.
///
/// # Errors
/// [`ErrorKind::Archive`] if a layer is missing or altered, or if the layers have more than `most` bytes uncompressed.
pub fn repack(archive: &Archive, target: &Path, most: u64) -> Result<u64, ErrorKind> {
    let layers = listed_layers(archive)?;
    let config = format!("{}.json", archive.id());
    let names: Vec<String> = layers.iter().map(ToString::to_string).collect();
    let manifest = serde_json::json!([{ "Config": config, "RepoTags": null, "Layers": names }]).to_string();
    let failed = || ErrorKind::io("write", target);
    let mut out = tar::Builder::new(BufWriter::new(File::create(target).map_err(failed())?));
    append(&mut out, "manifest.json", manifest.len() as u64, manifest.as_bytes()).map_err(failed())?;
    append(&mut out, &config, archive.config.len() as u64, archive.config.as_slice()).map_err(failed())?;
    let (mut packed, mut size) = (BTreeSet::new(), 0);
    for (layer, file) in layers.iter().zip(&archive.layers).filter(|(layer, _)| packed.insert(**layer)) {
        size += verify(archive, file, layer, most - size)?;
        let content = archive.file(file)?;
        append(&mut out, &layer.to_string(), content.limit(), content).map_err(failed())?;
    }
    out.into_inner().and_then(|mut out| out.flush()).map_err(failed())?;
    Ok(size)
}

fn listed_layers(archive: &Archive) -> Result<Vec<LayerId>, ErrorKind> {
    let configuration: Configuration = serde_json::from_slice(&archive.config)
        .map_err(|error| archive.strange(&format!("its configuration: {error}")))?;
    let layers: Option<Vec<LayerId>> = configuration.rootfs.diff_ids.iter().map(|text| layer_id(text)).collect();
    layers
        .filter(|layers| layers.len() == archive.layers.len() && layers.len() <= MAX_LAYERS)
        .ok_or_else(|| archive.strange("its configuration lists different layers, or too many"))
}

/// Checks a layer against its digest. Returns its uncompressed size, which is at most `most`.
fn verify(archive: &Archive, file: &str, layer: &LayerId, most: u64) -> Result<u64, ErrorKind> {
    let unreadable = |error: io::Error| archive.strange(&format!("{file}: {error}"));
    let bound = most.saturating_add(1);
    let mut content = plain(archive.file(file)?).map_err(unreadable)?.take(bound);
    let found = digest(&mut content, io::sink()).map_err(unreadable)?;
    if content.limit() == 0 {
        return Err(archive.strange("its layers are too large once they are uncompressed"));
    }
    if found != layer.0 {
        return Err(archive.strange(&format!("{file}: its digest differs from the one in the configuration")));
    }
    Ok(bound - content.limit())
}

fn append(out: &mut tar::Builder<impl Write>, name: &str, size: u64, content: impl Read) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_size(size);
    header.set_mode(0o644);
    out.append_data(&mut header, name, content)
}

#[cfg(test)]
pub mod tests {
    use sha2::{Digest, Sha256};

    use super::*;
    use crate::image::archive::tests::tar;

    /// Writes an archive of `redis:7`, whose configuration lists the layer `listed` twice and whose file holds `stored`.
    pub fn saved(path: &Path, listed: &[u8], stored: &[u8]) {
        let layer = format!("sha256:{}", LayerId(Sha256::digest(listed).into()));
        let config = serde_json::json!({ "rootfs": { "diff_ids": [layer, layer] } }).to_string();
        let manifest = br#"[{"Config":"c","RepoTags":["redis:7","other:1"],"Layers":["l","l"]}]"#;
        tar(path, &[("c", config.as_bytes()), ("l", stored), ("repositories", b"{}"), ("manifest.json", manifest)]);
    }

    #[test]
    fn the_image_stays_the_same_and_loses_its_tags_and_other_files() {
        let dir = tempfile::tempdir().unwrap();
        let (source, target) = (dir.path().join("source"), dir.path().join("target"));
        saved(&source, b"layer", b"layer");
        let original = Archive::open(&source).unwrap();
        assert_eq!(repack(&original, &target, 5).unwrap(), 5);
        let clean = Archive::open(&target).unwrap();
        assert_eq!((clean.id(), clean.names.len(), clean.layers.len()), (original.id(), 0, 2));
        assert_eq!(io::read_to_string(clean.file(&clean.layers[1]).unwrap()).unwrap(), "layer");
        assert!(clean.file("repositories").is_err());
    }

    #[test]
    fn a_layer_that_is_only_named_or_that_inflates_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let (source, target) = (dir.path().join("source"), dir.path().join("target"));
        let zeros = vec![0; 1 << 20];
        let packed = zstd::encode_all(zeros.as_slice(), 1).unwrap();
        for (listed, stored, why) in [(&b"secret"[..], &b""[..], "digest differs"), (&zeros, &packed, "too large")] {
            saved(&source, listed, stored);
            let refused = repack(&Archive::open(&source).unwrap(), &target, 1 << 16).unwrap_err();
            assert!(refused.to_string().contains(why), "{refused}");
        }
    }
}
