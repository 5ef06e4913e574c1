//! Runs the `nft` program.

use std::process::Stdio;
use std::time::Duration;

use godwit_deadline::scaled;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::runtime::ErrorKind;

/// The firewall waits for its lock; longer than this and something is stuck.
pub(super) const FIREWALL_DEADLINE: Duration = Duration::from_secs(15);

/// Applies a ruleset atomically.
pub(in crate::runtime) async fn apply(rules: &str) -> Result<(), ErrorKind> {
    run(&["-f", "-"], rules).await.map(drop)
}

/// Runs `nft` with `input` on its standard input, and returns its output.
pub(in crate::runtime) async fn run(arguments: &[&str], input: &str) -> Result<String, ErrorKind> {
    let mut command = Command::new("nft");
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let run = async {
        let mut nft = command.spawn()?;
        if let Some(mut stdin) = nft.stdin.take() {
            stdin.write_all(input.as_bytes()).await?;
        }
        nft.wait_with_output().await
    };
    let ran = tokio::time::timeout(scaled(FIREWALL_DEADLINE), run)
        .await
        .map_err(|_| ErrorKind::Deadline(scaled(FIREWALL_DEADLINE)))?;
    let output = ran.map_err(|error| ErrorKind::Network(format!("run nft: {error}; install nftables")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(ErrorKind::Network(format!("nft: {}", String::from_utf8_lossy(&output.stderr).trim())))
}
