//! Confines containers with AppArmor where the host has it, as Docker does.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::ErrorKind;

/// The profile's name.
pub const PROFILE: &str = "godwit-default";

/// Compiles and loads profiles.
pub const PARSER: &str = "apparmor_parser";

const SECURITYFS: &str = "/sys/kernel/security/apparmor";

/// The directory in which the parser finds includes and ABIs.
const INCLUDES: &str = "/etc/apparmor.d";

/// The ABI for which the profile is written. In those after 4.0, `network` does not allow UNIX sockets.
const ABI: &str = "abi/3.0";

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
            stdin.write_all(profile(Path::new(INCLUDES)).as_bytes()).await?;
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

/// The profile's text. AppArmor 2 has no ABIs, and refuses a profile that names one.
fn profile(includes: &Path) -> String {
    let abi = if includes.join(ABI).exists() { format!("abi <{ABI}>,\n") } else { String::new() };
    abi + include_str!("apparmor.profile")
}

/// Removes [`PROFILE`] from the kernel, if it is loaded.
pub fn unload() -> Result<(), ErrorKind> {
    let remove = Path::new(SECURITYFS).join(".remove");
    if is_loaded() { fs::write(&remove, PROFILE).map_err(ErrorKind::io("write", &remove)) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_profile_pins_its_abi_where_the_host_has_that() {
        let includes = tempfile::tempdir().unwrap();
        assert!(!profile(includes.path()).contains("abi <"));
        fs::create_dir(includes.path().join("abi")).unwrap();
        fs::write(includes.path().join(ABI), "").unwrap();
        assert!(profile(includes.path()).starts_with("abi <abi/3.0>,\n"));
    }
}
