//! Stores the revisions that wait for the end of a job's run, at most one for each job. `revisions/waiting.rs` installs them.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use godwit_api::caller::UserRole;
use godwit_api::operation::revision::RevisionOrder;
use godwit_config::storage::layout::WAITING_REVISIONS;
use godwit_os::file::WriteOptions;
use godwit_protocol::actor::Actor;
use godwit_protocol::bounded::Text;
use godwit_protocol::operator::Home;
use godwit_protocol::record::revision::Revision;
use godwit_protocol::{ContainerId, Signed};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

#[derive(Clone, Serialize, Deserialize)]
pub struct WaitingRevision {
    /// The order without its signature.
    pub order: RevisionOrder,
    pub signed: Signed<Revision>,
    /// The fields that differ from the present revision.
    pub changes: Vec<String>,
    pub user: OrderingUser,
    pub actor: Option<Actor>,
    /// Why the site has given it up.
    pub failure: Option<String>,
}

/// The user for whom a revision is admitted again when it is installed.
#[derive(Clone, Serialize, Deserialize)]
pub enum OrderingUser {
    Local { name: String, role: UserRole, tenant: Option<String> },
    Remote(Box<Home>, Text<128>),
}

/// The files, and their copy in memory. Clones share both.
#[derive(Clone)]
pub struct WaitingRevisions {
    directory: PathBuf,
    known: watch::Sender<BTreeMap<ContainerId, WaitingRevision>>,
    writing: Arc<Mutex<()>>,
}

impl WaitingRevisions {
    pub fn open(data_dir: &Path) -> Self {
        let (directory, mut known) = (data_dir.join(WAITING_REVISIONS), BTreeMap::new());
        for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
            let Ok(container) = entry.file_name().to_string_lossy().parse::<ContainerId>() else { continue };
            match fs::read(entry.path()).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
                Ok(waiting) => drop(known.insert(container, waiting)),
                Err(error) => tracing::warn!(%container, %error, "cannot read a job's waiting update: repeat it"),
            }
        }
        Self { directory, known: watch::Sender::new(known), writing: Arc::default() }
    }

    pub fn get(&self, container: ContainerId) -> Option<WaitingRevision> {
        self.known.borrow().get(&container).cloned()
    }

    pub fn all(&self) -> BTreeMap<ContainerId, WaitingRevision> {
        self.known.borrow().clone()
    }

    pub fn subscribe(&self) -> watch::Receiver<BTreeMap<ContainerId, WaitingRevision>> {
        self.known.subscribe()
    }

    /// Durably replaces or removes a job's revision, if the present one passes `is_meant`. Returns the replaced one.
    pub async fn replace_if(
        &self,
        container: ContainerId,
        is_meant: impl FnOnce(Option<&WaitingRevision>) -> bool + Send + 'static,
        new: Option<WaitingRevision>,
    ) -> io::Result<Option<WaitingRevision>> {
        let this = self.clone();
        let replace = move || -> io::Result<_> {
            let (_turn, old) = (this.writing.lock(), this.get(container));
            if !is_meant(old.as_ref()) {
                return Ok(None);
            }
            this.write(container, new.as_ref())?;
            this.known.send_modify(|known| match new {
                Some(new) => drop(known.insert(container, new)),
                None => drop(known.remove(&container)),
            });
            Ok(old)
        };
        tokio::task::spawn_blocking(replace).await?
    }

    fn write(&self, container: ContainerId, waiting: Option<&WaitingRevision>) -> io::Result<()> {
        let file = self.directory.join(container.to_string());
        match waiting {
            // The order has the job's environment and secrets.
            Some(waiting) => {
                DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
                godwit_os::file::write(&file, serde_json::to_vec(waiting)?, WriteOptions::DURABLE.mode(0o600))
            }
            None if file.exists() => fs::remove_file(file).and_then(|()| File::open(&self.directory)?.sync_all()),
            None => Ok(()),
        }
    }
}
