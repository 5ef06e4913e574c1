//! The link between a vehicle and a site: IP packets and signed messages in QUIC datagrams.
//!
//! ```text
//!  application ─► TUN ─► godwit-client ══ QUIC ══► gateway ─► (overlay to the owner) ─► tunnel ─► container
//! ```
//!
//! Both ends keep each packet until the other acknowledges it. After a handover they send the unacknowledged ones
//! again, so that a connection waits for the radio gap and not for TCP's retransmission timeout.
//!
//! Non-goal: reliable or exactly-once delivery. A packet that is lost between handovers stays lost, and one whose
//! acknowledgement a handover cuts off arrives twice.
//!
//! Invariant: a packet passes only between a client and a container that names it.
//! Invariant: a view does not grow with the changes of the validators.

pub mod backlog;
pub mod channel;
pub mod directory;
pub mod enrolment;
pub mod gateway;
pub mod join;
pub mod message;
pub mod packet;
pub mod transport;
pub mod view;
