//! Gives a program its instructions on its standard input.

use std::io::{self, Write};
use std::process::{Command, Stdio};

/// Runs a program with this input, and waits for it. Blocks.
///
/// # Errors
/// If it cannot be started or fails: its name, and what it wrote to standard error.
pub fn feed(program: &str, arguments: &[&str], input: &str) -> io::Result<()> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{program}: {error}"));
    let mut child =
        Command::new(program).args(arguments).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(named)?;
    let written = child.stdin.take().map_or(Ok(()), |mut pipe| pipe.write_all(input.as_bytes()));
    let output = child.wait_with_output()?;
    let said = || io::Error::other(String::from_utf8_lossy(&output.stderr).trim());
    if output.status.success() { written } else { Err(said()) }.map_err(named)
}
