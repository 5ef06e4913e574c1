//! The check of the program that writes backups.

use tokio::process::Command;

use super::check::{CheckResult, Verdict};

/// The oldest version that works.
const OLDEST: [u32; 2] = [0, 14];

/// Warns if restic is absent or too old. A site needs it only for backups.
pub async fn check() -> CheckResult {
    let output = Command::new("restic").arg("version").output().await.map(|output| output.stdout).unwrap_or_default();
    let text = String::from_utf8_lossy(&output);
    let version = text.split(' ').nth(1).unwrap_or("not installed");
    if version.split('.').map_while(|number| number.parse::<u32>().ok()).ge(OLDEST) {
        return CheckResult::new("restic", true, version, "");
    }
    let found = format!("{version}, and backups need 0.14 or newer");
    CheckResult { verdict: Verdict::Warn, ..CheckResult::new("restic", false, found, "apt-get install restic") }
}
