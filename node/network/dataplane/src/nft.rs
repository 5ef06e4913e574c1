//! Runs the `nft` program, and writes its sets.

use std::fmt::Display;
use std::process::Output;
use std::time::Duration;

use godwit_os::deadline::program::{RunError, within};
use godwit_os::deadline::scaled;
use tokio::process::Command;

use crate::Error;

/// The firewall waits for its lock; longer than this and something is stuck.
pub(super) const FIREWALL_DEADLINE: Duration = Duration::from_secs(15);

/// Applies a ruleset atomically.
pub async fn apply(rules: &str) -> Result<(), Error> {
    if rules.is_empty() {
        return Ok(());
    }
    run(&["-f", "-"], rules).await.map(drop)
}

/// Applies a ruleset in the network namespace of a process.
pub async fn apply_inside(pid: u32, rules: &str) -> Result<(), Error> {
    output(Command::new("nsenter").args(["--target", &pid.to_string(), "--net", "nft", "-f", "-"]), rules)
        .await
        .map(drop)
}

/// Runs `nft` with `input` on its standard input, and returns its output.
pub async fn run(arguments: &[&str], input: &str) -> Result<String, Error> {
    output(Command::new("nft").args(arguments), input).await
}

/// The family and name of each table, such as `ip nat`.
pub(crate) async fn tables() -> Result<Vec<String>, Error> {
    let listed = run(&["list", "tables"], "").await?;
    Ok(listed.lines().filter_map(|line| line.strip_prefix("table ")).map(str::to_owned).collect())
}

/// Lists the table of this family and name with an option of `nft`; none if it does not exist.
pub(crate) async fn table(option: &str, name: &str) -> Result<Option<String>, Error> {
    let ended = execute(Command::new("nft").args([option, "list", "table", name]), "").await?;
    if !ended.status.success() && String::from_utf8_lossy(&ended.stderr).contains("No such file or directory") {
        return Ok(None);
    }
    stdout(&ended).map(Some)
}

async fn output(command: &mut Command, input: &str) -> Result<String, Error> {
    stdout(&execute(command, input).await?)
}

async fn execute(command: &mut Command, input: &str) -> Result<Output, Error> {
    let ran = within(scaled(FIREWALL_DEADLINE), command).input(input.as_bytes()).output().await;
    ran.map_err(|error| match error {
        RunError::Deadline(deadline) => Error::Deadline(deadline),
        error => Error::Network(format!("run nft: {error}; install nftables")),
    })
}

fn stdout(output: &Output) -> Result<String, Error> {
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(Error::Network(format!("nft: {}", String::from_utf8_lossy(&output.stderr).trim())))
}

/// Declares a named set or map, which may be empty.
pub(super) fn set(kind: &str, name: &str, types: &str, elements: impl IntoIterator<Item = impl Display>) -> String {
    let mut elements = elements.into_iter().peekable();
    let elements = if elements.peek().is_some() { format!("elements = {}\n", list(elements)) } else { String::new() };
    format!("{kind} {name} {{\ntype {types}\n{elements}}}\n")
}

pub(super) fn list(elements: impl IntoIterator<Item = impl Display>) -> String {
    format!("{{ {} }}", elements.into_iter().map(|element| element.to_string()).collect::<Vec<_>>().join(", "))
}
