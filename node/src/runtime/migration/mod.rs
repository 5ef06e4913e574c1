//! Dump and restore with CRIU, and file synchronisation. Knows no container engine.

pub mod dump;
pub mod file_sync;
pub mod helpers;
pub mod preflight;
pub mod process;
pub mod restore;
pub mod work_dir;
