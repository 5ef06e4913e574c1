//! Reads text as editors save it: in UTF-8, or in the encoding that its byte order mark names. The mark is dropped.

use std::path::Path;
use std::{fs, io};

/// Returns none if the bytes are malformed.
#[must_use]
pub fn decode(bytes: &[u8]) -> Option<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    (!is_malformed).then(|| text.into_owned())
}

/// Reads a whole file. A malformed one fails with [`io::ErrorKind::InvalidData`].
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    let malformed = || io::Error::new(io::ErrorKind::InvalidData, "it is not text: save it as UTF-8");
    decode(&fs::read(path)?).ok_or_else(malformed)
}
