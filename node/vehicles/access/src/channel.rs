//! Numbers, splits and acknowledges the packets of one connection.
//!
//! ```text
//!  packet, or one of its two halves:  kind (1) │ number (8) │ bytes
//!  acknowledgement:                   kind (1) │ highest number (8) │ bitmap of it and the 127 before (16)
//!  message:                           kind (1) │ canonical bytes
//! ```
//!
//! A packet is split only if the path's MTU, as far as QUIC has discovered it, is too small for it.

use bytes::{Buf, Bytes};
use godwit_protocol::{decode, encode};
use quinn::Connection;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backlog::Backlog;

const WHOLE: u8 = 0;
const FIRST_HALF: u8 = 1;
const SECOND_HALF: u8 = 2;
const ACK: u8 = 3;
const MESSAGE: u8 = 4;

/// The kind and the number before a packet.
const HEADER: usize = 9;

/// One end of a connection.
#[derive(Debug)]
pub struct Channel {
    connection: Connection,
    last_sent: u64,
    unacknowledged: Backlog<u64>,
    received: Window,
    is_ack_due: bool,
    first_half: Option<(u64, Bytes)>,
}

/// The content of a datagram.
#[derive(Debug)]
pub enum Received<M> {
    /// An IP packet, not yet checked.
    Packet(Bytes),
    /// A message.
    Message(M),
    /// An acknowledgement, a duplicate or half of a packet.
    Nothing,
    /// Bytes that this version cannot read.
    Malformed,
}

impl Channel {
    /// Starts to number packets on a connection.
    #[must_use]
    pub fn new(connection: Connection) -> Self {
        let (unacknowledged, received) = Default::default();
        Self { connection, last_sent: 0, unacknowledged, received, is_ack_due: false, first_half: None }
    }

    /// The connection.
    #[must_use]
    pub const fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Sends a packet, and keeps it until it is acknowledged.
    pub fn send_packet(&mut self, packet: Bytes) {
        self.last_sent += 1;
        transmit(&self.connection, self.last_sent, &packet);
        self.unacknowledged.push(self.last_sent, packet);
    }

    /// Sends a message once.
    pub fn send_message(&self, message: &impl Serialize) {
        if let Ok(bytes) = encode(message) {
            send(&self.connection, &[&[MESSAGE], &bytes]);
        }
    }

    /// Sends the unacknowledged packets again. The other end drops those that it already has.
    pub fn resend(&mut self) {
        for (number, packet) in self.unacknowledged.iter() {
            transmit(&self.connection, number, packet);
        }
    }

    /// Gives up the unacknowledged packets, for another connection to send.
    pub fn take_unacknowledged(&mut self) -> Vec<Bytes> {
        self.unacknowledged.take()
    }

    /// Acknowledges the packets received so far.
    pub fn acknowledge(&mut self) {
        self.is_ack_due = false;
        send(&self.connection, &[&[ACK], &self.received.highest.to_be_bytes(), &self.received.bitmap.to_be_bytes()]);
    }

    /// Acknowledges if a packet has arrived since the last time. To be called after each batch of datagrams.
    pub fn acknowledge_if_due(&mut self) {
        if self.is_ack_due {
            self.acknowledge();
        }
    }

    /// Reads a datagram of this connection.
    pub fn receive<M: Serialize + DeserializeOwned>(&mut self, mut datagram: Bytes) -> Received<M> {
        let Ok(kind) = datagram.try_get_u8() else { return Received::Malformed };
        if kind == MESSAGE {
            return decode(&datagram).map_or(Received::Malformed, Received::Message);
        }
        let Ok(number) = datagram.try_get_u64() else { return Received::Malformed };
        match kind {
            WHOLE => self.complete(number, datagram),
            FIRST_HALF => {
                self.first_half = Some((number, datagram));
                Received::Nothing
            }
            SECOND_HALF => match self.first_half.take() {
                Some((first, half)) if first == number => self.complete(number, [half, datagram].concat().into()),
                _ => Received::Nothing,
            },
            ACK => {
                let Ok(bitmap) = datagram.try_get_u128() else { return Received::Malformed };
                let window = Window { highest: number, bitmap };
                self.unacknowledged.remove(|number| window.covers(number));
                Received::Nothing
            }
            _ => Received::Malformed,
        }
    }

    fn complete<M>(&mut self, number: u64, packet: Bytes) -> Received<M> {
        self.is_ack_due = true;
        if self.received.insert(number) { Received::Packet(packet) } else { Received::Nothing }
    }
}

fn transmit(connection: &Connection, number: u64, packet: &[u8]) {
    let number = number.to_be_bytes();
    if HEADER + packet.len() <= connection.max_datagram_size().unwrap_or(0) {
        return send(connection, &[&[WHOLE], &number, packet]);
    }
    // Every QUIC path carries 1200 bytes, and so half of the largest packet.
    let (first, second) = packet.split_at(packet.len() / 2);
    send(connection, &[&[FIRST_HALF], &number, first]);
    send(connection, &[&[SECOND_HALF], &number, second]);
}

fn send(connection: &Connection, parts: &[&[u8]]) {
    // The reader of the connection notices that it is closed.
    drop(connection.send_datagram(parts.concat().into()));
}

/// The numbers received lately, as in IPsec's anti-replay window (RFC 4303, section 3.4.3).
#[derive(Clone, Copy, Debug, Default)]
struct Window {
    highest: u64,
    /// Bit n stands for `highest - n`.
    bitmap: u128,
}

impl Window {
    /// Whether a number was received, or is too old to tell.
    fn covers(self, number: u64) -> bool {
        self.highest.checked_sub(number).is_some_and(|age| age >= 128 || (self.bitmap >> age) & 1 == 1)
    }

    /// Whether the number is new.
    fn insert(&mut self, number: u64) -> bool {
        if self.covers(number) {
            return false;
        }
        if number > self.highest {
            let ahead = number - self.highest;
            self.bitmap = if ahead < 128 { self.bitmap << ahead } else { 0 };
            self.highest = number;
        }
        self.bitmap |= 1 << (self.highest - number);
        true
    }
}
