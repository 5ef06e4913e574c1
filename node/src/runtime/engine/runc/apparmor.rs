//! Confines containers with AppArmor where the host has it, as Docker does.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::runtime::ErrorKind;

/// The profile's name.
pub const PROFILE: &str = "godwit-default";

/// Compiles and loads profiles.
pub const PARSER: &str = "apparmor_parser";

const SECURITYFS: &str = "/sys/kernel/security/apparmor";

/// Whether the kernel runs AppArmor.
pub fn is_enabled() -> bool {
    Path::new(SECURITYFS).exists()
}

/// Whether containers can be given [`PROFILE`].
pub fn is_loaded() -> bool {
    let profiles = fs::read_to_string(Path::new(SECURITYFS).join("profiles")).unwrap_or_default();
    profiles.lines().any(|line| line.split(' ').next() == Some(PROFILE))
}

/// Loads [`PROFILE`], in place of an earlier version of it. Does nothing without AppArmor.
pub async fn load() -> Result<(), ErrorKind> {
    if !is_enabled() {
        return Ok(());
    }
    let failed = |reason: String| ErrorKind::Program { program: PARSER, reason };
    let run = async {
        let mut parser = Command::new(PARSER);
        parser.args(["--replace", "--skip-cache"]).stdin(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut parser = parser.spawn()?;
        if let Some(mut stdin) = parser.stdin.take() {
            stdin.write_all(include_bytes!("apparmor.profile")).await?;
        }
        parser.wait_with_output().await
    };
    let output = run.await.map_err(|error| failed(error.to_string()))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
    }
}

/// Removes [`PROFILE`] from the kernel, if it is loaded.
pub fn unload() -> Result<(), ErrorKind> {
    let remove = Path::new(SECURITYFS).join(".remove");
    if is_loaded() { fs::write(&remove, PROFILE).map_err(ErrorKind::io("write", &remove)) } else { Ok(()) }
}
