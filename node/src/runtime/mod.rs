//! Runs and migrates containers on this site, with Docker or with runc. Everything that needs root is here; [`traits`] is the
//! interface.
//!
//! A migration passes through a directory that holds everything to be transferred:
//!
//! ```text
//! source                                  target
//! describe      spec.json, stdio.json     load_image       if the image is absent: see [`image`]
//! save_image    the image                 prepare          creates the container, without processes,
//! files         file sync, while it runs                   and keeps its files in sync
//! send_precopy  memory, while it runs     begin_precopy    before `prepare`, so that memory and files arrive side by side
//!                                         receive_precopy  keeps the pages for the restore
//! freeze        images/, files-N, log,    restore          applies the last file changes and the log, and restores
//!               frozen.json, written last                  the processes, held before their first instruction
//!                                         resume           lets them run
//! pages         memory, on demand         await_postcopy   waits until they have all pages
//! thaw          after an abort            discard          after an abort
//! release       after `Done`
//! ```
//!
//! The frozen processes stay at the source until the release: post-copy reads their memory, and an abort resumes them.
//!
//! Invariant: from `freeze` until `route` or `thaw`, the source does not answer packets for the container's address. A reset from
//! its kernel would close the connections that must survive.
//! Invariant: whichever process dies, the container runs neither at the target before `resume`, nor at the source after `freeze`
//! unless `thaw` was called.
//! Invariant: imports point one way, from `lazy` through `containers` and `engine` down to `error`; `tests/local/layout.rs` has the
//! order.

pub(crate) mod admission;
mod blocking;
pub mod config;
pub mod containers;
pub(crate) mod disk;
pub mod doctor;
pub mod engine;
mod error;
pub mod exec;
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
    Answer, Deployed, Description, Filled, Frozen, Layered, ListedContainer, LogLine, LogStream, Logs, Movability,
    NamedImage, Resumed, State, Usage,
};
