//! Runs a program to its end within a deadline.
//!
//! Invariant: the program gets SIGKILL when the deadline passes, a pipe fails, or the future is dropped. Its children do not.

use std::io;
use std::path::Path;
use std::process::{ExitStatus, Output, Stdio};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{ChildStdin, Command};

use super::scaled;

/// A program did not run to its end. An exit code other than 0 is not an error.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The program could not be started, or one of its pipes failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The program was killed after this time.
    #[error("no answer within {} s", .0.as_secs())]
    Deadline(Duration),
    /// The program wrote more than this many bytes to one stream.
    #[error("the output exceeds {0} bytes")]
    OutputTooLong(u64),
}

/// A command with its deadline.
#[derive(Debug)]
#[must_use]
pub struct TimedCommand<'a> {
    command: &'a mut Command,
    deadline: Duration,
    input: &'a [u8],
    output_max: u64,
}

/// Gives a command a deadline, which is used as it is: pass it through [`scaled`] if it depends on the machine.
pub fn within(deadline: Duration, command: &mut Command) -> TimedCommand<'_> {
    TimedCommand { command, deadline, input: &[], output_max: u64::MAX }
}

impl<'a> TimedCommand<'a> {
    /// Writes these bytes to the program's standard input, and closes it. By default that stream is as the command has it.
    pub fn input(self, input: &'a [u8]) -> Self {
        self.command.stdin(Stdio::piped());
        Self { input, ..self }
    }

    /// Limits standard output and standard error to this many bytes each.
    pub fn output_max(self, output_max: u64) -> Self {
        Self { output_max, ..self }
    }

    /// Runs the program, and captures its standard output and standard error.
    ///
    /// # Errors
    /// [`RunError`].
    pub async fn output(self) -> Result<Output, RunError> {
        self.command.stdout(Stdio::piped()).stderr(Stdio::piped());
        self.run().await
    }

    /// Runs the program with the output streams that the command has, by default those of this process.
    ///
    /// # Errors
    /// [`RunError`].
    pub async fn status(self) -> Result<ExitStatus, RunError> {
        Ok(self.run().await?.status)
    }

    async fn run(self) -> Result<Output, RunError> {
        let mut child = self.command.kill_on_drop(true).spawn()?;
        let finish = async {
            // The pipes are served together: a program may fill one before it has drained another.
            let ((), stdout, stderr) = tokio::try_join!(
                write(child.stdin.take(), self.input),
                read(child.stdout.take(), self.output_max),
                read(child.stderr.take(), self.output_max),
            )?;
            Ok(Output { status: child.wait().await?, stdout, stderr })
        };
        tokio::time::timeout(self.deadline, finish).await.map_err(|_| RunError::Deadline(self.deadline))?
    }
}

async fn write(pipe: Option<ChildStdin>, input: &[u8]) -> Result<(), RunError> {
    if let Some(mut pipe) = pipe {
        pipe.write_all(input).await?;
    }
    Ok(())
}

async fn read(pipe: Option<impl AsyncRead + Unpin>, bytes_max: u64) -> Result<Vec<u8>, RunError> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes).await?;
    }
    if bytes.len() as u64 > bytes_max { Err(RunError::OutputTooLong(bytes_max)) } else { Ok(bytes) }
}

/// What a program prints if it succeeds within so much time.
///
/// # Errors
/// Why it does not, in its own words if it has any.
pub async fn output_of(program: &Path, arguments: &[&str], most: Duration) -> Result<String, String> {
    match within(scaled(most), Command::new(program).args(arguments)).output().await {
        Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        Ok(output) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Err(RunError::Deadline(_)) => Err("no answer".to_owned()),
        Err(error) => Err(format!("{}: {error}", program.display())),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);
    const SHORT: Duration = Duration::from_millis(50);

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[tokio::test]
    async fn both_streams_and_the_exit_code_are_returned() {
        let output = within(LONG, &mut shell("printf out; printf err >&2; exit 3")).output().await.unwrap();
        assert_eq!((output.status.code(), output.stdout, output.stderr), (Some(3), b"out".to_vec(), b"err".to_vec()));
        assert_eq!(within(LONG, &mut shell("exit 4")).status().await.unwrap().code(), Some(4));
    }

    #[tokio::test]
    async fn input_is_written_and_closed_even_if_it_is_larger_than_the_pipes() {
        for input in [Vec::new(), vec![7; 4 << 20]] {
            assert!(within(LONG, &mut Command::new("cat")).input(&input).output().await.unwrap().stdout == input);
        }
    }

    #[tokio::test]
    async fn a_missing_program_keeps_its_cause() {
        let error = within(LONG, &mut Command::new("/nonexistent/program")).output().await.unwrap_err();
        assert!(matches!(&error, RunError::Io(cause) if cause.kind() == io::ErrorKind::NotFound), "{error}");
    }

    #[tokio::test]
    async fn each_stream_may_reach_its_limit_but_not_exceed_it() {
        assert_eq!(within(LONG, &mut shell("printf 1234")).output_max(4).output().await.unwrap().stdout, b"1234");
        for script in ["printf 12345", "exec yes", "exec yes >&2"] {
            let error = within(LONG, &mut shell(script)).output_max(4).output().await.unwrap_err();
            assert!(matches!(error, RunError::OutputTooLong(4)), "{script}: {error}");
        }
    }

    #[tokio::test]
    async fn the_deadline_covers_input_that_is_never_read() {
        let error = within(SHORT, &mut shell("exec sleep 60")).input(&vec![7; 4 << 20]).output().await.unwrap_err();
        assert!(matches!(error, RunError::Deadline(SHORT)), "{error}");
    }

    #[tokio::test]
    async fn a_program_is_killed_at_its_deadline_or_when_its_caller_gives_up() {
        for (deadline, caller) in [(SHORT, LONG), (LONG, SHORT)] {
            let (started, (reader, writer)) = (Instant::now(), io::pipe().unwrap());
            let ran =
                tokio::time::timeout(caller, within(deadline, shell("exec sleep 60").stdout(writer)).status()).await;
            assert!(matches!(ran, Err(_) | Ok(Err(RunError::Deadline(SHORT)))), "{ran:?}");
            // The pipe ends when the program does.
            io::read_to_string(reader).unwrap();
            assert!(started.elapsed() < LONG);
        }
    }
}
