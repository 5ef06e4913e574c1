//! The `godwit-runtime` program: see [`godwit_oci`]. Under another name it is the supervisor of a baseline.

use std::process::ExitCode;

fn main() -> ExitCode {
    #[cfg(target_arch = "x86_64")]
    if let Some(code) = godwit_baseline::main() {
        return code;
    }
    godwit_oci::cli::main()
}
