//! A UDP socket that joins quinn's batches of datagrams into system calls of up to 64 kB.
//!
//! The kernel's routing, firewall and devices cost nearly as much for one datagram as for a whole batch (`UDP_SEGMENT`), and quinn
//! passes at most ten at once. A full batch of quinn's therefore waits for the next. All else leaves at once, behind what waits.
//!
//! Invariant: datagrams leave in their order, and wait for no timer: only until the runtime's ready tasks have had a turn.

use std::future::poll_fn;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use quinn::udp::{EcnCodepoint, RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

/// The datagrams in a full batch of quinn's.
const FULL_BATCH: usize = 10;
/// The most bytes of one system call, which must fit one IP packet with its headers.
const JOINED_BYTES_MAX: usize = 65_000;

#[derive(Debug)]
pub(super) struct JoiningSocket {
    shared: Arc<Shared>,
    _flusher: AbortOnDropHandle<()>,
}

#[derive(Debug)]
struct Shared {
    socket: Arc<dyn AsyncUdpSocket>,
    joined: Mutex<Joined>,
    /// Signals that datagrams wait.
    waits: Notify,
}

/// The datagrams that wait.
#[derive(Debug, Default)]
struct Joined {
    /// `None` if there are none.
    envelope: Option<Envelope>,
    contents: Vec<u8>,
}

/// What the datagrams of one system call share. The last may be shorter than `size`.
#[derive(Clone, Copy, Debug)]
struct Envelope {
    destination: SocketAddr,
    ecn: Option<EcnCodepoint>,
    src_ip: Option<IpAddr>,
    size: usize,
}

impl JoiningSocket {
    /// Wraps a socket, on the current tokio runtime.
    pub fn new(socket: Arc<dyn AsyncUdpSocket>) -> Self {
        let shared = Arc::new(Shared { socket, joined: Mutex::default(), waits: Notify::new() });
        Self { _flusher: AbortOnDropHandle::new(tokio::spawn(Arc::clone(&shared).flush_leftovers())), shared }
    }
}

impl Shared {
    /// Sends the datagrams that no further batch has followed.
    async fn flush_leftovers(self: Arc<Self>) {
        let mut poller = Arc::clone(&self.socket).create_io_poller();
        loop {
            self.waits.notified().await;
            tokio::task::yield_now().await;
            while self.is_blocked() {
                if poll_fn(|cx| poller.as_mut().poll_writable(cx)).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Tries to send what waits, and returns whether it still does.
    fn is_blocked(&self) -> bool {
        self.joined.lock().flush(&*self.socket).is_err()
    }
}

impl Joined {
    fn takes(&self, next: &Transmit<'_>, segments_max: usize) -> bool {
        self.envelope.is_some_and(|Envelope { destination, ecn, src_ip, size }| {
            (destination, ecn, src_ip) == (next.destination, next.ecn, next.src_ip)
                && self.contents.len().is_multiple_of(size)
                && next.segment_size.map_or(next.contents.len() <= size, |its| its == size)
                && self.contents.len() + next.contents.len() <= JOINED_BYTES_MAX.min(size * segments_max)
        })
    }

    /// Fails only if the socket's buffer is full. Any other error loses the datagrams, as it does in quinn.
    fn flush(&mut self, socket: &dyn AsyncUdpSocket) -> io::Result<()> {
        let Some(Envelope { destination, ecn, src_ip, size }) = self.envelope else { return Ok(()) };
        let transmit = Transmit { destination, ecn, contents: &self.contents, segment_size: Some(size), src_ip };
        match socket.try_send(&transmit) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
            _ => self.envelope = None,
        }
        self.contents.clear();
        Ok(())
    }
}

impl AsyncUdpSocket for JoiningSocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let (socket, mut joined) = (&*self.shared.socket, self.shared.joined.lock());
        let full = transmit.segment_size.filter(|size| transmit.contents.len() == size * FULL_BATCH);
        if joined.takes(transmit, socket.max_transmit_segments()) {
            joined.contents.extend_from_slice(transmit.contents);
            if full.is_none() {
                // If the socket's buffer is full, the flusher sends them.
                let _ = joined.flush(socket);
            }
            return Ok(());
        }
        joined.flush(socket)?;
        let Some(size) = full else {
            drop(joined);
            return socket.try_send(transmit);
        };
        let Transmit { destination, ecn, src_ip, contents, .. } = *transmit;
        joined.envelope = Some(Envelope { destination, ecn, src_ip, size });
        joined.contents.extend_from_slice(contents);
        self.shared.waits.notify_one();
        Ok(())
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.shared.socket).create_io_poller()
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.shared.socket.poll_recv(cx, buffers, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.shared.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.shared.socket.max_transmit_segments().min(FULL_BATCH)
    }

    fn max_receive_segments(&self) -> usize {
        self.shared.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.shared.socket.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use quinn::{Runtime, TokioRuntime};

    use super::*;
    use crate::testing::soon;

    #[tokio::test]
    async fn joined_datagrams_keep_their_bounds_and_their_order_and_the_last_batch_leaves_alone() {
        let receiver = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let sender = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let socket = Arc::new(JoiningSocket::new(TokioRuntime.wrap_udp_socket(sender).unwrap()));
        let mut poller = Arc::clone(&socket).create_io_poller();
        poll_fn(|cx| poller.as_mut().poll_writable(cx)).await.unwrap();
        let (destination, mut sent) = (receiver.local_addr().unwrap(), Vec::new());
        // The size of each batch's datagrams, and its bytes.
        let batches = [(100, 1000); 7].into_iter().chain([(100, 250), (100, 1000), (120, 1200), (30, 30), (100, 1000)]);
        for (number, (size, bytes)) in (0_u8..).zip(batches) {
            let (contents, segment_size) = (vec![number; bytes], Some(size).filter(|size| *size < bytes));
            socket
                .try_send(&Transmit { destination, ecn: None, contents: &contents, segment_size, src_ip: None })
                .unwrap();
            sent.extend(contents.chunks(size).map(<[u8]>::to_vec));
        }
        for datagram in sent {
            let mut buffer = [0; 2000];
            let length = soon(receiver.recv(&mut buffer)).await.unwrap();
            assert_eq!(buffer[..length], datagram[..]);
        }
    }
}
