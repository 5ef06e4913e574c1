//! Dump and restore with CRIU, file synchronisation, and warm copies. Knows no container engine.

pub mod connections;
pub mod dump;
pub mod file_sync;
pub mod footprint;
pub(crate) mod foreign;
pub mod helpers;
pub mod preflight;
pub mod process;
pub(crate) mod rehearsal;
pub mod restore;
mod runtime_link;
pub mod saved;
pub(crate) mod slept;
pub(crate) mod throttle;
pub mod warm;
pub mod work_dir;

/// Whether a round of copying was smaller than the one before by at least three tenths, so that a further one is worth its time.
pub(crate) const fn has_gained(bytes_before: u64, bytes: u64) -> bool {
    bytes <= bytes_before / 10 * 7
}
