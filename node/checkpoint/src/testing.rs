//! For tests and fuzzers: every decoder of another site's memory and images, behind one function of bytes.
//!
//! A malicious source hashes and compresses its input correctly. The harness does the same, or a fuzzer would never get
//! past those checks.

use crate::pages::frame::{HEAD, Packer};
use crate::pages::{Store, page_bytes, page_size};
use crate::{criu, pages, precopy};

/// One format.
pub(crate) struct Format {
    /// Whether it takes these bytes.
    pub read: fn(&[u8]) -> bool,
    /// Bytes that it takes.
    pub sample: fn() -> Vec<u8>,
}

/// The task of which the samples speak.
pub(crate) const PID: i32 = 1;

fn formats() -> impl Iterator<Item = Format> {
    pages::testing::FORMATS.into_iter().chain(precopy::testing::FORMATS).chain(criu::testing::FORMATS)
}

/// Whether bytes are taken, in the format that the first of them chooses.
///
/// # Panics
/// When they break a promise of what reads them.
#[must_use]
pub fn read(bytes: &[u8]) -> bool {
    let Some((&number, bytes)) = bytes.split_first() else { return false };
    formats().nth(number.into()).is_some_and(|format| (format.read)(bytes))
}

/// For each format, bytes that [`read`] takes.
#[must_use]
pub fn samples() -> Vec<Vec<u8>> {
    (0..).zip(formats()).map(|(number, format)| [vec![number], (format.sample)()].concat()).collect()
}

/// A frame around any body.
pub(crate) fn framed(body: &[u8], proof: &blake3::Hash) -> Vec<u8> {
    let mut frame = [&[0; HEAD], body].concat();
    Packer::new().and_then(|mut packer| packer.pack(&mut frame, proof, false)).expect("memory for a frame");
    frame
}

/// A page, one of zeros, and the first again.
pub(crate) fn three_pages() -> Vec<u8> {
    [vec![7; page_bytes()], vec![0; page_bytes()], vec![7; page_bytes()]].concat()
}

/// A store has what it says it has.
pub(crate) fn check(store: &dyn Store) {
    for address in store.ranges(PID).into_iter().flat_map(|range| [range.start, range.end - page_size()]) {
        store.read(PID, address, &mut vec![0; page_bytes()]).expect("a page of its ranges");
    }
}
