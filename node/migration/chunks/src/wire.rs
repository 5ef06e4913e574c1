//! The messages of a pull stream. Chunks are framed by hand, because a serializer would copy them byte by byte.

use godwit_protocol::bounded::List;
use godwit_protocol::container::MAX_LAYERS;
use godwit_protocol::handoff::manifest::CHUNK;
use godwit_protocol::{LayerId, Malformed, codec, decode, encode};
use libp2p::bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::PartKey;

/// The size of the largest request, the list of an image's layers.
pub const REQUEST_MAX: usize = 64 + MAX_LAYERS * size_of::<LayerId>();
/// The size of the largest answer, a manifest with its tag.
pub const ANSWER_MAX: usize = codec::LIMIT + 1;

const TAG_REFUSED: u8 = 0;
const TAG_MANIFEST: u8 = 1;
const TAG_CHUNK: u8 = 2;
/// The size of a chunk frame's header: tag (1 byte), file index (4) and chunk index (4).
const CHUNK_HEADER: usize = 9;

/// A request from the target. A stream starts with one `Open`, `Layers` or `Coming`, and continues with `Chunk`s.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Opens a published part. The answer is its manifest.
    Open(PartKey),
    /// Requests one chunk of the opened manifest.
    Chunk(ChunkIndex),
    /// Opens an image's layers. The answer is a manifest of the layers that the site has, one file per layer id. Knowing a
    /// layer's id is the permission to fetch it.
    Layers(List<LayerId, MAX_LAYERS>),
    /// Opens a part that the source has yet to publish. On publication the source sends the manifest, and then all chunks in
    /// order.
    Coming(PartKey),
}

/// Identifies a chunk in the manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChunkIndex {
    /// Index of the file.
    pub file: u32,
    /// Index of the chunk in the file.
    pub chunk: u32,
}

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Refused {
    /// The part is unpublished, withdrawn, or published for another site.
    #[error("the part is not offered to this site")]
    NotOffered,
    /// The manifest has no such chunk.
    #[error("the manifest has no such chunk")]
    NoSuchChunk,
    /// The source cannot read the chunk.
    #[error("the source cannot read the chunk")]
    Unreadable,
    /// The request is malformed or out of order.
    #[error("the request is malformed or out of order")]
    Nonsense,
}

/// An answer from the serving site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The request is refused, which ends the stream.
    Refused(Refused),
    /// The manifest's canonical bytes.
    Manifest(Bytes),
    /// A chunk's bytes, not verified.
    Chunk(ChunkIndex, Bytes),
}

/// A failure to decode an answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadAnswer {
    /// The frame is empty, or its tag is unknown.
    #[error("{}", .0.map_or_else(|| "the answer is empty".to_owned(), |tag| format!("unknown answer tag {tag}")))]
    Tag(Option<u8>),
    /// A chunk frame is too short or too long.
    #[error("invalid chunk frame of {0} bytes")]
    Chunk(usize),
    /// A refusal's reason cannot be decoded.
    #[error("malformed refusal")]
    Refusal(#[from] Malformed),
}

impl Answer {
    /// Encodes the answer as one frame.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let (tag, body) = match self {
            Self::Refused(refused) => (TAG_REFUSED, Bytes::from(encode(refused).expect("a refusal is a few bytes"))),
            Self::Manifest(manifest) => (TAG_MANIFEST, manifest.clone()),
            Self::Chunk(place, data) => {
                let mut frame = chunk_frame(*place, data.len());
                frame.put_slice(data);
                return frame.freeze();
            }
        };
        let mut frame = BytesMut::with_capacity(1 + body.len());
        frame.put_u8(tag);
        frame.put_slice(&body);
        frame.freeze()
    }

    /// Decodes an answer from its frame.
    ///
    /// # Errors
    /// [`BadAnswer`] if the frame is malformed.
    pub fn decode(mut frame: Bytes) -> Result<Self, BadAnswer> {
        let length = frame.len();
        match frame.first() {
            Some(&TAG_REFUSED) => Ok(Self::Refused(decode(&frame[1..])?)),
            Some(&TAG_MANIFEST) => Ok(Self::Manifest(frame.slice(1..))),
            Some(&TAG_CHUNK) if (CHUNK_HEADER + 1..=CHUNK_HEADER + CHUNK as usize).contains(&length) => {
                frame.advance(1);
                let place = ChunkIndex { file: frame.get_u32(), chunk: frame.get_u32() };
                Ok(Self::Chunk(place, frame))
            }
            Some(&TAG_CHUNK) => Err(BadAnswer::Chunk(length)),
            other => Err(BadAnswer::Tag(other.copied())),
        }
    }
}

/// A chunk frame's header, in a buffer with capacity for `length` more bytes.
#[must_use]
pub fn chunk_frame(place: ChunkIndex, length: usize) -> BytesMut {
    let mut frame = BytesMut::with_capacity(CHUNK_HEADER + length);
    frame.put_u8(TAG_CHUNK);
    frame.put_u32(place.file);
    frame.put_u32(place.chunk);
    frame
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn refusals() -> impl Strategy<Value = Answer> {
        prop_oneof![
            Just(Refused::NotOffered),
            Just(Refused::NoSuchChunk),
            Just(Refused::Unreadable),
            Just(Refused::Nonsense)
        ]
        .prop_map(Answer::Refused)
    }

    fn answers() -> impl Strategy<Value = Answer> {
        let bytes = proptest::collection::vec(any::<u8>(), 1..300);
        prop_oneof![
            refusals(),
            bytes.clone().prop_map(|bytes| Answer::Manifest(bytes.into())),
            (any::<u32>(), any::<u32>(), bytes)
                .prop_map(|(file, chunk, bytes)| Answer::Chunk(ChunkIndex { file, chunk }, bytes.into())),
        ]
    }

    proptest! {
        #[test]
        fn an_answer_survives_the_wire(answer in answers()) {
            prop_assert_eq!(Answer::decode(answer.encode()), Ok(answer));
        }

        #[test]
        fn no_bytes_make_the_decoder_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let frame = Bytes::from(bytes);
            if let Ok(answer) = Answer::decode(frame.clone()) {
                prop_assert_eq!(answer.encode(), frame);
            }
        }
    }

    #[test]
    fn a_chunk_above_its_size_is_refused() {
        let place = ChunkIndex { file: 0, chunk: 0 };
        let most = Answer::Chunk(place, vec![0; CHUNK as usize].into());
        assert_eq!(Answer::decode(most.encode()), Ok(most));
        let more = Answer::Chunk(place, vec![0; CHUNK as usize + 1].into());
        assert_eq!(Answer::decode(more.encode()), Err(BadAnswer::Chunk(CHUNK as usize + 10)));
    }
}
