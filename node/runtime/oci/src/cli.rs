//! The entry point of `godwit-runtime`: executes runc, unless the container's annotations name a handoff.

use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use godwit_checkpoint::supervisor::Supervisor;
use oci_spec::runtime::Spec;

use crate::arguments::{Call, CreateArgs, StartArgs, exec_target};
use crate::restore::{Error, restore};
use crate::{ANNOTATION, AWAITED, HANDOFF_LINK, anchor, baseline, cni, endpoint, fence, pod, remount};

/// Runs the program with this process's arguments.
pub fn main() -> ExitCode {
    if std::env::args_os().next().is_some_and(|program| Path::new(&program).ends_with(cni::PLUGIN)) {
        return cni::main();
    }
    if let Some(ward) = std::env::var(anchor::WARD).ok().and_then(|pid| pid.parse().ok()) {
        anchor::take_name();
        anchor::second(ward);
        return ExitCode::SUCCESS;
    }
    let mut arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    if let [hook, marker] = &arguments[..]
        && let Some((purpose, outcome)) = run_hook(hook, Path::new(marker))
    {
        return match outcome {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("godwit: cannot {purpose} the container: {error}");
                ExitCode::FAILURE
            }
        };
    }
    crate::host_programs::prefer(&arguments);
    let call = Call::of(&arguments);
    let log = match &call {
        Some(Call::Restore(args) | Call::Create(args)) => args.log.clone(),
        Some(Call::Start(made)) => made.log.clone(),
        None => None,
    };
    match call.and_then(ours) {
        Some(Ok(code)) => code.into(),
        Some(Err(error)) => {
            let why = format!("godwit: {}", error.chain());
            // An anchor's standard error is the container's log, which a stopped container keeps after its start is cancelled.
            if !matches!(error, Error::Cancelled) || std::env::var_os(anchor::HOLDER).is_none() {
                eprintln!("{why}");
            }
            if let Some(log) = &log {
                report(log, &why);
            }
            ExitCode::FAILURE
        }
        None if enters_sleeper(&arguments) => {
            let why = "godwit: the container sleeps: use `godwit exec`, or `godwit wake` it first";
            eprintln!("{why}");
            arguments.windows(2).filter(|pair| pair[0] == "--log").for_each(|pair| report(Path::new(&pair[1]), why));
            ExitCode::FAILURE
        }
        None => {
            if let Err(error) = prepare_exec(&mut arguments) {
                eprintln!("godwit: join the supervisor of the container's baseline: {error}");
                return ExitCode::FAILURE;
            }
            let Err(error) = runc(&arguments);
            eprintln!("godwit-runtime: start runc: {error}; is it installed, and in the PATH?");
            ExitCode::FAILURE
        }
    }
}

/// Runs the hook of this name, if there is one. Returns its purpose with its outcome.
fn run_hook(name: &OsStr, marker: &Path) -> Option<(&'static str, std::io::Result<()>)> {
    match name.to_str()? {
        fence::HOOK => Some(("fence", fence::enclose(marker))),
        endpoint::HOOK => Some(("connect", endpoint::apply(marker))),
        _ => None,
    }
}

/// Handles a call for a container that a site manages, and returns the exit code. `None` leaves the call to runc.
fn ours(call: Call) -> Option<Result<u8, Error>> {
    match call {
        Call::Restore(args) => {
            if let Some(error) = complete_bundle(&args, true) {
                return Some(Err(error));
            }
            let (spec, handoff) = handoff(&args.bundle)?;
            Some(restore(&args, &spec, &handoff).map(|()| 0))
        }
        Call::Create(args) => {
            if let Some(holder) = std::env::var(anchor::HOLDER).ok().and_then(|pid| pid.parse().ok()) {
                let (spec, handoff) = handoff(&args.bundle)?;
                anchor::take_name();
                return Some(anchor::stay(&args, &spec, &handoff, holder));
            }
            match pod::admit(Path::new(pod::TICKETS), &args) {
                Ok(pod::Subject::Ours) => {}
                Ok(pod::Subject::NoPod) => {
                    if let Some(error) = complete_bundle(&args, false) {
                        return Some(Err(error));
                    }
                }
                Ok(pod::Subject::Other) => return None,
                Err(error) => return Some(Err(Error::Io("create a Pod's container", error))),
            }
            let (spec, handoff) = handoff(&args.bundle)?;
            if handoff.join(AWAITED).exists() {
                return Some(anchor::create(&args, &handoff).map(|()| 0));
            }
            if let Err(error) = fence::add_hook(&args.bundle, &handoff) {
                return Some(Err(Error::Io("add the hook for the fence", error)));
            }
            let supervised = baseline::start(baseline::directory_of(&spec)?).and_then(Supervisor::enlist_self);
            supervised.err().map(|error| Err(Error::Io(baseline::STARTING, error)))
        }
        Call::Start(made) => match pod::start(Path::new(pod::TICKETS), &made.root.join(&made.id)) {
            Ok(true) => Some(anchor::wake(&made).map(|()| 0)),
            Ok(false) => Some(anchor::start(&made).or_else(|| add_lan_address(&made).map(Err))?.map(|()| 0)),
            Err(error) => Some(Err(Error::Io("start a Pod's container", error))),
        },
    }
}

/// Gives a container that runc is about to start its LAN address, if it has one.
fn add_lan_address(made: &StartArgs) -> Option<Error> {
    let state = crate::state::of(&made.root, Path::new(&made.id)).ok()?;
    let (_, handoff) = handoff(Path::new(crate::state::label(&state, "bundle")?))?;
    let applied = crate::lan::apply_marker(&handoff, u32::try_from(state["init_process_pid"].as_u64()?).ok()?);
    applied.err().map(|error| Error::Io("add the LAN address", error))
}

/// Whether the call is an `exec` in a ready sleeper, whose checkpoint a change of its files would void.
fn enters_sleeper(arguments: &[OsString]) -> bool {
    exec_target(arguments).is_some_and(|(root, id)| anchor::is_detached(&Path::new(&arguments[root]).join(id)))
}

/// For `exec --process`, joins the container's supervisor and its time namespace, and adapts runc's arguments.
fn prepare_exec(arguments: &mut [OsString]) -> std::io::Result<()> {
    let Some((index, id)) = exec_target(arguments) else { return Ok(()) };
    let root = Path::new(&arguments[index]);
    // runc reports a container that it does not know.
    let Ok(state) = crate::state::of(root, id) else { return Ok(()) };
    baseline::join(&state)?;
    if let Some(inside) = crate::clock::enter(root, id, state) {
        arguments[index] = inside.into();
    }
    Ok(())
}

/// Rewrites the volume mounts, the network namespace, the baseline and the devices of a container that a site manages.
fn complete_bundle(args: &CreateArgs, is_restore: bool) -> Option<Error> {
    let (_, handoff) = handoff(&args.bundle)?;
    if let Err(error) = crate::member::apply(&args.bundle, &handoff) {
        return Some(Error::Io("join the container's group", error));
    }
    if let Err(error) = endpoint::add_hook(&args.bundle, &handoff, &args.id) {
        return Some(Error::Io("add the hook for the network", error));
    }
    let is_arriving = handoff.join(AWAITED).exists() || is_restore;
    if let Err(error) = remount::apply(&args.bundle, is_arriving) {
        return Some(Error::Io("mount the volumes", error));
    }
    if let Err(error) = baseline::apply(&args.bundle, &handoff) {
        return Some(Error::Io("prepare the container's baseline", error));
    }
    crate::devices::apply(&args.bundle, &handoff).err().map(|error| Error::Io("add the devices", error))
}

/// The container's OCI specification and its handoff directory, in which the site listens.
fn handoff(bundle: &Path) -> Option<(Spec, PathBuf)> {
    let spec = Spec::load(bundle.join("config.json")).ok()?;
    let annotated = spec.annotations().as_ref().and_then(|annotations| annotations.get(ANNOTATION));
    let dir = annotated.map(PathBuf::from).or_else(|| linked(&spec))?;
    dir.is_absolute().then_some((spec, dir))
}

/// The target of [`HANDOFF_LINK`]. `/etc/hostname` is mounted from the site's or Docker's directory for the container.
fn linked(spec: &Spec) -> Option<PathBuf> {
    let hostname = spec.mounts().as_ref()?.iter().find(|mount| mount.destination() == Path::new("/etc/hostname"))?;
    std::fs::read_link(hostname.source().as_ref()?.with_file_name(HANDOFF_LINK)).ok()
}

fn runc(arguments: &[OsString]) -> Result<Infallible, std::io::Error> {
    Err(Command::new("runc").args(arguments).exec())
}

/// Appends an error to the log in runc's format, so that the engine shows it to the user.
fn report(log: &Path, why: &str) {
    // One write: the anchor and the engine's call report to the same file at the same time.
    let line = format!("{}\n", serde_json::json!({ "level": "error", "msg": why }));
    if let Ok(mut file) = OpenOptions::new().append(true).create(true).open(log) {
        // A failure to log cannot be reported anywhere.
        let _ = file.write_all(line.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_are_reported_at_the_same_time_stay_valid_json() {
        let log = tempfile::NamedTempFile::new().unwrap();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..500).for_each(|_| report(log.path(), "godwit: \"called off\"")));
            }
        });
        let text = std::fs::read_to_string(log.path()).unwrap();
        assert_eq!(text.lines().filter(|line| serde_json::from_str::<serde_json::Value>(line).is_ok()).count(), 2_000);
    }

    #[test]
    fn without_an_annotation_the_handoff_is_found_by_a_link_in_dockers_directory() {
        let directory = tempfile::tempdir().unwrap();
        let mount = serde_json::json!({ "destination": "/etc/hostname", "source": directory.path().join("hostname") });
        let spec = serde_json::from_value(serde_json::json!({ "ociVersion": "1.0.2", "mounts": [mount] })).unwrap();
        assert_eq!(linked(&spec), None);
        std::os::unix::fs::symlink("/run/godwit/containers/7", directory.path().join(HANDOFF_LINK)).unwrap();
        assert_eq!(linked(&spec), Some("/run/godwit/containers/7".into()));
    }
}
