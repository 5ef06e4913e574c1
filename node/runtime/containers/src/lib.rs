//! Runs and migrates containers on this site, with Docker, runc or the kubelet of a Kubernetes node. [`traits`] is the interface,
//! [`containers`] implements it for every engine, and [`engine`] has what differs between them.
//!
//! A live migration passes through two directories, one with the specification and one with the checkpoint. Files and memory are
//! streamed beside them:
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
//! The frozen processes stay at the source until the release: post-copy reads their memory, and an abort resumes them. A stateless
//! container takes no files or memory along: `freeze` stops it, and `resume` starts it from its image. A group takes each step with
//! all its members.
//!
//! Invariant: from `freeze` until `route` or `thaw`, the source does not answer packets for the container's address. A reset from
//! its kernel would close the connections that must survive.
//! Invariant: whichever process dies, the container runs neither at the target before `resume`, nor at the source after `freeze`
//! unless `thaw` was called.
//! Invariant: imports point one way, from `lazy` through `containers` and `engine` down to `spec`; `tests/local/layout.rs` has the
//! order.

pub mod admission;
pub mod api_socket;
pub mod blocking;
pub mod config;
pub mod containers;
pub mod disk;
pub mod doctor;
pub mod engine;
mod error;
pub mod exec;
pub mod image;
pub mod lazy;
pub mod logs;
pub mod migration;
pub mod monitor;
mod oci_runtime;
mod spec;
pub mod systemd;
pub mod teardown;
pub mod traits;
pub mod tree_move;
mod types;

pub use doctor::Check;
pub use error::{Error, ErrorKind};
pub use godwit_dataplane::{NextHop, Range};
pub use godwit_layer::missed_change;
pub use spec::{BadSpec, Deploy, Port, Protocol, Spec, is_volume};
pub use types::{
    Answer, Deployed, Description, Filled, Frozen, Layered, ListedContainer, LogLine, LogStream, Logs, Movability,
    NamedImage, Resumed, State, Usage,
};
