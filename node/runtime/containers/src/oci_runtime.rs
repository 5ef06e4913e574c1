//! Locates `godwit-runtime`, the OCI runtime through which both engines restore containers.

use std::path::PathBuf;

/// The program's name.
pub const PROGRAM: &str = "godwit-runtime";

/// What to do if it is missing.
pub const INSTALL: &str = "install Godwit again: its package and `cargo install` both put godwit-runtime beside godwit";

/// Our OCI runtime: beside this program, as both are installed, or in the search path.
#[must_use]
pub fn program() -> Option<PathBuf> {
    let beside = std::env::current_exe().ok().and_then(|own| Some(own.parent()?.join(PROGRAM)));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = beside.into_iter().chain(std::env::split_paths(&path).map(|directory| directory.join(PROGRAM)));
    found.into_iter().find(|program| program.is_file())
}
