//! The layer protocol between source and target, over any ordered byte stream.
//!
//! Both sides first send a greeting of 9 bytes: `"gwlayer\0"` and the version, 1. Frames follow: a tag of one byte, the
//! body's length (u32), the body. Integers outside bincode are little-endian.
//!
//! | tag | from | body |
//! | --- | --- | --- |
//! | 1 | source | [`FromSource`], bincode |
//! | 2 | target | [`FromTarget`], bincode |
//! | 3 | source | a chunk: index of the entry (u32) and of the chunk (u32) as asked, then its data without holes |
//! | 4 | source | the chunk cannot be read, because the file was removed: the two indices |
//! | 5 | source | some pages of a chunk: the two indices, a bit for each page of 4 KiB (u64), then their data without holes |
//!
//! The target begins with [`FromTarget::Have`]. Each round is [`FromSource::Round`], any number of
//! [`FromSource::Changes`], and [`FromSource::End`]. Then the target requests chunks and the source replies in order,
//! until the target sends [`FromTarget::Staged`]. At most two [`FromTarget::Want`] are outstanding; they fit the
//! smallest socket buffers, so neither side blocks on the other's reading.
//!
//! The [last changes](crate::changes()) are a greeting, a round with its changes and end, the chunks that the target
//! lacks (which the source knows from its earlier requests), and the end again.
//!
//! A target that takes [edits](Edit), pages and [`FromSource::EndOn`] says so by an empty [`FromTarget::Want`] after its `Have`. A
//! site of 0.4.0 sends none, and ignores one. Pages complete the chunk that lies in their place. If the result has another hash, the
//! target asks once more, and gets the whole chunk.
//!
//! Invariant: the peer's input is bounded before it is parsed.

use std::io::{self, Read, Write};

use godwit_protocol::Hash;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::LayerError;
use crate::bounded::at_most;
use crate::edit::Edit;
use crate::pages::Pages;
use crate::path::LayerPath;
use crate::tree::{CELL, ChunkIndex, Entry};

pub const GREETING: [u8; 9] = *b"gwlayer\0\x01";

const TAG_SOURCE: u8 = 1;
const TAG_TARGET: u8 = 2;
const TAG_CHUNK: u8 = 3;
const TAG_UNREADABLE: u8 = 4;
const TAG_PAGES: u8 = 5;

/// A file of 256 GiB has a million chunks: 32 MiB of hashes in one entry, and as much for its holes.
const MESSAGE_MAX: usize = 64 << 20;
/// What a target says: a batch of places.
const ASKED_MAX: usize = 16 << 10;
const INDEX_BYTES: usize = 8;
/// Entries travel in messages of about this size: the target reads one while the next is on its way.
pub const CHANGES: usize = 1 << 20;
/// Entries in one message, each of which takes at least 100 bytes in memory and may take less on the wire.
const BATCH_MAX: usize = 16_384;
/// Places in one [`FromTarget::Want`]: 64 MiB of large files, and half a MiB of small ones.
pub const WANT_MAX: usize = 256;

const CONFIG: bincode::config::Configuration<
    bincode::config::LittleEndian,
    bincode::config::Varint,
    bincode::config::Limit<MESSAGE_MAX>,
> = bincode::config::standard().with_limit::<MESSAGE_MAX>();

/// Why layers do not come to be the same at both sides.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// The stream ended or failed: connect again, what arrived is kept.
    #[error("the layer connection was lost")]
    Lost(#[from] io::Error),
    /// The other side is none that moves layers, or of another version.
    #[error(
        "greeting `{}` from the peer is not layer protocol version 1: both sites need the same version", .0.escape_ascii()
    )]
    Greeting([u8; 9]),
    /// The other side breaks the protocol.
    #[error("the peer violates the layer protocol: {0}")]
    Broken(&'static str),
    /// The tree is not the one that was announced: its root differs.
    #[error("the layer's tree is corrupt: BLAKE3 mismatch")]
    Damaged,
    /// All tasks are frozen, and yet a chunk is not what its hash says: it was damaged, or the source lies, or something
    /// still writes.
    #[error("{}: chunk {chunk} does not match its BLAKE3 hash", path.as_path().display())]
    Wrong {
        /// The file.
        path: LayerPath,
        /// The chunk's index in it.
        chunk: u64,
    },
    /// This side cannot read or write its files.
    #[error(transparent)]
    Layer(#[from] LayerError),
}

/// What the source says.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromSource {
    /// A tree follows.
    Round {
        /// As changes of the one that the target has, or from nothing.
        on_yours: bool,
    },
    /// A part of the changes.
    Changes {
        /// Names that went, in order.
        #[serde(deserialize_with = "at_most::<_, _, BATCH_MAX>")]
        gone: Vec<LayerPath>,
        /// Entries that came or changed, in order.
        #[serde(deserialize_with = "at_most::<_, _, BATCH_MAX>")]
        new: Vec<Entry>,
    },
    /// That was all; the tree's root.
    End(Hash),
    /// A part of the changes: a file that stays one.
    Edit(Edit),
    /// That was all of the last changes, which are changes of the tree with this root. The new tree's root would take a pass over all
    /// its entries, at both sites and within the freeze.
    EndOn(Hash),
}

/// What the target says.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromTarget {
    /// The root of the tree that changes may refer to.
    Have(Hash),
    /// These chunks, at most [`WANT_MAX`].
    Want(#[serde(deserialize_with = "at_most::<_, _, WANT_MAX>")] Vec<ChunkIndex>),
    /// All is laid out but for so many chunks.
    Staged { lacking: u64 },
}

/// What comes from the source.
#[derive(Debug, PartialEq, Eq)]
pub enum SourceFrame {
    Says(FromSource),
    Chunk(ChunkIndex, Pages, Vec<u8>),
    Unreadable(ChunkIndex),
}

/// Greets and reads the other side's greeting.
pub fn greet(read: &mut impl Read, write: &mut impl Write) -> Result<(), SessionError> {
    write.write_all(&GREETING)?;
    write.flush()?;
    greeted(read)
}

/// Reads the other side's greeting.
pub fn greeted(read: &mut impl Read) -> Result<(), SessionError> {
    let mut greeting = [0; 9];
    read.read_exact(&mut greeting)?;
    if greeting == GREETING { Ok(()) } else { Err(SessionError::Greeting(greeting)) }
}

impl FromSource {
    pub fn write(&self, write: &mut impl Write) -> Result<(), SessionError> {
        message(write, TAG_SOURCE, self, MESSAGE_MAX)
    }
}

impl FromTarget {
    pub fn write(&self, write: &mut impl Write) -> Result<(), SessionError> {
        message(write, TAG_TARGET, self, ASKED_MAX)
    }

    pub fn read(read: &mut impl Read) -> Result<Self, SessionError> {
        match head(read)? {
            (TAG_TARGET, length) => decode(&body(read, length, ASKED_MAX)?),
            _ => Err(SessionError::Broken("unknown frame from the target")),
        }
    }
}

impl SourceFrame {
    pub fn read(read: &mut impl Read) -> Result<Self, SessionError> {
        let (tag, length) = head(read)?;
        match tag {
            TAG_SOURCE => Ok(Self::Says(decode(&body(read, length, MESSAGE_MAX)?)?)),
            TAG_CHUNK | TAG_PAGES => {
                let (mut place, mut pages) = ([0; INDEX_BYTES], Pages::ALL.0.to_le_bytes());
                let mask = if tag == TAG_PAGES { &mut pages[..] } else { &mut [] };
                let data = length.checked_sub(INDEX_BYTES + mask.len());
                let data = data.ok_or(SessionError::Broken("chunk without an index"))?;
                if data > CELL {
                    return Err(SessionError::Broken("oversized chunk"));
                }
                read.read_exact(&mut place).and_then(|()| read.read_exact(mask))?;
                Ok(Self::Chunk(
                    ChunkIndex::from_bytes(place),
                    Pages(u64::from_le_bytes(pages)),
                    body(read, data, CELL)?,
                ))
            }
            TAG_UNREADABLE if length == INDEX_BYTES => {
                let mut place = [0; INDEX_BYTES];
                read.read_exact(&mut place)?;
                Ok(Self::Unreadable(ChunkIndex::from_bytes(place)))
            }
            _ => Err(SessionError::Broken("unknown frame from the source")),
        }
    }
}

impl ChunkIndex {
    fn from_bytes([a, b, c, d, e, f, g, h]: [u8; INDEX_BYTES]) -> Self {
        Self { entry: u32::from_le_bytes([a, b, c, d]), chunk: u32::from_le_bytes([e, f, g, h]) }
    }

    /// Sends the data of these pages of the chunk, and returns its length.
    pub fn answer(self, write: &mut impl Write, pages: Pages, data: &[u8]) -> Result<u64, SessionError> {
        match pages {
            Pages::ALL => self.frame(write, TAG_CHUNK, &[], data),
            Pages(mask) => self.frame(write, TAG_PAGES, &mask.to_le_bytes(), data),
        }
        .map(|()| data.len() as u64)
    }

    /// Says that the chunk cannot be read.
    pub fn refuse(self, write: &mut impl Write) -> Result<(), SessionError> {
        self.frame(write, TAG_UNREADABLE, &[], &[])
    }

    fn frame(self, write: &mut impl Write, tag: u8, mask: &[u8], data: &[u8]) -> Result<(), SessionError> {
        frame_head(write, tag, INDEX_BYTES + mask.len() + data.len())?;
        let parts = [&self.entry.to_le_bytes(), &self.chunk.to_le_bytes(), mask, data];
        Ok(parts.into_iter().try_for_each(|part| write.write_all(part))?)
    }
}

fn message(write: &mut impl Write, tag: u8, value: &impl Serialize, max: usize) -> Result<(), SessionError> {
    let bytes = bincode::serde::encode_to_vec(value, bincode::config::standard())
        .ok()
        .filter(|bytes| bytes.len() <= max)
        .ok_or(SessionError::Broken("an entry of this layer is too large for a message"))?;
    frame_head(write, tag, bytes.len())?;
    Ok(write.write_all(&bytes)?)
}

fn frame_head(write: &mut impl Write, tag: u8, length: usize) -> Result<(), SessionError> {
    let length = u32::try_from(length).map_err(|_| SessionError::Broken("oversized message"))?;
    write.write_all(&[tag])?;
    Ok(write.write_all(&length.to_le_bytes())?)
}

fn head(read: &mut impl Read) -> Result<(u8, usize), SessionError> {
    let mut head = [0; 5];
    read.read_exact(&mut head)?;
    let [tag, length @ ..] = head;
    Ok((tag, u32::from_le_bytes(length) as usize))
}

/// Memory grows with what arrives, not with what is promised.
fn body(read: &mut impl Read, length: usize, max: usize) -> Result<Vec<u8>, SessionError> {
    if length > max {
        return Err(SessionError::Broken("oversized message"));
    }
    let mut bytes = Vec::with_capacity(length.min(CELL));
    if read.take(length as u64).read_to_end(&mut bytes)? < length {
        return Err(SessionError::Lost(io::ErrorKind::UnexpectedEof.into()));
    }
    Ok(bytes)
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, SessionError> {
    match bincode::serde::decode_from_slice(bytes, CONFIG) {
        Ok((value, consumed)) if consumed == bytes.len() => Ok(value),
        Ok(_) => Err(SessionError::Broken("trailing bytes after a message")),
        Err(_) => Err(SessionError::Broken("malformed message")),
    }
}

#[cfg(test)]
mod released;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn target() -> impl Strategy<Value = FromTarget> {
        let place = (any::<u32>(), any::<u32>()).prop_map(|(entry, chunk)| ChunkIndex { entry, chunk });
        prop_oneof![
            any::<[u8; 32]>().prop_map(|hash| FromTarget::Have(Hash(hash))),
            proptest::collection::vec(place, 0..WANT_MAX).prop_map(FromTarget::Want),
            any::<u64>().prop_map(|lacking| FromTarget::Staged { lacking }),
        ]
    }

    proptest! {
        #[test]
        fn what_a_target_says_survives_the_wire(said in target()) {
            let mut bytes = Vec::new();
            said.write(&mut bytes).unwrap();
            prop_assert_eq!(FromTarget::read(&mut bytes.as_slice()).unwrap(), said);
        }

        #[test]
        fn a_chunk_survives_the_wire(entry: u32, chunk: u32, pages in prop_oneof![Just(Pages::ALL), any::<u64>().prop_map(Pages)], data in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..300))) {
            let place = ChunkIndex { entry, chunk };
            let mut bytes = Vec::new();
            match &data {
                Some(data) => drop(place.answer(&mut bytes, pages, data).unwrap()),
                None => place.refuse(&mut bytes).unwrap(),
            }
            let expected = data.map_or(SourceFrame::Unreadable(place), |data| SourceFrame::Chunk(place, pages, data));
            prop_assert_eq!(SourceFrame::read(&mut bytes.as_slice()).unwrap(), expected);
        }

        #[test]
        fn no_bytes_make_the_decoders_panic(tag in 0u8..6, bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let mut frame = vec![tag];
            frame.extend(u32::try_from(bytes.len()).unwrap().to_le_bytes());
            frame.extend(bytes);
            let _ = SourceFrame::read(&mut frame.as_slice());
            let _ = FromTarget::read(&mut frame.as_slice());
        }
    }

    #[test]
    fn what_is_too_long_is_refused_before_it_is_read() {
        for (tag, length) in
            [(TAG_SOURCE, MESSAGE_MAX + 1), (TAG_CHUNK, INDEX_BYTES + CELL + 1), (TAG_UNREADABLE, 9), (9, 0)]
        {
            let mut frame = vec![tag];
            frame.extend(u32::try_from(length).unwrap().to_le_bytes());
            assert!(matches!(SourceFrame::read(&mut frame.as_slice()), Err(SessionError::Broken(_))), "{tag}");
        }
        let mut frame = vec![TAG_TARGET];
        frame.extend(u32::try_from(ASKED_MAX + 1).unwrap().to_le_bytes());
        assert!(matches!(FromTarget::read(&mut frame.as_slice()), Err(SessionError::Broken(_))));
    }

    #[test]
    fn a_full_batch_fits_what_a_target_may_say() {
        let place = ChunkIndex { entry: u32::MAX, chunk: u32::MAX };
        let mut bytes = Vec::new();
        FromTarget::Want(vec![place; WANT_MAX]).write(&mut bytes).unwrap();
        assert!(bytes.len() <= ASKED_MAX);
    }

    #[test]
    fn a_message_of_very_many_things_is_refused() {
        let said = FromSource::Changes { gone: vec![LayerPath::ROOT; BATCH_MAX + 1], new: Vec::new() };
        let mut bytes = Vec::new();
        said.write(&mut bytes).unwrap();
        assert!(matches!(SourceFrame::read(&mut bytes.as_slice()), Err(SessionError::Broken(_))));
    }

    #[test]
    fn half_a_frame_is_a_lost_connection() {
        let mut bytes = Vec::new();
        FromSource::End(Hash::ZERO).write(&mut bytes).unwrap();
        bytes.pop();
        assert!(matches!(SourceFrame::read(&mut bytes.as_slice()), Err(SessionError::Lost(_))));
    }
}
