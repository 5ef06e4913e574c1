//! `godwit-runtime`: runc, but for a container that a site takes over, whose annotations name the handoff.

use std::convert::Infallible;
use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use oci_spec::runtime::Spec;

use crate::arguments::{Asked, Call};
use crate::restore::{Error, restore};
use crate::{ANNOTATION, AWAITED, anchor};

/// Runs the program with this process's arguments.
#[must_use]
pub fn main() -> ExitCode {
    if let Some(ward) = std::env::var(anchor::WARD).ok().and_then(|pid| pid.parse().ok()) {
        anchor::second(ward);
        return ExitCode::SUCCESS;
    }
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let call = Call::of(&arguments);
    let log = match &call {
        Some(Call::Restore(asked) | Call::Create(asked)) => asked.log.clone(),
        Some(Call::Start(made)) => made.log.clone(),
        None => None,
    };
    match call.and_then(ours) {
        Some(Ok(code)) => code.into(),
        Some(Err(error)) => {
            let why = format!("godwit: {}", error.chain());
            eprintln!("{why}");
            if let Some(log) = &log {
                report(log, &why);
            }
            ExitCode::FAILURE
        }
        None => {
            let Err(error) = runc(&arguments);
            eprintln!("godwit-runtime: start runc: {error}; is it installed, and in the PATH?");
            ExitCode::FAILURE
        }
    }
}

/// Does what is asked for, if it is about a container that a site takes over, and gives the exit code.
fn ours(call: Call) -> Option<Result<u8, Error>> {
    match call {
        Call::Restore(asked) => {
            let (spec, handoff) = handoff(&asked)?;
            Some(restore(&asked, &spec, &handoff).map(|()| 0))
        }
        Call::Create(asked) => {
            let (spec, handoff) = handoff(&asked)?;
            if let Some(holder) = std::env::var(anchor::HOLDER).ok().and_then(|pid| pid.parse().ok()) {
                return Some(anchor::stay(&asked, &spec, &handoff, holder));
            }
            handoff.join(AWAITED).exists().then(|| anchor::create(&asked, &handoff).map(|()| 0))
        }
        Call::Start(made) => Some(anchor::start(&made)?.map(|()| 0)),
    }
}

/// The folder in which a site waits for this container.
fn handoff(asked: &Asked) -> Option<(Spec, PathBuf)> {
    let spec = Spec::load(asked.bundle.join("config.json")).ok()?;
    let folder = PathBuf::from(spec.annotations().as_ref()?.get(ANNOTATION)?);
    folder.is_absolute().then_some((spec, folder))
}

fn runc(arguments: &[OsString]) -> Result<Infallible, std::io::Error> {
    Err(Command::new("runc").args(arguments).exec())
}

/// As runc writes it, so that the engine shows it to whoever asked.
fn report(log: &Path, why: &str) {
    let line = serde_json::json!({ "level": "error", "msg": why });
    if let Ok(mut file) = OpenOptions::new().append(true).create(true).open(log) {
        // Nobody is left to be told.
        let _ = writeln!(file, "{line}");
    }
}
