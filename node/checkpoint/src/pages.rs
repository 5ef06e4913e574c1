//! Serves the pages that a restored process still lacks, in place of `criu lazy-pages` and CRIU's page server.
//!
//! ```text
//!  source                                    target
//!  frozen tasks ──► Server ◄══ wire ══► Service ──► UFFDIO_COPY ──► restored tasks
//!                                        ▲    ▲                          │
//!                           Store ───────┘    └── notes ── guard ◄───────┘ userfaultfds (from CRIU), events
//! ```
//!
//! [`guard`] runs in a process of its own: it takes the userfaultfds from CRIU and holds them, so that missing pages are
//! never read as zeros, whoever dies. [`Service`] fills pages from a local [`Store`] and from the source, where [`Server`]
//! reads them from the frozen tasks. The bytes between the two are described in `wire`; the images that say which pages are
//! missing are read by [`image`].
//!
//! The order at the target: start the guard's process, [`Service::start`], CRIU's restore with lazy pages, [`Service::protect`]
//! before the tasks run, [`Service::wait`].
//!
//! Invariant: a page is filled with what it held when its task was frozen, or its thread waits, or its task is dead.
//!
//! One hole is the kernel's: events of two threads are queued in the order in which the threads come to wait, not in which
//! they changed the mappings. A program that moves a mapping (`mremap`) with missing pages to a place that another thread of
//! it is just unmapping, before that call has returned, can lose pages.

mod attach;
mod connection;
mod error;
mod event_page;
mod fetch;
mod fill;
pub(crate) mod frame;
pub mod guard;
mod guard_protocol;
pub mod image;
mod link;
pub mod prefetch;
mod push_window;
mod service;
pub mod shared;
mod source;
mod space;
mod state;
mod store;
mod takeover;
#[cfg(feature = "harness")]
pub(crate) mod testing;
mod uffd;
pub(crate) mod wire;
mod worker;

use std::sync::LazyLock;

pub use attach::{dismiss, guard_at};
pub use connection::{Close, Connect, Connection};
pub use error::{ServiceError, WireError};
pub use service::{Options, Service};
pub use source::{Ending, ServeError, Server};
pub use state::{Event, Progress};
pub use store::{MemoryStore, Store};
pub use takeover::RespawnGuard;

#[doc(hidden)]
pub use crate::compat::pages::*;

/// The smallest page size, in bytes.
#[deprecated(note = "kernels have other page sizes too: call `page_size`")]
pub const PAGE: u64 = 4096;

static ZERO_PAGE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    // SAFETY: takes and returns an integer.
    let size = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    vec![0; usize::try_from(size).expect("Linux knows its page size")]
});

/// This kernel's page size in bytes. CRIU's images, userfaultfd and the page protocols all count in it, so source and
/// target must have the same.
#[must_use]
pub fn page_size() -> u64 {
    page_bytes() as u64
}

/// [`page_size`], for sizes in memory.
pub(crate) fn page_bytes() -> usize {
    ZERO_PAGE.len()
}

/// One page of zeros.
pub(crate) fn zero_page() -> &'static [u8] {
    &ZERO_PAGE
}

/// Bytes of so many pages in memory. What does not fit there is more than any slice has.
pub(crate) fn bytes(pages: u64) -> usize {
    usize::try_from(pages).unwrap_or(usize::MAX).saturating_mul(page_bytes())
}
