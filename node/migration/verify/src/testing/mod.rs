//! For tests and fuzzers: an honest checkpoint, the forgeries that each rule refuses, and the verifier as a function of bytes.

mod forgeries;
mod sample;

use std::path::Path;
use std::{fs, io};

pub use forgeries::{FORGERIES, Forgery};
pub(crate) use sample::{checkpoint, fresh};

use crate::checkpoint::{Checkpoint, Decoder};
use crate::{Refusal, rules};

/// The names and contents of images.
pub(crate) type Files = Vec<(String, Vec<u8>)>;

impl Forgery {
    /// Changes the honest checkpoint in a directory. Its container must have a TCP socket, a bound UNIX socket, an inotify watch,
    /// a deleted file and a System V segment, and Docker's default capabilities.
    ///
    /// # Errors
    /// If the images cannot be read or written.
    pub fn apply_in(&self, images: &Path) -> io::Result<()> {
        self.apply(Checkpoint::read(images).map_err(io::Error::other)?).iter().try_for_each(|(name, bytes)| {
            // The old file may have further links.
            let _ = fs::remove_file(images.join(name));
            fs::write(images.join(name), bytes)
        })
    }
}

pub(crate) fn decode(files: &Files) -> Result<Checkpoint, Refusal> {
    let mut decoder = Decoder::new();
    files.iter().try_for_each(|(name, bytes)| decoder.add(name, bytes.as_slice()))?;
    Ok(decoder.checkpoint)
}

/// Verifies images that are each a name, a NUL, their length in two bytes, and their content. Returns whether they pass.
///
/// # Panics
/// If what the verifier has written does not pass unchanged.
#[must_use]
pub fn read(mut bytes: &[u8]) -> bool {
    let mut next = || {
        let name = bytes.split_off(..bytes.iter().position(|byte| *byte == 0)?)?;
        let [_, low, high] = *bytes.split_off(..3)? else { return None };
        Some((
            String::from_utf8_lossy(name).into_owned(),
            bytes.split_off(..usize::from(u16::from_le_bytes([low, high])))?.to_vec(),
        ))
    };
    let verify = |files: &Files| {
        let mut checkpoint = decode(files)?;
        rules::apply(&mut checkpoint, &fresh(None)).map(|()| checkpoint.encode().expect("memory for the images"))
    };
    let Ok(written) = verify(&std::iter::from_fn(&mut next).collect()) else { return false };
    assert!(verify(&written) == Ok(written), "the verifier's own images do not pass unchanged");
    true
}

/// An input that [`read`] accepts.
///
/// # Panics
/// Never.
#[must_use]
pub fn sample() -> Vec<u8> {
    let file = |(name, bytes): (String, Vec<u8>)| {
        [name.as_bytes(), &[0], &u16::try_from(bytes.len()).expect("a small image").to_le_bytes(), &bytes].concat()
    };
    checkpoint().encode().expect("memory for the images").into_iter().flat_map(file).collect()
}
