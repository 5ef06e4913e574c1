//! Post-copy: serves the pages that a restored process still lacks, in place of `criu lazy-pages` and CRIU's page
//! server.
//!
//! ```text
//!  source                                    target
//!  frozen tasks ──► Server ◄══ wire ══► Service ──► UFFDIO_COPY ──► restored tasks
//!                                        ▲    ▲                          │
//!                           Store ───────┘    └─ messages ─ guard ◄──────┘ userfaultfds (from CRIU), events
//! ```
//!
//! [`guard`] runs in its own process. It receives the userfaultfds from CRIU and keeps them open, so that a missing
//! page never reads as zeros, whichever process dies. [`Service`] fills pages from a local [`Store`] and from the
//! source, where [`Server`] reads them from the frozen tasks. `wire` defines the protocol between the two; [`image`]
//! reads which pages are missing from CRIU's images.
//!
//! The order at the target: start the guard process, [`Service::start`], CRIU's restore with lazy pages,
//! [`Service::protect`] before the tasks run, [`Service::wait`].
//!
//! On a kernel without userfaultfd CRIU hands over pidfds, and the service writes all pages while CRIU holds the tasks
//! (`task_memory`).
//!
//! Invariant: a page is filled with the content it had at the freeze, or its thread waits, or its task is dead.
//!
//! Limit: the kernel queues the events of two threads in the order in which they block, not in which they changed the
//! mappings. A program can lose pages if it moves a mapping with missing pages (`mremap`) to an address that another of
//! its threads is unmapping, before that call has returned.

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
mod task_memory;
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

static ZERO_PAGE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    // SAFETY: `sysconf` takes no pointers and has no preconditions.
    let size = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    vec![0; usize::try_from(size).expect("Linux knows its page size")]
});

/// This kernel's page size in bytes. CRIU's images, userfaultfd and the page protocols all count in it, so source and
/// target must have the same.
#[must_use]
pub fn page_size() -> u64 {
    page_bytes() as u64
}

/// [`page_size`] as a `usize`.
pub(crate) fn page_bytes() -> usize {
    ZERO_PAGE.len()
}

/// One page of zeros.
pub(crate) fn zero_page() -> &'static [u8] {
    &ZERO_PAGE
}

/// The size of `pages` pages in bytes. Saturates at `usize::MAX`, which is longer than any slice.
pub(crate) fn bytes(pages: u64) -> usize {
    usize::try_from(pages).unwrap_or(usize::MAX).saturating_mul(page_bytes())
}
