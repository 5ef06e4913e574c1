//! For tests and fuzzers: every decoder of another site's memory and images, behind one function of bytes.
//!
//! A malicious source hashes and compresses its input correctly. The harness does the same, or a fuzzer would never get
//! past those checks.

use crate::pages::frame::{HEAD, Packer};
use crate::pages::{Store, page_bytes, page_size};
use crate::{criu, pages, precopy};

/// The decoder and a sample of one wire or image format.
pub(crate) struct Format {
    /// Decodes bytes, and returns whether they were accepted.
    pub read: fn(&[u8]) -> bool,
    /// Builds an input that `read` accepts.
    pub sample: fn() -> Vec<u8>,
}

/// The pid of the task in the samples.
pub(crate) const PID: i32 = 1;

fn formats() -> impl Iterator<Item = Format> {
    pages::testing::FORMATS.into_iter().chain(precopy::testing::FORMATS).chain(criu::testing::FORMATS)
}

/// Decodes `bytes` in the format that their first byte selects. Returns whether they were accepted.
///
/// # Panics
/// When the decoder violates one of its invariants on this input.
#[must_use]
pub fn read(bytes: &[u8]) -> bool {
    let Some((&number, bytes)) = bytes.split_first() else { return false };
    formats().nth(number.into()).is_some_and(|format| (format.read)(bytes))
}

/// For each format, an input that [`read`] accepts.
#[must_use]
pub fn samples() -> Vec<Vec<u8>> {
    (0..).zip(formats()).map(|(number, format)| [vec![number], (format.sample)()].concat()).collect()
}

/// Wraps an arbitrary body in an uncompressed frame.
pub(crate) fn framed(body: &[u8], proof: &blake3::Hash) -> Vec<u8> {
    let mut frame = [&[0; HEAD], body].concat();
    Packer::new().and_then(|mut packer| packer.pack(&mut frame, proof, false)).expect("memory for a frame");
    frame
}

/// Sample memory: a page of data, a page of zeros, and a duplicate of the first.
pub(crate) fn three_pages() -> Vec<u8> {
    [vec![7; page_bytes()], vec![0; page_bytes()], vec![7; page_bytes()]].concat()
}

/// Asserts that the first and last page of each range that the store lists can be read.
pub(crate) fn check(store: &dyn Store) {
    for address in store.ranges(PID).into_iter().flat_map(|range| [range.start, range.end - page_size()]) {
        store.read(PID, address, &mut vec![0; page_bytes()]).expect("a page of its ranges");
    }
}
