//! Joins CRIU's images of TCP connections into one file for their transfer.
//!
//! CRIU writes a `tcp-stream-ID.img` of some hundred bytes for each connection. A transfer has a round trip, a hash and a sync for each
//! file, and a manifest lists only 4,096. `godwit-tcp-streams` has for each image its hexadecimal ID as a number, its length (u32 each,
//! little-endian), and its bytes. Godwit's CRIU writes that file itself on request, and [`pack`] then finds nothing to do.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::Path;

use crate::pages::frame::array;

const FILE: &str = "godwit-tcp-streams";

/// The most images in a bundle: the kernel's default bound on a process's descriptors.
const IMAGES_MAX: usize = 1 << 20;

/// Replaces the images of TCP connections in `images` with one file, if there are any.
///
/// # Errors
/// If a file cannot be read or written.
pub fn pack(images: &Path) -> io::Result<()> {
    let mut streams = Vec::new();
    for image in fs::read_dir(images)? {
        let path = image?.path();
        streams.extend(id_of(&path).map(|id| (id, path)));
    }
    if streams.is_empty() {
        return Ok(());
    }
    let mut bundle = BufWriter::new(File::create(images.join(FILE))?);
    for (id, path) in streams {
        let image = fs::read(&path)?;
        let length = u32::try_from(image.len()).map_err(io::Error::other)?;
        bundle.write_all([id, length].map(u32::to_le_bytes).as_flattened())?;
        bundle.write_all(&image)?;
        fs::remove_file(path)?;
    }
    bundle.flush()
}

/// Recreates the images of TCP connections in `images`. Does nothing without a bundle.
///
/// # Errors
/// If a file cannot be read or written, or the bundle is cut short or has too many images.
pub fn unpack(images: &Path) -> io::Result<()> {
    let path = images.join(FILE);
    let mut bundle = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => BufReader::new(file?),
    };
    for _ in 0..=IMAGES_MAX {
        if bundle.fill_buf()?.is_empty() {
            // The bundle is removed last, so that an interrupted unpack can be repeated.
            return fs::remove_file(path);
        }
        let (id, length) = (u32::from_le_bytes(array(&mut bundle)?), u32::from_le_bytes(array(&mut bundle)?));
        let mut image = Vec::new();
        if bundle.by_ref().take(length.into()).read_to_end(&mut image)? as u64 != u64::from(length) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        fs::write(images.join(format!("tcp-stream-{id:x}.img")), image)?;
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, format!("{FILE} has more than {IMAGES_MAX} connections")))
}

fn id_of(path: &Path) -> Option<u32> {
    u32::from_str_radix(path.file_name()?.to_str()?.strip_prefix("tcp-stream-")?.strip_suffix(".img")?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_connections_than_a_manifest_has_files_travel_as_one() {
        let directory = tempfile::tempdir().unwrap();
        let images = directory.path();
        let image = |id: u32| (images.join(format!("tcp-stream-{id:x}.img")), id.to_string().repeat(id as usize % 3));
        (0..5000).map(image).for_each(|(path, content)| fs::write(path, content).unwrap());
        fs::write(images.join("files.img"), "other").unwrap();

        pack(images).unwrap();
        assert_eq!(fs::read_dir(images).unwrap().count(), 2);
        let whole = fs::read(images.join(FILE)).unwrap();
        fs::write(images.join(FILE), &whole[..whole.len() - 1]).unwrap();
        assert_eq!(unpack(images).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);

        fs::write(images.join(FILE), whole).unwrap();
        unpack(images).unwrap();
        assert_eq!(fs::read_dir(images).unwrap().count(), 5001);
        assert!((0..5000).map(image).all(|(path, content)| fs::read_to_string(path).unwrap() == content));
    }
}
