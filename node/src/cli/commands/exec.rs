//! `godwit exec`: runs a command in a container, with this process's standard streams or terminal.

use std::convert::Infallible;
use std::io::{self, Read, Write};
use std::time::Duration;

use clap::Args;
use futures::{FutureExt, StreamExt};
use godwit_api::view::{Base64, Exec, ExecInput, ExecOutput, TerminalSize, json_line};
use godwit_project::client::{ApiClient, LINES_MAX};
use godwit_project::deployment::text::{plain, too_long};
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_protocol::bounded::List;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

/// The interval at which a standard input that does not block is read again.
const INPUT_POLL: Duration = Duration::from_millis(10);

/// Arguments of `godwit exec`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit exec redis redis-cli ping
  godwit exec -it cam sh
  godwit exec -i -u postgres db -- psql < dump.sql
The exit code is the command's. The command and its children are killed when godwit exits, and when the
container migrates.")]
pub struct ExecArgs {
    /// Container name, id or unique id prefix
    pub container: String,
    /// The program and its arguments
    #[arg(trailing_var_arg = true, required = true, value_name = "CMD")]
    pub command: Vec<String>,
    /// Pass the standard input to the command
    #[arg(long, short)]
    pub interactive: bool,
    /// Give the command a terminal
    #[arg(long, short)]
    pub tty: bool,
    /// Set an environment variable; KEY alone takes the value from this environment
    #[arg(long = "env", short, value_name = "KEY=VALUE", value_parser = input::variable)]
    pub env: Vec<String>,
    /// Run as this user, by name or number [default: the container's user]
    #[arg(long, short, value_name = "USER[:GROUP]")]
    pub user: Option<String>,
    /// The working directory [default: the container's]
    #[arg(long, short, value_name = "PATH")]
    pub workdir: Option<String>,
}

/// `godwit exec`. With `--json` it prints the lines of the API's response.
pub async fn exec(api: &ApiClient, args: ExecArgs, out: Out) -> Result<(), CliError> {
    let exec = Exec {
        command: List::new(args.command).map_err(|long| too_long("CMD", long))?,
        env: List::new(args.env).map_err(|long| too_long("--env", long))?,
        user: args.user.as_deref().map(|user| plain(user, "--user")).transpose()?,
        workdir: args.workdir.as_deref().map(|path| plain(path, "--workdir")).transpose()?,
        stdin: args.interactive,
        terminal: args.tty.then(terminal_size),
    };
    let (lines, request) = mpsc::channel(LINES_MAX);
    drop(lines.try_send(json_line(&exec)));
    let body = reqwest::Body::wrap_stream(ReceiverStream::new(request).map(Ok::<_, Infallible>));
    let path = ["v1", "containers", &args.container, "exec"];
    let mut output = api.exchange_lines::<ExecOutput>(&path, &[], body, "output of the command").await?;
    let _raw_mode = if args.tty && args.interactive && !out.json { RawMode::enter() } else { None };
    if args.tty {
        tokio::spawn(send_sizes(lines.clone()));
    }
    let (report_failure, input_failure) = oneshot::channel();
    if args.interactive {
        // A read of the standard input cannot be cancelled, and the runtime would wait for one of its own threads.
        let lines = lines.clone();
        std::thread::spawn(move || send_stdin(&lines).map_err(|error| report_failure.send(error)));
    }
    let mut input_failure = input_failure.fuse();
    while let Some(item) = tokio::select! {
        item = output.next() => item,
        Ok(source) = &mut input_failure => return Err(CliError::Io { what: "read the standard input".to_owned(), source }),
    } {
        let item = item?;
        if out.json && item != ExecOutput::KeepAlive {
            out.json_line(&item)?;
        }
        match item {
            ExecOutput::Stdout { data } if !out.json => print(io::stdout(), &data)?,
            ExecOutput::Stderr { data } if !out.json => print(io::stderr(), &data)?,
            ExecOutput::Exit { code: 0 } => return Ok(()),
            ExecOutput::Exit { code } => return Err(CliError::Exit(code)),
            ExecOutput::Error { problem } => return Err(ApiError::Refused(problem).into()),
            _ => {}
        }
    }
    Err(CliError::Verdict("the site ended the session before the command exited".to_owned()))
}

fn print(mut to: impl Write, data: &Base64) -> Result<(), CliError> {
    to.write_all(&data.0).and_then(|()| to.flush()).map_err(|source| CliError::Io { what: "print".to_owned(), source })
}

/// Sends the standard input until its end. After a read error it sends no end, which would mark the input as complete.
fn send_stdin(lines: &mpsc::Sender<String>) -> io::Result<()> {
    let mut buffer = vec![0; Base64::CHUNK];
    loop {
        let input = match io::stdin().read(&mut buffer) {
            Err(error) if matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock) => {
                std::thread::sleep(INPUT_POLL);
                continue;
            }
            Err(error) => return Err(error),
            Ok(0) => ExecInput::Eof,
            Ok(length) => ExecInput::Stdin { data: Base64(buffer[..length].to_vec()) },
        };
        if lines.blocking_send(input.to_line()).is_err() || matches!(input, ExecInput::Eof) {
            return Ok(());
        }
    }
}

async fn send_sizes(lines: mpsc::Sender<String>) {
    let Ok(mut changes) = signal(SignalKind::window_change()) else { return };
    while changes.recv().await.is_some() {
        drop(lines.send(ExecInput::Resize { size: terminal_size() }.to_line()).await);
    }
}

/// The size of this process's terminal, or the usual one without a terminal.
fn terminal_size() -> TerminalSize {
    let size = tcgetwinsize(io::stdout()).or_else(|_| tcgetwinsize(io::stdin())).ok().filter(|size| size.ws_row > 0);
    size.map_or(TerminalSize { rows: 24, columns: 80 }, |size| TerminalSize { rows: size.ws_row, columns: size.ws_col })
}

/// Keeps the terminal in raw mode until it is dropped, so that every key, Ctrl-C too, goes to the command.
struct RawMode(Termios);

impl RawMode {
    /// None if the standard input is not a terminal.
    fn enter() -> Option<Self> {
        let before = tcgetattr(io::stdin()).ok()?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw).ok().map(|()| Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _ = tcsetattr(io::stdin(), OptionalActions::Drain, &self.0);
    }
}
