//! Container engines: what a site asks of one, and the backends for Docker and for runc without a daemon.
//!
//! [`Runtime`] is message-shaped: its arguments and answers are owned and serializable, so that what needs root can move
//! into a process of its own, and another engine or another way of moving state is another implementation.
//!
//! A container that moves leaves its source and arrives at its target through a folder that holds everything that travels:
//!
//! ```text
//! source                                target
//! describe   spec.json, stdio.json      load_image   if the image is absent: see [`image`]
//! save_image the image                  prepare      creates the container from spec.json, and all but its processes
//! files      its files, while it runs                has them in their places, and keeps them up to date
//! ahead      memory, while it runs      receive      keeps it for the restore
//! freeze     images/, files-N, log/,    restore      applies the files' last changes, logs, and makes its processes,
//!            frozen.json, written last               without their memory; they have not run an instruction
//!                                       resume       lets them run
//! pages      their memory, on demand    fill         until they lack nothing
//! thaw       after an abort             discard      after an abort
//! release    after `Done`
//! ```
//!
//! The frozen processes stay at the source until the release: their memory is read there, and an abort lets them run on.
//!
//! Invariant: between [`Runtime::freeze`] and [`Runtime::route`] or [`Runtime::thaw`] nobody answers at the source for the
//! container's address: a reset from its kernel would end the connections that are to survive.
//! Invariant: no process of a container runs before [`Runtime::resume`] at the target, nor after [`Runtime::freeze`] at the
//! source unless [`Runtime::thaw`] was asked for, whoever dies.

mod blocking;
pub mod config;
pub mod containers;
pub(crate) mod disk;
pub mod doctor;
pub mod engine;
mod error;
pub mod image;
pub mod lazy;
pub mod logs;
pub mod migration;
pub mod network;
mod oci_runtime;
mod spec;
pub(crate) mod systemd;
pub(crate) mod teardown;
#[cfg(test)]
pub mod testing;
pub mod traits;
mod types;

#[doc(hidden)]
pub use crate::compat::runtime::*;

pub use doctor::Check;
pub use error::{Error, ErrorKind};
pub use network::{NextHop, Range};
pub use spec::{BadSpec, Deploy, Port, Protocol, Spec, is_volume};
pub use types::{
    Answer, Deployed, Description, Filled, Frozen, Layered, ListedContainer, LogLine, LogStream, Logs, Resumed, State,
    Usage,
};
