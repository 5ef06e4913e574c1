//! The harness of the end-to-end tests and benchmarks: the lab, its sites, the `godwit` processes and the workload.
//!
//! It uses only a user's interfaces: the `godwit` command with `--json`, the site's API, the lab's command and the
//! workload's responses. Only [`registrar`] speaks the sites' own protocol, to submit records that no command does.
//!
//! Invariant: this library does not depend on the crate `godwit`, so a change of the daemon compiles no test again.

pub mod application;
pub mod artifacts;
pub mod baseline;
pub mod chance;
pub mod chaos;
pub mod crowd;
pub mod damage;
pub mod events;
pub mod flash;
pub mod fleet;
pub mod genesis;
pub mod inspect;
pub mod keepers;
pub mod kubernetes;
pub mod lab;
pub mod large;
pub mod mesh;
pub mod network;
pub mod node;
pub mod profiler;
pub mod protection;
pub mod provider;
pub mod records;
pub mod registrar;
pub mod road;
mod script;
pub mod setup;
pub mod sleep;
pub mod store;
mod unforeseen;
pub mod upgrade;
pub mod vehicle;
pub mod view;
pub mod wait;
mod watch;
pub mod workload;

pub use lab::{Lab, Site};
pub use mesh::Mesh;
pub use node::Node;
pub use workload::Workload;
