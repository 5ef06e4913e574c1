//! Pre-copy: transfers memory while its processes run, so that only recently written pages are missing after the
//! freeze.
//!
//! ```text
//!  source                                                   target
//!  running tasks ──► dirty::Tree ──► Sender ══ frames ══► Receiver ──► pages in memory
//!                                      ▲ ╚═══ received ════╝              │
//!  Sender::pause, the freeze,          │                                  ▼
//!  Sender::finish ─────────────────── Final ───── by the images ───► Receiver::finish ──► a pages::Store
//! ```
//!
//! [`Sender`] copies all tracked memory, then the dirty pages in rounds, until the rounds converge
//! ([`Rounds`](crate::dirty::Rounds)). After that it sends only pages that were written and have since gone cold. Once
//! the tasks are frozen, [`Sender::finish`] lists the sent pages that are still valid, in a few milliseconds and
//! without reading memory. That list, [`Final`], is sent with the images. [`Receiver::finish`] combines it with the
//! received pages into a store for the page service, which fetches the rest from the source.
//!
//! Shared anonymous memory is pre-copied too. Writes to it cannot be tracked, so the page service has the source
//! confirm each page (`shared_memory`).
//!
//! A task is identified by its pid in CRIU's images, which is its innermost one. `wire` defines the frames. Their
//! running hash, the *transcript*, is part of [`Final`], so a signature on that covers every page.
//!
//! A page that is sent again may go as a `patch`: only its blocks that have changed.
//!
//! A target may start with [`WarmPages`] from an earlier stay or attempt. It lists their hashes, and the source sends
//! references in place of pages with the same content.
//!
//! If the connection breaks, both sides fail, and the handoff continues without the received pages. They can serve
//! another pre-copy as warm pages.
//!
//! Invariant: a page in the store has its content at the freeze. A failure costs pages, never the tasks: dropping the
//! [`Sender`] leaves the processes unchanged.

#![cfg_attr(test, expect(clippy::single_range_in_vec_init, reason = "a list of one range is meant"))]

mod arena;
mod copies;
mod dedup;
mod outcome;
mod patch;
mod receiver;
mod sender;
mod shared_memory;
#[cfg(feature = "harness")]
pub(crate) mod testing;
mod warm;
mod wire;

use std::io;
use std::time::Duration;

use crate::dirty;
use crate::pages::WireError;

pub use arena::Arena;
pub use outcome::{Final, Valid};
pub use receiver::{Limits, Receiver};
pub use sender::{Options, Progress, Sender, SharedComparison, Tail};
pub use shared_memory::Sent;
pub use warm::WarmPages;

/// Why a pre-copy failed. The handoff continues without its pages.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection is lost, or the other side breaks the protocol.
    #[error("transfer memory by pre-copy")]
    Wire(#[from] WireError),
    /// Dirty page tracking of the process tree failed.
    #[error("track the memory of the processes")]
    Track(#[from] dirty::Error),
    /// A thread or the compressor cannot be created.
    #[error("start the pre-copy")]
    Start(#[source] io::Error),
    /// The received frames do not match the transcript hash in the source's [`Final`].
    #[error("the pre-copied pages do not match the source's transcript")]
    Transcript,
    /// The last pages did not come in time.
    #[error("the pre-copy stream did not end within {} ms", .0.as_millis())]
    Late(Duration),
    /// The bytes do not decode as a [`Final`].
    #[error("the source's final pre-copy record is malformed: {0}")]
    Malformed(&'static str),
    /// The pre-copy was dropped or has already ended.
    #[error("the pre-copy has ended")]
    Ended,
}
