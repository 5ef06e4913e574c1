//! Finds out what a checkpoint is to have of one container: its running processes, its sleep, or only its files.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use godwit_pack::{Id, Sender, write_directory};
use godwit_protocol::ContainerId;
use godwit_protocol::container::Kind;
use godwit_protocol::machine::ProcessNeeds;

use crate::containers::Containers;
use crate::containers::checkpoint_dir::IMAGES;
use crate::containers::needs::NeedsBook;
use crate::containers::sleep::{Sleep, SleepCheckpoint};
use crate::containers::source::FreezeRecord;
use crate::engine::Container;
use crate::migration::process::Init;
use crate::{ErrorKind, Spec, State};

/// One container of a checkpoint, with only the volumes that it carries.
pub(super) struct SavedMember {
    pub container: ContainerId,
    pub found: Container,
    pub spec: Spec,
    /// None if it has exited or departed.
    pub init: Option<Init>,
    /// What its running processes need, if it is stateful.
    pub needs: Option<ProcessNeeds>,
    pub dir: PathBuf,
    /// The sleep of its group. Its checkpoint then stands for its processes.
    pub sleep: Option<Arc<Sleep>>,
    pub checkpoint: SleepCheckpoint,
}

impl SavedMember {
    /// The nonce of the sleep whose checkpoint has its processes.
    pub fn sleeping(&self) -> Option<u64> {
        self.sleep.as_ref().filter(|sleep| sleep.memory_of(&self.container).is_some()).map(|sleep| sleep.nonce)
    }

    /// Adds a sleeper's images and memory, unless the store has them from this sleep.
    pub fn send_sleeping(&self, sender: &mut Sender, sent: &mut Option<(u64, [Id; 2])>) -> io::Result<Vec<Id>> {
        let Some(nonce) = self.sleeping() else { return Ok(Vec::new()) };
        let nodes = match sent.filter(|(its, nodes)| *its == nonce && nodes.iter().all(|id| sender.has(id))) {
            Some((_, nodes)) => nodes,
            None => {
                let pages = self.checkpoint.pages(&self.spec.deploy).map_err(io::Error::other)?;
                [write_directory(sender, &self.checkpoint.dump().join(IMAGES))?, pages.save(sender)?]
            }
        };
        Ok(sent.insert((nonce, nodes)).1.to_vec())
    }
}

impl Containers {
    pub(super) async fn member_to_save(
        &self,
        container: ContainerId,
        dir: PathBuf,
        has_departed: bool,
    ) -> Result<SavedMember, ErrorKind> {
        let (sleep, checkpoint) = (self.sleepers.of(&container), self.sleepers.checkpoint(container));
        let mut found = self.expect_carried(container).await?;
        if let Some(sleep) = &sleep {
            if !self.sleepers.is_asleep(&container) || found.state == State::Running {
                return Err(ErrorKind::Frozen);
            }
            if sleep.leader() == container {
                self.check_files_unchanged(sleep).await?;
            }
            if self.carried_shm(container)?.is_some() {
                found.volumes.last_mut().into_iter().for_each(|(_, path)| *path = checkpoint.shm());
            }
        }
        let work_dir = self.work_dir(container);
        if has_departed && (work_dir.stopping().exists() || FreezeRecord::read(&work_dir)?.is_some()) {
            // It ran until the move, and so runs at its new owner.
            found.state = State::Running;
        } else if found.state == State::Running {
            self.await_all_pages(container).await?;
        }
        let init = match found.state {
            State::Running if has_departed => None,
            _ if !has_departed && self.is_frozen(container) => return Err(ErrorKind::Frozen),
            State::Prepared | State::Absent => return Err(ErrorKind::NotRunning),
            State::Ended { .. } => None,
            State::Running => Some(Init::of(found.pid.ok_or(ErrorKind::NotRunning)?)?),
        };
        let (spec, mut needs) = (found.spec()?, None);
        if init.is_some() && spec.deploy.kind == Kind::Stateful {
            needs = Some(NeedsBook(&self.config).for_checkpoint(container).await);
        }
        Ok(SavedMember { container, spec, found, init, needs, dir, sleep, checkpoint })
    }
}
