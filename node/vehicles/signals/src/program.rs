//! Runs `iw` and `mmcli` with a time limit and bounded output, and paces their measurements.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use godwit_os::deadline::program::{RunError, within};
use tokio::process::Command;

use crate::{Error, Sample, Samples};

/// The pause between two measurements of a radio.
const INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a failure, which keeps a missing radio from flooding the log.
pub const RETRY: Duration = Duration::from_secs(3);

/// A busy modem takes seconds to answer.
const WAIT: Duration = Duration::from_secs(10);

/// A scan prints about 4 KB for each access point.
const OUTPUT_MAX: u64 = 2 << 20;

/// An external program.
pub struct Program {
    name: &'static str,
    /// The Debian package that has it.
    package: &'static str,
    /// Arguments that precede those of each call.
    leading: Vec<String>,
}

impl Program {
    pub fn new(name: &'static str, package: &'static str) -> Self {
        Self { name, package, leading: Vec::new() }
    }

    /// A shell script in place of the program.
    #[cfg(test)]
    pub fn mock(script: &str) -> Self {
        Self { name: "sh", package: "dash", leading: ["-c", script, "mock"].map(str::to_owned).into() }
    }

    /// The standard output of a successful call.
    pub async fn output(&self, arguments: &[&str]) -> Result<String, Error> {
        let mut command = Command::new(self.name);
        command.args(&self.leading).args(arguments).env("LC_ALL", "C").stdin(Stdio::null());
        let reason = match within(WAIT, &mut command).output_max(OUTPUT_MAX).output().await {
            Ok(output) if output.status.success() => return Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            Ok(output) => match String::from_utf8_lossy(&output.stderr).lines().next() {
                Some(line) => line.chars().take(300).collect(),
                None => output.status.to_string(),
            },
            Err(RunError::Io(error)) if error.kind() == io::ErrorKind::NotFound => {
                format!("the program is not in the PATH: install the package {}", self.package)
            }
            Err(RunError::OutputTooLong(bytes)) => format!("the output exceeds {} MiB", bytes >> 20),
            Err(error) => error.to_string(),
        };
        Err(self.error(arguments, reason))
    }

    pub fn error(&self, arguments: &[&str], reason: String) -> Error {
        Error::Program { command: format!("{} {}", self.name, arguments.join(" ")), reason }
    }
}

/// Sends a measurement and waits until the next is due. False once the receiver is gone.
pub async fn deliver(samples: &Samples, measured: Result<Sample, Error>) -> bool {
    let pause = if measured.is_ok() { INTERVAL } else { RETRY };
    samples.send(measured).await.is_ok() && tokio::time::timeout(pause, samples.closed()).await.is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_failure_of_a_program_names_its_cause() {
        for (program, cause) in [
            (Program::new("/nonexistent/iw", "iw"), "install the package iw"),
            (Program::mock("echo 'command failed: No such device (-19)' >&2; exit 237"), "No such device"),
            (Program::mock("exit 3"), "exit status: 3"),
            (Program::mock("exec yes"), "exceeds 2 MiB"),
        ] {
            let error = program.output(&["dev"]).await.unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
