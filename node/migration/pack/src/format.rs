//! The encoding of blobs and of the stream. Integers are little-endian.
//!
//! | | bytes |
//! | --- | --- |
//! | stream | [`GREETING`], then records of the kinds [`BATCH`] and [`COMMIT`] |
//! | record | kind (u8), length (u32), body |
//! | batch | records of the kinds [`DATA`] and [`NODE`], compressed with zstd |
//! | commit | the root's id, then the statement |
//! | node | 1 if it is a part of its parent's list, else 0; number of children (u32); their ids; the label |

use std::io::{self, Read};

/// The BLAKE3 hash of a blob.
pub type Id = [u8; 32];

pub const GREETING: [u8; 8] = *b"gwpack\0\x01";

pub const DATA: u8 = 0;
pub const NODE: u8 = 1;
pub const BATCH: u8 = 2;
pub const COMMIT: u8 = 3;

/// The store's answers: it has what it had and was sent; it has the ids that follow their number (u32); it has committed.
pub const UNCHANGED: u8 = 4;
pub const HAVE: u8 = 5;
pub const STORED: u8 = 6;

/// Only in a store's pack: the length of data (u32), and its zstd frame.
pub const COMPRESSED: u8 = 7;

/// The fastest level of zstd.
pub const LEVEL: i32 = 1;

/// The largest body. A file's entry with all its holes has up to 64 MiB.
pub const BODY_MAX: usize = 80 << 20;

/// The blobs of one store: 128 GiB in pages.
pub const BLOBS_MAX: usize = 1 << 25;

/// Keeps a node's id apart from that of data with the same bytes.
const NODE_KEY: &[u8; 32] = b"godwit/pack/node/1\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

/// A blob that refers to others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// Its own content.
    pub label: Vec<u8>,
    /// The ids of its children, in order.
    pub children: Vec<Id>,
}

/// The error for bytes that no sender writes.
#[must_use]
pub fn corrupt(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the checkpoint is corrupt: {what}"))
}

pub fn id_of(kind: u8, body: &[u8]) -> Id {
    *if kind == NODE { blake3::keyed_hash(NODE_KEY, body) } else { blake3::hash(body) }.as_bytes()
}

pub fn length(bytes: usize) -> io::Result<[u8; 4]> {
    let length = u32::try_from(bytes).ok().filter(|_| bytes <= BODY_MAX);
    length.map(u32::to_le_bytes).ok_or_else(|| io::Error::other("a part of the checkpoint is too large"))
}

pub fn push_record(out: &mut Vec<u8>, kind: u8, body: &[u8]) -> io::Result<()> {
    out.push(kind);
    out.extend(length(body.len())?);
    out.extend_from_slice(body);
    Ok(())
}

/// Reads a record into `body`, and returns its kind; none at the end.
pub fn read_record(from: &mut impl Read, body: &mut Vec<u8>) -> io::Result<Option<u8>> {
    let [kind] = match array(from) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    };
    let length = u32::from_le_bytes(array(from)?);
    if length as usize > BODY_MAX {
        return Err(corrupt("an oversized record"));
    }
    body.clear();
    if from.take(length.into()).read_to_end(body)? < length as usize {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(Some(kind))
}

pub fn array<const N: usize>(from: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map(|()| bytes)
}

pub fn encode_node(is_list: bool, children: &[Id], label: &[u8]) -> io::Result<Vec<u8>> {
    Ok([&[u8::from(is_list)][..], &length(children.len())?, children.as_flattened(), label].concat())
}

/// Whether a node is a part of a list, its children, and its label.
pub fn decode_node(body: &[u8]) -> io::Result<(bool, &[Id], &[u8])> {
    let split = || {
        let (&is_list, rest) = body.split_first()?;
        let (count, rest) = rest.split_first_chunk()?;
        let (children, label) = rest.split_at_checked((u32::from_le_bytes(*count) as usize).checked_mul(32)?)?;
        Some((is_list == 1, children.as_chunks().0, label))
    };
    split().ok_or_else(|| corrupt("a truncated node"))
}
