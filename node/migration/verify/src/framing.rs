//! Reads and writes the content of an image: records, each with its length before it, and after some of them raw data.

use prost::Message;

use crate::refusal::{Refusal, Rule};
use crate::schema::{
    Chunk, Ghost, PageRun, PagemapHead, PipeData, Queue, QueuedMessage, QueuedPacket, Semaphores, TcpStream,
};

/// The most bytes of one record. The largest is the list of a process's 65,530 mappings.
const RECORD_MAX: usize = 4 << 20;

/// The most bytes of all records of a checkpoint. Decoded, they take up to thirty times as much.
pub(crate) const RECORDS_MAX: usize = 48 << 20;

/// The rest of an image.
pub(crate) struct Reader<'a> {
    pub rest: &'a [u8],
    /// The bytes of records that the checkpoint may still have.
    pub room: usize,
}

impl<'a> Reader<'a> {
    pub fn take(&mut self, length: u64) -> Result<&'a [u8], Refusal> {
        let taken = usize::try_from(length).ok().and_then(|length| self.rest.split_off(..length));
        taken.ok_or_else(|| Rule::Format.broken("is cut short"))
    }

    pub fn word(&mut self) -> Result<u32, Refusal> {
        self.take(4).map(|bytes| u32::from_le_bytes(bytes.as_chunks().0[0]))
    }
}

/// Something that an image holds.
pub(crate) trait Part: Sized {
    fn read(from: &mut Reader<'_>) -> Result<Self, Refusal>;
    fn write(&self, to: &mut Vec<u8>);
}

/// A message that can stand in an image by itself.
pub(crate) trait Record: Message + Default {}

impl<R: Record> Part for R {
    fn read(from: &mut Reader<'_>) -> Result<Self, Refusal> {
        let length = from.word()?;
        let bytes = from.take(length.into())?;
        let room = from.room.checked_sub(bytes.len() + 4).filter(|_| bytes.len() <= RECORD_MAX);
        from.room = room.ok_or_else(|| Rule::Images.broken("has too many or too large records"))?;
        // The decoder skips unknown fields, keeps the last of repeated ones, and fills in missing ones. Each changes the length.
        let record = Self::decode(bytes).ok().filter(|record| record.encoded_len() == bytes.len());
        record.ok_or_else(|| Rule::Format.broken("has an unknown, repeated or missing field"))
    }

    fn write(&self, to: &mut Vec<u8>) {
        to.extend(u32::try_from(self.encoded_len()).unwrap_or(u32::MAX).to_le_bytes());
        self.encode_raw(to);
    }
}

/// A list reaches to the end of its image.
impl<P: Part> Part for Vec<P> {
    fn read(from: &mut Reader<'_>) -> Result<Self, Refusal> {
        std::iter::from_fn(|| (!from.rest.is_empty()).then(|| P::read(from))).collect()
    }

    fn write(&self, to: &mut Vec<u8>) {
        self.iter().for_each(|part| part.write(to));
    }
}

/// A record that says how many raw bytes follow it.
pub(crate) trait Heading: Record {
    fn data_length(&self) -> u64;
}

/// A record with its raw bytes.
#[derive(Clone)]
pub(crate) struct WithData<H>(pub H, pub Vec<u8>);

impl<H: Heading> Part for WithData<H> {
    fn read(from: &mut Reader<'_>) -> Result<Self, Refusal> {
        let heading = H::read(from)?;
        from.take(heading.data_length()).map(|data| Self(heading, data.to_vec()))
    }

    fn write(&self, to: &mut Vec<u8>) {
        self.0.write(to);
        to.extend(&self.1);
    }
}

impl Heading for PipeData {
    fn data_length(&self) -> u64 {
        self.bytes.into()
    }
}

impl Heading for QueuedPacket {
    fn data_length(&self) -> u64 {
        self.length.into()
    }
}

impl Heading for TcpStream {
    fn data_length(&self) -> u64 {
        u64::from(self.received) + u64::from(self.queued)
    }
}

impl Heading for Chunk {
    fn data_length(&self) -> u64 {
        self.length
    }
}

impl Heading for Semaphores {
    fn data_length(&self) -> u64 {
        (2 * u64::from(self.count)).next_multiple_of(8)
    }
}

impl Heading for QueuedMessage {
    fn data_length(&self) -> u64 {
        u64::from(self.size).next_multiple_of(8)
    }
}

/// The list of the pages of a process, or of a piece of shared memory.
#[derive(Clone)]
pub(crate) struct Pagemap {
    pub head: PagemapHead,
    pub runs: Vec<PageRun>,
}

impl Part for Pagemap {
    fn read(from: &mut Reader<'_>) -> Result<Self, Refusal> {
        Ok(Self { head: Part::read(from)?, runs: Part::read(from)? })
    }

    fn write(&self, to: &mut Vec<u8>) {
        self.head.write(to);
        self.runs.write(to);
    }
}

/// A deleted file with its content, which is either in chunks or whole.
#[derive(Clone)]
pub(crate) struct DeletedFile {
    pub ghost: Ghost,
    pub chunks: Vec<WithData<Chunk>>,
    pub whole: Vec<u8>,
}

impl Part for DeletedFile {
    fn read(from: &mut Reader<'_>) -> Result<Self, Refusal> {
        let ghost = Ghost::read(from)?;
        let chunks = if ghost.has_chunks() { Part::read(from)? } else { Vec::new() };
        Ok(Self { ghost, chunks, whole: std::mem::take(&mut from.rest).to_vec() })
    }

    fn write(&self, to: &mut Vec<u8>) {
        self.ghost.write(to);
        self.chunks.write(to);
        to.extend(&self.whole);
    }
}

/// A System V message queue with its messages.
#[derive(Clone)]
pub(crate) struct MessageQueue {
    pub queue: Queue,
    pub messages: Vec<WithData<QueuedMessage>>,
}

impl Part for MessageQueue {
    fn read(from: &mut Reader<'_>) -> Result<Self, Refusal> {
        let queue = Queue::read(from)?;
        Ok(Self { messages: (0..queue.count).map(|_| Part::read(from)).collect::<Result<_, _>>()?, queue })
    }

    fn write(&self, to: &mut Vec<u8>) {
        self.queue.write(to);
        self.messages.write(to);
    }
}
