//! A helper process that holds a dump, so that the tasks stay frozen if the site or CRIU dies.
//!
//! [`run`] is its main function; the program that uses this crate offers it as a hidden subcommand. [`Holder`] is its
//! client, which may die and [connect](Holder::connect) again:
//!
//! ```text
//! godwit                         holder                        criu, tasks
//!  |  prepare ------------------->|  starts CRIU -------------->|
//!  |  dump ---------------------->|  dumps, pins -------------->| frozen
//!  |<------------------- held ----|                             |
//!  x                              |  waits without limit        | stay frozen
//!  |  connect, status ----------->|                             |
//!  |<------------------- held ----|                             |
//!  |  commit, or abort ---------->|  kills, or resumes -------->| gone, or run
//!  |<--------------- committed ---|                             |
//!  |  quit ---------------------->x
//! ```
//!
//! The holder serves one client at a time. A decision is final: a commit after an abort, or the reverse, is refused,
//! and repeating it gives the same reply. The holder never decides by itself, however long it waits.
//!
//! If the holder dies, CRIU releases the tasks, and a SIGSTOP sent beforehand keeps them frozen. The socket is then
//! dead; [`Tree::again`](super::Tree::again) finds the tasks, to commit ([`kill`](super::Tree::kill)) or to abort
//! ([`recover`](super::Tree::recover)).
//!
//! A service manager that kills all of a service's processes when the main one exits kills the holder too: the service
//! needs `KillMode=process`.

mod client;
mod server;
mod wire;

pub use client::{Holder, Status};
pub use server::run;
