//! Brings up a container that this site has taken over, and ends one that was taken from it.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;

use godwit_ledger::failover::Input;
use godwit_ledger::wal::replace;
use godwit_protocol::{ContainerId, RecordId};
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::Protector;
use crate::clock::now;
use crate::daemon::Host;
use crate::daemon::handoff::Known;
use crate::error::chain;
use crate::runtime::migration::saved::Unpacked;
use crate::runtime::{Error, Spec, State};
use crate::storage::layout::{ACTIVATED, HOMES, STANDBY};

/// Writes a file that only its owner reads, and syncs it.
fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    path.parent().map_or(Ok(()), |directory| DirBuilder::new().recursive(true).mode(0o700).create(directory))?;
    replace(path, content).map(drop).map_err(|error| error.source)
}

/// Keeps a new container's specification at its home, from which `godwit abandon --restart` starts it anew.
pub(in crate::daemon) fn remember_home(data: &Path, spec: &Spec) {
    let (container, json) = (spec.deploy.container, spec.to_json().map_err(io::Error::other));
    if let Err(error) =
        json.and_then(|json| write_private(&data.join(HOMES).join(container.to_string()), json.as_bytes()))
    {
        warn!(%container, %error, "cannot keep a specification: the container cannot be started anew if its site is lost");
    }
}

pub(in crate::daemon) fn forget_home(data: &Path, container: ContainerId) {
    let _ = fs::remove_file(data.join(HOMES).join(container.to_string()));
}

impl Host {
    pub(super) fn activate(&mut self, container: ContainerId, record: RecordId) {
        let (protector, known) = (Arc::clone(&self.failover.protector), self.known(&container, true));
        let has_copy = self.ledger.state().takeover(&container).is_some_and(|taken| taken.checkpoint.is_some());
        self.tasks.start_other(container, async move {
            let up = protector.bring_up(container, known, has_copy).await.and_then(|how| {
                let noted = write_private(&protector.path(ACTIVATED, container), record.to_string().as_bytes());
                noted.map(|()| how).map_err(|error| format!("cannot note the takeover: {error}"))
            });
            protector.tell(move |host| host.activated(container, record, up));
        });
    }

    fn activated(&mut self, container: ContainerId, record: RecordId, up: Result<String, String>) {
        let (name, is_up) = (self.history.container(&container), up.is_ok());
        match &up {
            Ok(how) => info!(%container, %name, how, "brought up a container of a lost site"),
            Err(why) => warn!(%container, %name, why, "cannot bring up a container of a lost site"),
        }
        let (step, detail) = up.clone().map_or_else(|why| ("failed", why), |how| ("recovered", how));
        self.history.takeover_step(record, step, now(), self.me, detail);
        self.note_fault(container, up.err());
        self.failover.activated.extend(is_up.then_some(container));
        self.enqueue_failover(Input::Activated(container, record, is_up));
        self.resumed(container);
        if self.ledger.state().container(&container).is_none() {
            // It was removed meanwhile.
            let runtime = Arc::clone(&self.context.runtime);
            self.tasks.start_other(container, async move { drop(runtime.discard(container, true).await) });
        }
    }

    pub(super) fn evict(&mut self, container: ContainerId) {
        let protector = Arc::clone(&self.failover.protector);
        self.tasks.start_other(container, async move {
            let evicted = protector.evict(container).await;
            let is_gone =
                evicted.inspect_err(|error| warn!(%container, %error, "cannot end a container's old copy")).is_ok();
            protector.tell(move |host| {
                host.routes.not_coming(container);
                host.enqueue_failover(Input::Evicted(container, is_gone));
            });
        });
    }
}

impl Protector {
    /// Says how the container came up, or why it has not.
    async fn bring_up(&self, container: ContainerId, known: Known, has_copy: bool) -> Result<String, String> {
        if let Some(isolation) = &known.isolation {
            isolation.enforce().await.map_err(|error| chain(&error))?;
        }
        let check = |spec: &Spec| match known.mismatch(spec) {
            Some(what) => Err(format!("the {what} in its specification differs from the ledger's")),
            None if spec.deploy.container != container => Err("the specification is another container's".to_owned()),
            None => Ok(()),
        };
        if !has_copy {
            let json = fs::read_to_string(self.path(HOMES, container));
            let spec = Spec::from_json(&json.map_err(|error| format!("its home has no specification of it: {error}"))?);
            let spec = spec.map_err(|error| chain(&error))?;
            check(&spec)?;
            return self
                .start_anew(spec)
                .await
                .map(|()| "started anew from its image".to_owned())
                .map_err(|error| chain(&error));
        }
        let (_turn, store) = (self.stores.seize(container).await, self.path(STANDBY, container));
        let unpacked = spawn_blocking(move || Unpacked::open(&store)).await.map_err(|error| error.to_string())?;
        let checkpoint = Arc::new(unpacked.map_err(|cause| cause.to_string())?);
        check(&checkpoint.spec)?;
        self.make_ready(container, &checkpoint).await?;
        let recover = |with_memory| self.runtime.recover(Arc::clone(&checkpoint), known.address, with_memory);
        let mut how = "restarted with its last files".to_owned();
        if checkpoint.has_memory() {
            match recover(true).await {
                Ok(()) => return Ok("resumed from its last checkpoint".to_owned()),
                Err(error) if error.cause.is_unclear() => return Err(error.to_string()),
                Err(error) => how = format!("{how}, because it could not be resumed: {}", error.cause),
            }
        }
        recover(false).await.map(|()| how).map_err(|error| error.to_string())
    }

    async fn start_anew(&self, spec: Spec) -> Result<(), Error> {
        let (runtime, container) = (&self.remote.runtime, spec.deploy.container);
        if runtime.state(container).await? != State::Running {
            runtime.discard(container, true).await?;
            runtime.deploy_image(spec.deploy, spec.image.id).await?;
        }
        Ok(())
    }

    pub(super) async fn evict(&self, container: ContainerId) -> Result<(), Error> {
        let _slot = self.end_session(container).await;
        if let Some(kept) = self.runtime.evict(container).await? {
            self.tell(move |host| {
                let problem =
                    format!("{} was taken from this site while it was away", host.history.container(&container));
                host.alert(
                    problem,
                    format!("its last files here are in {}: delete them when they are not needed", kept.display()),
                );
            });
        }
        Ok(())
    }
}
