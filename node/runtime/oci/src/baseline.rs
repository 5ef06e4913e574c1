//! Starts the supervisor of a container with a baseline, and puts runc under it.
//!
//! The site asks for a supervisor by the file `RUN/baselines/ID.plan`. Each `create` makes the supervisor's directory,
//! `RUN/baselines/ID`, anew. The supervisor traces runc itself, and so has each process of the container from its first instruction.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use godwit_checkpoint::supervisor::{CPUINFO, NAME, PLAN, SOCKET, Supervisor};
use oci_spec::runtime::Spec;
use serde_json::{Value, json};

/// The directory of the plans and of the supervisors' directories, in the site's run directory.
pub const SUPERVISORS: &str = "baselines";

/// The extension of a plan.
pub const PLANNED: &str = "plan";

/// The step that an error of [`start`] names.
pub(crate) const STARTING: &str = "start the supervisor of the container's baseline";

/// The annotation that names the directory of a container's supervisor. Kubernetes allows no `:` in a key, so no Pod can set it.
const ANNOTATION: &str = "org.godwit:supervisor";

/// The directory of the supervisor that a completed bundle names.
#[must_use]
pub fn directory_of(spec: &Spec) -> Option<&Path> {
    spec.annotations().as_ref()?.get(ANNOTATION).map(Path::new)
}

/// Makes the supervisor's directory and adds it to the bundle, if the container with this handoff directory has a plan.
pub(crate) fn apply(bundle: &Path, handoff: &Path) -> io::Result<()> {
    let Some((all, id)) = handoff.parent().zip(handoff.file_name()) else { return Ok(()) };
    let directory = all.with_file_name(SUPERVISORS).join(id);
    if directory.exists() {
        godwit_os::disk::remove_tree(&directory)?;
    }
    let plan = match fs::read(directory.with_extension(PLANNED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        plan => plan?,
    };
    DirBuilder::new().mode(0o700).create(&directory)?;
    fs::write(directory.join(PLAN), plan)?;
    let (cpuinfo, path) = (directory.join(CPUINFO), bundle.join("config.json"));
    File::create(&cpuinfo)?.set_permissions(Permissions::from_mode(0o444))?;
    let mut config: Value = serde_json::from_slice(&fs::read(&path)?)?;
    let options = ["rbind", "rprivate", "ro"];
    let bind = json!({ "destination": "/proc/cpuinfo", "type": "bind", "source": cpuinfo, "options": options });
    crate::member::replace(&mut config["mounts"], "destination", bind);
    config["annotations"][ANNOTATION] = json!(directory);
    fs::write(path, config.to_string())
}

/// Starts a supervisor in a directory that has its plan. It exits once it has neither a client nor a process to trace.
///
/// # Errors
/// If it does not start.
pub fn start(directory: &Path) -> io::Result<Supervisor> {
    let (listener, log) = (UnixListener::bind(directory.join(SOCKET))?, directory.join("log"));
    let supervisor = Supervisor::at(directory)?;
    Command::new("/proc/self/exe")
        .arg0(NAME)
        .arg(directory)
        .env(godwit_os::deadline::VARIABLE, godwit_os::deadline::scale().to_string())
        .stdin(OwnedFd::from(listener))
        .stdout(Stdio::null())
        .stderr(File::create(&log)?)
        .spawn()?;
    let explain = |error| io::Error::other(format!("{error}: {}", fs::read_to_string(&log).unwrap_or_default().trim()));
    supervisor.ping().map_err(explain).map(|()| supervisor)
}

/// Puts this process under the supervisor of the container with this state of runc, if it has one.
pub(crate) fn join(state: &Value) -> io::Result<()> {
    let directory = crate::state::label(state, ANNOTATION);
    directory.map_or(Ok(()), |directory| Supervisor::at(directory.as_ref())?.enlist_self())
}
