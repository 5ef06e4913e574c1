//! Reads the numbers of the packets that wait in a namespace's NFQUEUE, and releases them. The packets stay in the kernel.
//!
//! The constants are from `linux/netfilter/nfnetlink_queue.h`.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with, sockopt};

const PACKET: u16 = 0x300;
const CONFIGURE: u16 = 0x302;
const VERDICTS: u16 = 0x303;
const REQUEST: u16 = 1;
const ACKNOWLEDGE: u16 = 4;

/// The packets that may wait. The socket's buffer has a notice for each.
const LENGTH: u32 = 1 << 14;
const BUFFER: usize = 8 << 20;

/// The place of a packet's number in its notice, and that of the error in an acknowledgement.
const NUMBER_AT: usize = 24;
const ERROR_AT: usize = 16;

/// The only reader of a queue. It keeps the namespace alive. Dropping it drops the packets that wait.
#[derive(Debug)]
pub struct Queue {
    socket: OwnedFd,
    /// The last packet that was noticed, unless it was released.
    last: Option<[u8; 4]>,
}

impl Queue {
    /// Binds the queue of this thread's network namespace; none if it has a reader.
    ///
    /// # Errors
    /// Here and in all other methods: those of the kernel.
    pub fn bind() -> io::Result<Option<Self>> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, Some(netlink::NETFILTER))?;
        sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER)?;
        let (mut queue, unsegmented) = (Self { socket, last: None }, 4_u32.to_be_bytes());
        let (bind, no_payload) = ([1, 0, 0, 0], [0, 0, 0, 0, 1]);
        let attributes: [(u16, &[u8]); _] =
            [(1, &bind), (2, &no_payload), (3, &LENGTH.to_be_bytes()), (4, &unsegmented), (5, &unsegmented)];
        queue.send(CONFIGURE, ACKNOWLEDGE, &attributes)?;
        loop {
            let mut message = [0; 32];
            rustix::io::read(&queue.socket, &mut message)?;
            match i32::from_ne_bytes(field(&message, ERROR_AT)) {
                _ if queue.note(&message) => {}
                0 => return Ok(Some(queue)),
                error if -error == libc::EPERM => return Ok(None),
                error => return Err(io::Error::from_raw_os_error(-error)),
            }
        }
    }

    /// Notices the packets that wait by now, up to the queue's length.
    pub fn notice(&mut self) -> io::Result<()> {
        let mut message = [0; 32];
        for _ in 0..LENGTH {
            match rustix::io::read(&self.socket, &mut message) {
                Ok(_) => _ = self.note(&message),
                Err(Errno::AGAIN) => break,
                // The kernel has dropped the packets that it could not tell of.
                Err(Errno::NOBUFS) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Whether a packet that was noticed waits.
    #[must_use]
    pub const fn is_waiting(&self) -> bool {
        self.last.is_some()
    }

    /// Lets the packets pass that were noticed.
    pub fn release(&mut self) -> io::Result<()> {
        let accept = 1_u32.to_be_bytes();
        self.last.take().map_or(Ok(()), |last| self.send(VERDICTS, 0, &[(2, [accept, last].as_flattened())]))
    }

    /// Returns whether a message is the notice of a packet.
    fn note(&mut self, message: &[u8; 32]) -> bool {
        let is_packet = u16::from_ne_bytes(field(message, 4)) == PACKET;
        self.last = is_packet.then(|| field(message, NUMBER_AT)).or(self.last);
        is_packet
    }

    fn send(&self, kind: u16, flags: u16, attributes: &[(u16, &[u8])]) -> io::Result<()> {
        // The sequence number, the port, the family, the version and the queue's number are all zero.
        let mut message = [&[0; 4][..], &kind.to_ne_bytes(), &(REQUEST | flags).to_ne_bytes(), &[0; 12]].concat();
        for (kind, value) in attributes {
            let length = u16::try_from(4 + value.len()).map_err(io::Error::other)?;
            message.extend([&length.to_ne_bytes(), &kind.to_ne_bytes(), *value].concat());
            message.resize(message.len().next_multiple_of(4), 0);
        }
        let length = u32::try_from(message.len()).map_err(io::Error::other)?;
        message[..4].copy_from_slice(&length.to_ne_bytes());
        Ok(rustix::io::write(&self.socket, &message).map(drop)?)
    }
}

impl AsRawFd for Queue {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

fn field<const N: usize>(message: &[u8; 32], at: usize) -> [u8; N] {
    *message[at..].first_chunk().expect("the fields lie in the first 32 bytes")
}
