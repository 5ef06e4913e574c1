//! A client of CRIU's RPC that holds a dump before it ends, and a restore before the first instruction runs.
//!
//! One `criu swrk` process serves one request. It is started in advance ([`Criu::worker`]), since starting takes a few
//! milliseconds. At certain points it sends a notification and waits for the reply; delaying the reply holds it:
//!
//! ```text
//! caller                      criu                      tasks
//!  |  DUMP ------------------->|  PTRACE_SEIZE, parasite ->| frozen
//!  |<------------- post-dump --|  images are complete      | frozen, memory readable
//!  |        (Held)             |  waits                    |
//!  |  commit: SIGKILL -------->x  SIGKILL ---------------->x
//!  |  or abort: failure ------>|  connections, detach ---->| resume unchanged
//!
//!  |  RESTORE ---------------->|  fork, memory, files ---->| in CRIU's restorer
//!  |<---------- post-restore --|  waits                    | have run no instruction
//!  |        (HeldRestore)      |                           |
//!  |  release: success ------->|  credentials, sigreturn ->| run
//!  |  or cancel: failure ----->|  SIGKILL ---------------->x
//! ```
//!
//! A restore is held at `post-restore`, not `pre-resume` (CRIU 4.2, `restore_root_task` in `criu/cr-restore.c`). At
//! both points no task has run its own code. At `post-restore` the tasks wait in CRIU's restorer, connections are still
//! in repair mode, and anything but a success reply, including the caller's death, makes CRIU kill them. At
//! `pre-resume` connections are live again, and CRIU *ignores* a failure: the tasks would run after the caller died.
//!
//! **Keep packets away** from the network namespace for the whole of a dump, and until a restore is released (take the
//! link down, or queue them). CRIU's own network lock is off because it costs 9-50 ms, and the kernel acknowledges data
//! that reaches a socket in repair mode: data sent to a held dump would count as received, and be lost with it.
//!
//! If a process dies while a dump is held:
//!
//! | process | [`Held`] alone | in a [`holder`] |
//! | --- | --- | --- |
//! | the caller | CRIU resumes the tasks | the tasks stay frozen; reconnect |
//! | CRIU | the tasks resume with broken connections | the tasks stay frozen; an abort ends repair mode |
//! | the holder | | SIGSTOP keeps the tasks frozen: [`Tree`] kills or resumes them |
//!
//! All calls block until their deadline at most, plus the few seconds that killing a hung CRIU takes.
//!
//! Invariant: knows nothing of containers, engines and ledgers. Unless documented otherwise, a failed dump leaves the
//! source running, and a failed restore leaves no process behind.

mod aio;
mod confined;
mod dump;
pub mod elapsed;
mod error;
mod excluded_memory;
pub mod holder;
mod log;
pub mod packed;
mod protobuf;
mod reservations;
mod restore;
mod rights;
mod rpc;
mod seccomp;
mod shared;
mod socket;
pub mod socket_bundle;
mod stopped;
pub(crate) mod tcp;
#[cfg(feature = "harness")]
pub(crate) mod testing;
mod timers;
pub(crate) mod timestamp;
mod tree;
mod version;
mod watches;
mod worker;

pub use dump::{Dump, Dumper, Held, Ready};
pub use error::Error;
pub use restore::{Awaiting, HeldRestore, Restore};
pub use tcp::StaleConnections;
pub use tree::Tree;
pub(crate) use tree::inner_pid;
pub use version::{Criu, MIN_VERSION, Version};
pub use watches::watched;
pub use worker::{Inherit, Worker};
