//! Reads the frames of a transfer's stream, and lets acknowledgements pass the data for which the user has no room yet.
//!
//! A user that waits to write may read nothing meanwhile. The acknowledgements that it waits for would stay behind that data for ever.

use std::io;

use futures::StreamExt;
use libp2p::bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::AsyncRead;
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

use super::window;
use super::wire::{DATA_MAX, Frame};
use crate::framing;

/// More than the other end sends without an acknowledgement.
const PASSED_MAX: usize = window::MAX + 2 * DATA_MAX;

pub(super) struct FrameReader<R> {
    stream: FramedRead<R, LengthDelimitedCodec>,
    /// The frames that acknowledgements have passed, as on the wire. A resumed stream has them again.
    passed: BytesMut,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub fn new(stream: R) -> Self {
        Self { stream: FramedRead::new(stream, framing(DATA_MAX + 1)), passed: BytesMut::new() }
    }

    /// The next frame, or the next that carries no data and needs no room. Cancel-safe.
    pub async fn next(&mut self, only_acks: bool) -> io::Result<Frame> {
        if only_acks {
            return self.next_ack().await;
        }
        let frame = match self.passed.try_get_u32() {
            Ok(length) => self.passed.split_to(length as usize).freeze(),
            Err(_) => self.read().await?,
        };
        Ok(Frame::decode(frame).ok_or(io::ErrorKind::InvalidData)?)
    }

    async fn next_ack(&mut self) -> io::Result<Frame> {
        while self.passed.len() < PASSED_MAX {
            let frame = self.read().await?;
            if let Some(urgent @ (Frame::Ack(_) | Frame::Close)) = Frame::decode(frame.clone()) {
                return Ok(urgent);
            }
            self.passed.put_u32(u32::try_from(frame.len()).expect("a frame is small"));
            self.passed.extend_from_slice(&frame);
        }
        Err(io::ErrorKind::InvalidData.into())
    }

    async fn read(&mut self) -> io::Result<Bytes> {
        Ok(self.stream.next().await.ok_or(io::ErrorKind::UnexpectedEof)??.freeze())
    }
}
