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
pub mod warm;
pub mod work_dir;
