//! Builds the `LD_PRELOAD` library for CRIU from one file without dependencies. The crate embeds it, so a site installs
//! no extra file.

use std::env::{var, var_os};
use std::path::Path;
use std::process::Command;

fn main() {
    const SOURCE: &str = "src/criu/preload.rs";
    println!("cargo::rerun-if-changed={SOURCE}");
    println!("cargo::rerun-if-changed=src/criu/timestamp.rs");
    let given = |name| var_os(name).unwrap_or_else(|| panic!("cargo sets {name}"));
    let made = Command::new(given("RUSTC"))
        .args(["--crate-name", "preload", "--crate-type", "cdylib", "--edition", "2024"])
        .args(["-C", "opt-level=2", "-C", "panic=abort", "-C", "link-arg=-lc", "-C", "link-arg=-Wl,-z,defs"])
        .arg("--target")
        .arg(given("TARGET"))
        // Cross-compiling needs the target's linker.
        .args(var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .arg("-o")
        .arg(Path::new(&given("OUT_DIR")).join("preload.so"))
        .arg(SOURCE)
        .status();
    assert!(made.is_ok_and(|status| status.success()), "{SOURCE} does not compile");
}
