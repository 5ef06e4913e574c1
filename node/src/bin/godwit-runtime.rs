//! The `godwit-runtime` program: see [`godwit_oci`].

use std::process::ExitCode;

fn main() -> ExitCode {
    godwit_oci::cli::main()
}
