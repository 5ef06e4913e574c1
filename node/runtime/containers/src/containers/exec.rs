//! Derives the process of an exec session from the container's OCI bundle.

use std::path::Path;

use godwit_options::error::chain;
use godwit_protocol::ContainerId;
use oci_spec::runtime::{Process, Spec as Bundle};

use super::Containers;
use crate::blocking::on_thread;
use crate::engine::runc::resolve_user;
use crate::exec::{self, ExecSession, ExecSpec, RuncContainer};
use crate::{ErrorKind, State};

impl Containers {
    pub(super) async fn exec_in(
        &self,
        container: ContainerId,
        spec: ExecSpec,
        turn: exec::Turn,
    ) -> Result<ExecSession, ErrorKind> {
        let found = self.expect(container).await?;
        if self.is_frozen(container) {
            return Err(ErrorKind::Frozen);
        }
        let init = found.pid.filter(|_| found.state == State::Running).ok_or(ErrorKind::NotRunning)?;
        let (bundle, wanted) = (self.engine.bundle(&found)?, spec.clone());
        let process = on_thread(move || {
            let bundle = Bundle::load(bundle).map_err(|error| ErrorKind::Unsupported(chain(&error)))?;
            let base = bundle.process().clone();
            let base = base.ok_or_else(|| ErrorKind::Unsupported("the container's bundle has no process".into()))?;
            process_of(base, wanted, Path::new(&format!("/proc/{init}/root")))
        })
        .await?;
        let (records, id) = self.engine.runc_name(&found)?;
        let target = RuncContainer { records, id, init };
        let run = self.config.run.clone();
        // In a task of its own, because a start that is cancelled midway would leave a process that nobody ends.
        tokio::spawn(async move { exec::start(&run, &target, &process, &spec, turn).await }).await?
    }
}

/// The container's first process with the session's changes. It keeps the capabilities, limits and AppArmor profile.
fn process_of(mut process: Process, spec: ExecSpec, root: &Path) -> Result<Process, ErrorKind> {
    if let Some(name) = &spec.user {
        let user = resolve_user(root, name).map_err(|error| match error {
            ErrorKind::Unsupported(_) => {
                ErrorKind::Program { program: "exec", reason: format!("the container has no user or group `{name}`") }
            }
            other => other,
        })?;
        process.set_user(user);
    }
    if let Some(directory) = spec.workdir {
        process.set_cwd(directory.into());
    }
    let mut env = process.env().clone().unwrap_or_default();
    for variable in spec.terminal.map(|_| "TERM=xterm".to_owned()).into_iter().chain(spec.env) {
        env.retain(|earlier| earlier.split('=').next() != variable.split('=').next());
        env.push(variable);
    }
    process.set_args(Some(spec.command)).set_env(Some(env)).set_terminal(Some(spec.terminal.is_some()));
    Ok(process)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_overrides_user_directory_and_variables_and_keeps_the_capabilities() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("etc")).unwrap();
        std::fs::write(root.path().join("etc/passwd"), "app:x:70:71::/:/bin/sh\n").unwrap();
        let mut base = Process::default();
        base.set_env(Some(vec!["A=1".into(), "AB=2".into()]));
        let spec = |user: &str| ExecSpec {
            command: vec!["id".into()],
            env: vec!["A=3=4".into()],
            user: Some(user.into()),
            workdir: Some("/data".into()),
            stdin: false,
            terminal: Some((24, 80)),
        };
        let process = process_of(base.clone(), spec("app"), root.path()).unwrap();
        assert_eq!(process.env().as_deref().unwrap(), ["AB=2", "TERM=xterm", "A=3=4"]);
        assert_eq!((process.user().uid(), process.user().gid()), (70, 71));
        assert_eq!((process.cwd().to_str(), process.capabilities()), (Some("/data"), base.capabilities()));
        let refused = process_of(base, spec("nobody"), root.path()).unwrap_err().to_string();
        assert!(refused.contains("no user or group `nobody`"), "{refused}");
    }
}
