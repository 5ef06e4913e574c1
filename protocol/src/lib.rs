//! The records and messages that sites exchange, and the state machines that decide on offers, bids and handoffs.
//!
//! Everything here is pure: no clock, no IO, no random source, no floating point. Time is an argument and effects are
//! return values, so the node and the simulator run the same code.
//!
//! Invariant: this crate is `no_std`; a socket, a file or `Instant::now()` does not compile in it.
//! Invariant: replicated data holds integers only, so that all replicas compute the same results.

#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod attributes;
pub mod bounded;
pub mod codec;
pub mod id;
pub mod planted;
pub mod seats;
pub mod signed;
pub mod units;

pub mod actor;
pub mod application;
pub mod availability;
pub mod capacity;
pub mod cluster;
pub mod constraints;
pub mod container;
pub mod delay;
pub mod device;
pub mod fleet;
pub mod group;
pub mod hosting;
pub mod lan;
pub mod machine;
pub mod neighbourhood;
pub mod operator;
pub mod parameters;
pub mod profile;
pub mod protection;
pub mod report;
pub mod returns;
pub mod vehicle;
pub mod version;

pub mod ephemeral;
pub mod event;
pub mod record;
pub mod volume;
pub mod vote;

pub mod auction;
pub mod effect;
pub mod handoff;
pub mod policy;
pub mod site;
pub mod sleep;

pub use codec::{Malformed, decode, encode};
pub use event::Event;
pub use id::{
    ClientId, ContainerId, FleetId, Hash, ImageId, LayerId, MeshId, OfferId, OperatorId, ProfileId, RecordId, SiteId,
};
pub use record::Message;
pub use signed::{Forged, Signable, Signature, Signed, Verified};
pub use units::{Address, Bytes, Dbm, Epoch, MilliCpu, Millis, PerMille, Time};

/// Whether this build is one to rely on: no simulator's stand-in for signatures, no place for a planted bug.
pub const IS_SOUND: bool = cfg!(not(any(feature = "keyed-hash", feature = "planted")));
