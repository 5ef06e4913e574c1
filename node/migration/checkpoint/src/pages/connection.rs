//! A byte stream between target and source, split into a read half and a write half for two threads.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::net::UnixStream;

/// A connection for pre-copy or post-copy. The caller chooses the transport, such as TCP or a Unix socket to a proxy.
pub struct Connection {
    /// The half that reads from the peer.
    pub read: Box<dyn Read + Send>,
    /// The half that writes to the peer.
    pub write: Box<dyn Write + Send>,
    /// Ends both halves at once, so that a thread that waits in one of them returns.
    pub close: Close,
}

/// Ends a connection.
pub type Close = Box<dyn Fn() + Send + Sync>;

/// Makes a connection to the source; called again when one is lost.
pub type Connect = Box<dyn FnMut() -> io::Result<Connection> + Send>;

impl Connection {
    /// Wraps a TCP stream, with `TCP_NODELAY` so that small requests leave at once.
    ///
    /// # Errors
    /// When the descriptor cannot be duplicated.
    pub fn tcp(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let (read, write) = (stream.try_clone()?, stream.try_clone()?);
        let close = move || drop(stream.shutdown(Shutdown::Both));
        Ok(Self { read: Box::new(read), write: Box::new(write), close: Box::new(close) })
    }

    /// Wraps a Unix stream socket.
    ///
    /// # Errors
    /// When the descriptor cannot be duplicated.
    pub fn unix(stream: UnixStream) -> io::Result<Self> {
        let (read, write) = (stream.try_clone()?, stream.try_clone()?);
        let close = move || drop(stream.shutdown(Shutdown::Both));
        Ok(Self { read: Box::new(read), write: Box::new(write), close: Box::new(close) })
    }
}
