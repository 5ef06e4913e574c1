//! Relays TCP connections. The end of one direction and a reset pass as such.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select;
use godwit_os::race::staggered;
use socket2::{SockRef, Socket, TcpKeepalive, Type};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::sleep;

use super::process::{ACCEPT_PAUSE, Target, dismissed};
use super::ways::Way;

/// The most connections of all ports. Each has two descriptors, and the daemon's unit allows 65,536.
pub(super) const CONNECTIONS_MAX: usize = 16_384;

/// The most connections of one port, so that a flood of it leaves room for the others.
const PORT_CONNECTIONS_MAX: usize = CONNECTIONS_MAX / 4 * 3;

/// The bytes of one direction that wait in this process. An idle connection has no buffer.
const CHUNK: usize = 16 << 10;

/// The wait for one way before the next is tried beside it (RFC 8305): a container or its site may have no IPv6.
const HEAD_START: Duration = Duration::from_millis(250);

/// The wait for silent ways after the container has refused another.
const AFTER_REFUSAL: Duration = Duration::from_secs(3);

/// A container at another site has a blackhole route while the daemon restarts. A dial waits for this many times [`HEAD_START`].
const BLACKHOLE_TRIES: u32 = 120;

/// A client that has vanished is noticed after this long, and the kernel's probes.
const KEEPALIVE: Duration = Duration::from_secs(600);

pub(super) fn listen(socket: Socket) -> io::Result<TcpListener> {
    // Accepted sockets inherit the options.
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
    socket.listen(4096)?;
    TcpListener::from_std(socket.into())
}

pub(super) async fn serve(listener: TcpListener, target: watch::Receiver<Target>, slots: Arc<Semaphore>) {
    let (own_slots, mut turn) = (Arc::new(Semaphore::new(PORT_CONNECTIONS_MAX)), 0_usize);
    loop {
        let Ok((client, SocketAddr::V6(from))) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        // Until both directions have ended, closing a socket resets its connection: also if this process is killed.
        reset_on_close(&client, true);
        turn = turn.wrapping_add(1);
        let [own, shared] = [&own_slots, &slots].map(|slots| Arc::clone(slots).try_acquire_owned().ok());
        let Some((server, permits)) = target.borrow().choose(turn).zip(own.zip(shared)) else { continue };
        let ways = target.borrow().mesh.ways(*from.ip(), server);
        let dismissed = dismissed(target.clone(), server);
        tokio::spawn(async move {
            select(pin!(dismissed), pin!(relay(client, ways))).await;
            drop(permits);
        });
    }
}

async fn relay(client: TcpStream, ways: Vec<Way>) {
    let Some(server) = dial(ways).await else { return };
    reset_on_close(&server, true);
    if splice(&client, &server).await.is_some() {
        reset_on_close(&client, false);
        reset_on_close(&server, false);
    }
}

async fn dial(ways: Vec<Way>) -> Option<TcpStream> {
    let refused = Notify::new();
    let attempts = ways.into_iter().map(|way| attempt(way, &refused)).collect();
    let patience = async {
        refused.notified().await;
        sleep(AFTER_REFUSAL).await;
    };
    tokio::select! {
        dialled = staggered(attempts, HEAD_START) => dialled.ok(),
        () = patience => None,
    }
}

/// A refusal over IPv6 says nothing of IPv4, whose SYN may be waiting for the container.
async fn attempt(way: Way, refused: &Notify) -> io::Result<TcpStream> {
    let mut dialled = connect(way).await;
    for _ in 0..BLACKHOLE_TRIES {
        if !dialled.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidInput) {
            break;
        }
        sleep(HEAD_START).await;
        dialled = connect(way).await;
    }
    if dialled.is_err() && way.to.is_ipv4() {
        refused.notify_one();
    }
    dialled
}

pub(super) async fn connect(way: Way) -> io::Result<TcpStream> {
    let socket = way.socket(Type::STREAM)?;
    socket.set_tcp_nodelay(true)?;
    TcpSocket::from_std_stream(socket.into()).connect(way.to).await
}

/// How one direction of a connection has ended.
#[derive(Clone, Copy, PartialEq)]
enum End {
    Finished,
    SourceBroken,
    SinkBroken,
}

/// Passes both directions. `None` if either side has broken the connection.
async fn splice(client: &TcpStream, server: &TcpStream) -> Option<()> {
    let (up, down) = (pin!(pass(client, server)), pin!(pass(server, client)));
    let ((end, source, sink), other) = select(up, down).await.factor_first();
    match end {
        End::Finished => finish(sink)?,
        End::SourceBroken => return None,
        // What that side has sent before its reset is still to be read.
        End::SinkBroken => {
            other.await;
            return None;
        }
    }
    tokio::select! {
        biased;
        (end, ..) = other => (end == End::Finished).then(|| finish(source))?,
        // Nobody reads the half-closed socket, so only this sees its reset.
        _ = source.ready(Interest::ERROR) => None,
    }
}

/// Passes one direction until it ends, and returns how, with its source and its sink.
async fn pass<'a>(source: &'a TcpStream, sink: &'a TcpStream) -> (End, &'a TcpStream, &'a TcpStream) {
    let end = loop {
        let Ok(bytes) = read(source).await else { break End::SourceBroken };
        if bytes.is_empty() {
            break End::Finished;
        }
        if write(sink, &bytes).await.is_err() {
            break End::SinkBroken;
        }
        // A busy connection takes turns with the others.
        tokio::task::coop::consume_budget().await;
    };
    (end, source, sink)
}

async fn read(source: &TcpStream) -> io::Result<Vec<u8>> {
    loop {
        source.readable().await?;
        let mut bytes = Vec::with_capacity(CHUNK);
        match source.try_read_buf(&mut bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            read => return read.map(|_| bytes),
        }
    }
}

async fn write(sink: &TcpStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        sink.writable().await?;
        match sink.try_write(bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            written => bytes = &bytes[written?..],
        }
    }
    Ok(())
}

fn finish(sink: &TcpStream) -> Option<()> {
    SockRef::from(sink).shutdown(std::net::Shutdown::Write).ok()
}

fn reset_on_close(stream: &TcpStream, resets: bool) {
    drop(SockRef::from(stream).set_linger(resets.then_some(Duration::ZERO)));
}
