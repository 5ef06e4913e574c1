//! Parses the engine's runc command line, to recognise the calls that this runtime may handle itself.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Args, Parser, Subcommand};

/// A runc command that this runtime may handle itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// `restore`: restores a container, whose checkpoint may not have arrived yet.
    Restore(CreateArgs),
    /// `create`: creates a container, which may be the target of a handoff.
    Create(CreateArgs),
    /// `start`: starts a created container.
    Start(StartArgs),
}

/// The arguments of `create` and `restore`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateArgs {
    /// runc's global options, to repeat in further calls of runc.
    pub globals: Vec<OsString>,
    /// runc's state directory.
    pub root: PathBuf,
    /// The log file from which the engine reads error messages.
    pub log: Option<PathBuf>,
    /// The directory of `config.json`.
    pub bundle: PathBuf,
    /// The file from which the engine reads the init process's pid.
    pub pid_file: PathBuf,
    /// The engine's id of the container.
    pub id: String,
}

/// The arguments of `start`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartArgs {
    /// runc's state directory.
    pub root: PathBuf,
    /// The log file from which the engine reads error messages.
    pub log: Option<PathBuf>,
    /// The engine's id of the container.
    pub id: String,
}

/// The options of runc that engines pass. A call with any other option is left to runc.
#[derive(Parser)]
#[command(disable_help_flag = true, disable_help_subcommand = true)]
struct Line {
    #[arg(long, default_value = "/run/runc")]
    root: PathBuf,
    #[arg(long)]
    log: Option<PathBuf>,
    #[arg(long)]
    log_format: Option<OsString>,
    #[arg(long)]
    debug: bool,
    #[arg(long)]
    systemd_cgroup: bool,
    #[arg(long)]
    rootless: Option<OsString>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Restore(Restore),
    Create(Create),
    Start {
        id: String,
    },
    #[command(external_subcommand)]
    Other(#[expect(dead_code, reason = "runc reads them itself")] Vec<OsString>),
}

/// The arguments that `create` and `restore` share.
#[derive(Args)]
struct New {
    #[arg(long, short, default_value = ".")]
    bundle: PathBuf,
    #[arg(long)]
    pid_file: Option<PathBuf>,
    #[arg(long)]
    console_socket: Option<PathBuf>,
    #[arg(long)]
    no_pivot: bool,
    id: String,
}

#[derive(Args)]
#[command(disable_help_flag = true)]
struct Restore {
    #[command(flatten)]
    new: New,
    #[arg(long)]
    image_path: Option<PathBuf>,
    #[arg(long)]
    work_path: Option<PathBuf>,
    #[arg(long)]
    parent_path: Option<PathBuf>,
    #[arg(long, short)]
    detach: bool,
    #[arg(long)]
    no_subreaper: bool,
    #[arg(long)]
    tcp_established: bool,
    #[arg(long)]
    ext_unix_sk: bool,
    #[arg(long)]
    shell_job: bool,
    #[arg(long)]
    file_locks: bool,
    #[arg(long)]
    manage_cgroups_mode: Option<OsString>,
}

#[derive(Args)]
#[command(disable_help_flag = true)]
struct Create {
    #[command(flatten)]
    new: New,
    #[arg(long)]
    no_new_keyring: bool,
}

/// For a call of `exec --process`: the index of runc's state directory among the arguments, and the container's id.
pub(crate) fn exec_target(arguments: &[OsString]) -> Option<(usize, &Path)> {
    let position = |wanted: &str| arguments.iter().position(|argument| argument == wanted);
    let (root, exec, _) = (position("--root")? + 1, position("exec")?, position("--process")?);
    Some((root, Path::new(arguments.last().filter(|_| root < exec)?)))
}

impl Call {
    /// Parses runc's arguments, without the program name. `None` for calls that are left to runc: other commands, unknown
    /// options, a restore in the foreground, and a container with a terminal.
    #[must_use]
    pub fn of(arguments: &[OsString]) -> Option<Self> {
        let program = OsString::from("runc");
        let line = Line::try_parse_from(std::iter::once(program).chain(arguments.iter().map(long))).ok()?;
        let (root, log) = (line.root, line.log);
        let parse = |command: &str, New { bundle, pid_file, console_socket, id, .. }: New| {
            let globals = arguments.iter().take_while(|argument| *argument != command).cloned().collect();
            let (root, log, pid_file) = (root.clone(), log.clone(), pid_file?);
            console_socket.is_none().then_some(CreateArgs { globals, root, log, bundle, pid_file, id })
        };
        match line.command {
            Command::Restore(Restore { detach: true, new, .. }) => parse("restore", new).map(Self::Restore),
            Command::Create(Create { new, .. }) => parse("create", new).map(Self::Create),
            Command::Start { id } => Some(Self::Start(StartArgs { root, log, id })),
            Command::Restore(_) | Command::Other(_) => None,
        }
    }
}

/// Turns `-no-subreaper` into `--no-subreaper`: runc's Go parser accepts both forms, and containerd uses both.
fn long(argument: &OsString) -> OsString {
    match argument.to_str() {
        Some(text) if text.starts_with('-') && !text.starts_with("--") && text.len() > 2 => format!("-{text}").into(),
        _ => argument.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(line: &str) -> Option<Call> {
        let arguments: Vec<OsString> = line.split_whitespace().map(OsString::from).collect();
        Call::of(&arguments)
    }

    const GLOBALS: &str = "--root /run/docker/runtime-runc/moby --log /b/log.json --log-format json";

    #[test]
    fn what_containerd_asks_for_is_understood() {
        let expected = CreateArgs {
            globals: GLOBALS.split(' ').map(OsString::from).collect(),
            root: "/run/docker/runtime-runc/moby".into(),
            log: Some("/b/log.json".into()),
            bundle: "/b".into(),
            pid_file: "/b/init.pid".into(),
            id: "4711".into(),
        };
        let restore = "restore --image-path /b/criu --work-path /b/work --detach --pid-file /b/init.pid -no-subreaper --bundle /b 4711";
        assert_eq!(call(&format!("{GLOBALS} {restore}")), Some(Call::Restore(expected.clone())));
        let create = "create --bundle /b --pid-file /b/init.pid 4711";
        assert_eq!(call(&format!("{GLOBALS} {create}")), Some(Call::Create(expected.clone())));
        let made = StartArgs { root: expected.root, log: expected.log, id: expected.id };
        assert_eq!(call(&format!("{GLOBALS} start 4711")), Some(Call::Start(made)));
    }

    #[test]
    fn everything_else_is_runcs() {
        for line in [
            "",
            "--version",
            "--root /r state 4711",
            // A container named `restore` is not mistaken for the command.
            "--root /r delete restore",
            // An unknown option may change runc's behaviour, so the call is left to runc.
            "--root /r restore --bundle /b --pid-file /p --detach --unheard-of 4711",
            "--root /r create --bundle /b --pid-file /p --unheard-of 4711",
            "--root /r restore --bundle /b --detach 4711",
            "--root /r restore --bundle /b --pid-file /p 4711",
            "--root /r restore --bundle /b --pid-file /p --detach --console-socket /c 4711",
            "--root /r create --bundle /b --pid-file /p --console-socket /c 4711",
            "--root /r create --bundle /b 4711",
        ] {
            assert_eq!(call(line), None, "{line}");
        }
    }
}
