//! Ends a yamux connection in time, and its streams with it.
//!
//! yamux does not wake the tasks that wait on a stream when this side closes the connection, so they would wait for ever.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{AsyncRead, AsyncWrite};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent};
use tokio::time::Sleep;
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};

/// The longest that closing takes. The other end may be gone without a word.
const FAREWELL_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Closing<T> {
    connection: T,
    /// The deadline, once closing has begun.
    farewell: Option<Pin<Box<Sleep>>>,
    /// Cancelled when the connection is dropped.
    ended: DropGuard,
}

/// A stream that fails, instead of waiting, once its connection is gone.
pub(crate) struct Substream<S> {
    stream: S,
    /// One for each direction, since two tasks may wait.
    ended: [Pin<Box<WaitForCancellationFutureOwned>>; 2],
}

impl<T> Closing<T> {
    pub fn new(connection: T) -> Self {
        Self { connection, farewell: None, ended: CancellationToken::new().drop_guard() }
    }

    fn substream<S>(&self, stream: S) -> Substream<S> {
        Substream { stream, ended: [(); 2].map(|()| Box::pin(self.ended.token().clone().cancelled_owned())) }
    }
}

impl<T: StreamMuxer<Substream: Unpin> + Unpin> StreamMuxer for Closing<T> {
    type Substream = Substream<T::Substream>;
    type Error = T::Error;

    fn poll_inbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<Self::Substream, T::Error>> {
        Pin::new(&mut self.connection).poll_inbound(cx).map_ok(|stream| self.substream(stream))
    }

    fn poll_outbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<Self::Substream, T::Error>> {
        Pin::new(&mut self.connection).poll_outbound(cx).map_ok(|stream| self.substream(stream))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), T::Error>> {
        let farewell = self.farewell.get_or_insert_with(|| Box::pin(tokio::time::sleep(FAREWELL_MAX)));
        match farewell.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(Ok(())),
            Poll::Pending => Pin::new(&mut self.connection).poll_close(cx),
        }
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<StreamMuxerEvent, T::Error>> {
        Pin::new(&mut self.connection).poll(cx)
    }
}

impl<S: Unpin> Substream<S> {
    const READ: usize = 0;
    const WRITE: usize = 1;

    fn poll_unless_ended<R>(
        &mut self,
        direction: usize,
        cx: &mut Context<'_>,
        poll: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<R>>,
    ) -> Poll<io::Result<R>> {
        match poll(Pin::new(&mut self.stream), cx) {
            Poll::Pending => {
                self.ended[direction].as_mut().poll(cx).map(|()| Err(io::ErrorKind::ConnectionAborted.into()))
            }
            ready @ Poll::Ready(_) => ready,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Substream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        self.poll_unless_ended(Self::READ, cx, |stream, cx| stream.poll_read(cx, into))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Substream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_unless_ended(Self::WRITE, cx, |stream, cx| stream.poll_write(cx, bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_unless_ended(Self::WRITE, cx, S::poll_flush)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_unless_ended(Self::WRITE, cx, S::poll_close)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::poll_fn;

    use futures::{AsyncReadExt, FutureExt};
    use tokio::io::DuplexStream;
    use tokio_util::compat::{Compat, TokioAsyncReadCompatExt};

    use super::*;

    /// A connection with one stream, whose other end is gone without a word.
    struct Silent(Option<DuplexStream>);

    impl StreamMuxer for Silent {
        type Substream = Compat<DuplexStream>;
        type Error = Infallible;

        fn poll_inbound(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<Self::Substream, Infallible>> {
            Poll::Ready(Ok(self.0.take().unwrap().compat()))
        }

        fn poll_outbound(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<Self::Substream, Infallible>> {
            Poll::Pending
        }

        fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Pending
        }

        fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<StreamMuxerEvent, Infallible>> {
            Poll::Pending
        }
    }

    #[tokio::test]
    async fn a_connection_and_its_readers_end_though_its_other_end_is_silent() {
        let (near, _far) = tokio::io::duplex(1);
        let mut connection = Closing::new(Silent(Some(near)));
        let mut stream = poll_fn(|cx| Pin::new(&mut connection).poll_inbound(cx)).now_or_never().unwrap().unwrap();
        let reader = tokio::spawn(async move { stream.read(&mut [0]).await });
        poll_fn(|cx| Pin::new(&mut connection).poll_close(cx)).await.expect("in order");
        drop(connection);
        assert_eq!(reader.await.unwrap().unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
    }
}
