//! The site's record of its sleepers, in `sleep/` of the state directory.
//!
//! | name | content |
//! | --- | --- |
//! | `ID.json` | the [`Sleep`] of a container or group, under its leader's id. One write changes the phase of all members |
//! | `ID/` | a member's [checkpoint](super::checkpoint), which counts only while such a record lists it |
//! | `ID.lost` | the reason why a sleeper has lost its memory |

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use godwit_checkpoint::inventory::Obstacle;
use godwit_protocol::machine::ProcessNeeds;
use godwit_protocol::sleep::Phase;
use godwit_protocol::{Address, Bytes, ContainerId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::SleepCheckpoint;
use crate::ErrorKind;
use crate::containers::Config;
use crate::containers::frozen_flag::named_in;
use crate::disk::{list_dir, read_json, remove_tree, write_json, write_json_synced};
use crate::tree_move::sync_name;

const SLEEP: &str = "sleep";

/// The note with a sleeper's [`Stuck`].
const STUCK: &str = "stuck";

/// The time for which a loss of memory is reported.
const REPORTED: Duration = Duration::from_secs(24 * 3600);

/// One sleep of a container or group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sleep {
    /// Tells it from an earlier sleep of the same members.
    pub nonce: u64,
    pub phase: Phase,
    /// Whether a shutdown has caused it.
    pub ends_at_boot: bool,
    /// The leader first.
    pub members: Vec<SleepingMember>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SleepingMember {
    pub container: ContainerId,
    pub address: Address,
    /// The memory of its processes; none if it had exited.
    pub memory: Option<Bytes>,
    /// The [fingerprint](super::checkpoint::fingerprint) of its files at the freeze.
    pub files: u64,
    /// A copy of the record of needs in its checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needs: Option<ProcessNeeds>,
}

impl Sleep {
    pub fn leader(&self) -> ContainerId {
        self.members[0].container
    }

    pub fn memory_of(&self, container: &ContainerId) -> Option<Bytes> {
        self.members.iter().find(|member| member.container == *container)?.memory
    }

    /// The members whose processes are in the checkpoint.
    pub fn running(&self) -> Vec<ContainerId> {
        self.members.iter().filter(|member| member.memory.is_some()).map(|member| member.container).collect()
    }
}

/// The reason why a sleeper's checkpoint cannot be resumed here. The sleeper keeps it until an operator gives it up: the container has
/// had no stop signal, so its memory may hold the only copy of its last writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stuck {
    pub reason: String,
    /// Whether another site may be able to resume it.
    pub may_move: bool,
}

impl Stuck {
    pub fn remedy(&self) -> String {
        let other = if self.may_move { ", or `godwit migrate` it to a site that fits" } else { "" };
        format!(
            "remove the cause and `godwit wake` it{other}. To give up its memory, and that of its group, `godwit stop` it; \
             `godwit start` then starts each from its files"
        )
    }
}

impl From<Stuck> for ErrorKind {
    fn from(stuck: Stuck) -> Self {
        Obstacle::of_container(format!("sleeps on, because {}", stuck.reason), &stuck.remedy()).into()
    }
}

/// The sleepers of this site. Clones share them.
#[derive(Clone, Debug)]
pub struct Sleepers {
    disk: PathBuf,
    /// The directory of the same name that a reboot empties.
    run: PathBuf,
    by_member: Arc<Mutex<BTreeMap<ContainerId, Arc<Sleep>>>>,
    changed: watch::Sender<()>,
}

impl Sleepers {
    pub(crate) fn open(config: &Config) -> Self {
        let this = Self {
            disk: config.state.join(SLEEP),
            run: config.run.join(SLEEP),
            by_member: Arc::default(),
            changed: watch::Sender::default(),
        };
        for (leader, file) in this.files("json") {
            match read_json::<Sleep>(&file) {
                Ok(sleep) => sleep.into_iter().for_each(|sleep| this.publish(&sleep)),
                Err(cause) => {
                    this.note_loss_of(leader, &format!("its record is unreadable ({cause}), so it counts as killed"));
                    // It may be started now, and a later read must not bring its checkpoint back.
                    let _ = fs::remove_file(&file).and_then(|()| sync_name(&file));
                }
            }
        }
        this
    }

    pub fn of(&self, member: &ContainerId) -> Option<Arc<Sleep>> {
        self.by_member.lock().get(member).cloned()
    }

    pub fn all(&self) -> Vec<Arc<Sleep>> {
        self.by_member
            .lock()
            .iter()
            .filter(|(id, sleep)| sleep.leader() == **id)
            .map(|(_, it)| Arc::clone(it))
            .collect()
    }

    /// Changes whenever a sleep enters a phase.
    pub fn watch(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// When a sleep's checkpoint was written. A move keeps that time.
    pub fn asleep_since(&self, sleep: &Sleep) -> Option<SystemTime> {
        self.checkpoint(*sleep.running().first()?).written()
    }

    pub fn phase(&self, member: &ContainerId) -> Option<Phase> {
        self.of(member).map(|sleep| sleep.phase)
    }

    pub fn is_asleep(&self, member: &ContainerId) -> bool {
        self.phase(member) == Some(Phase::Asleep)
    }

    /// Whether a checkpoint in any phase has a container's processes.
    pub fn has_processes(&self, member: &ContainerId) -> bool {
        self.of(member).is_some_and(|sleep| sleep.memory_of(member).is_some())
    }

    /// The containers that have lost their memory in a sleep within the last day, each with the reason.
    pub fn losses(&self) -> Vec<(ContainerId, String)> {
        let is_old = |file: &Path| {
            file.metadata().and_then(|it| it.modified()).is_ok_and(|at| at.elapsed().is_ok_and(|age| age > REPORTED))
        };
        let (old, recent): (Vec<_>, Vec<_>) = self.files("lost").partition(|(_, file)| is_old(file));
        old.into_iter().for_each(|(container, _)| self.dismiss_loss(container));
        recent.into_iter().filter_map(|(container, file)| Some((container, read_json(&file).ok()??))).collect()
    }

    pub(in crate::containers) fn holds(&self, address: Address) -> bool {
        let has_it = |sleep: &Sleep| sleep.members.iter().any(|member| member.address == address);
        self.by_member.lock().values().any(|sleep| sleep.phase != Phase::Waking && has_it(sleep))
    }

    pub(in crate::containers) fn checkpoint(&self, member: ContainerId) -> SleepCheckpoint {
        SleepCheckpoint(self.disk.join(member.to_string()))
    }

    /// A file of a container that a reboot removes.
    pub(super) fn note(&self, container: ContainerId, kind: &str) -> PathBuf {
        self.run.join(format!("{container}.{kind}"))
    }

    pub(super) fn has_rebooted(&self, sleep: &Sleep) -> bool {
        !self.note(sleep.leader(), "boot").exists()
    }

    /// What a waking since the boot has found wrong with a sleeper's checkpoint.
    pub fn stuck(&self, member: &ContainerId) -> Option<Stuck> {
        let sleep = self.of(member).filter(|sleep| sleep.phase == Phase::Asleep)?;
        read_json(&self.note(sleep.leader(), STUCK)).ok()?
    }

    /// Records that a sleeper cannot be resumed, and returns the error that says so.
    pub(super) fn note_stuck(&self, sleep: &Sleep, stuck: Stuck) -> ErrorKind {
        let noted = self.make_directories().and_then(|()| write_json(&self.note(sleep.leader(), STUCK), &stuck));
        if let Err(cause) = noted {
            tracing::warn!(container = %sleep.leader(), %cause, "`godwit health` cannot show why a sleeper does not wake");
        }
        stuck.into()
    }

    /// Checkpoints hold memory, and with it secrets.
    pub(in crate::containers) fn make_directories(&self) -> Result<(), ErrorKind> {
        let make =
            |dir| DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(ErrorKind::io("create", dir));
        make(&self.disk).and_then(|()| make(&self.run))
    }

    /// Writes a record durably.
    pub(super) fn store(&self, sleep: &Sleep) -> Result<(), ErrorKind> {
        let boot = self.note(sleep.leader(), "boot");
        self.make_directories()?;
        fs::write(&boot, "").map_err(ErrorKind::io("write", &boot))?;
        write_json_synced(&self.file(sleep.leader(), "json"), sleep)
    }

    /// Shows a stored record to the rest of this process.
    pub(super) fn publish(&self, sleep: &Sleep) {
        let shared = Arc::new(sleep.clone());
        self.by_member.lock().extend(sleep.members.iter().map(|member| (member.container, Arc::clone(&shared))));
        self.changed.send_replace(());
    }

    pub(super) fn enter(&self, sleep: &Sleep) -> Result<(), ErrorKind> {
        self.store(sleep).map(|()| self.publish(sleep))
    }

    /// Removes a record durably, and then its checkpoints.
    pub(super) async fn remove(&self, sleep: &Sleep) -> Result<(), ErrorKind> {
        let file = self.file(sleep.leader(), "json");
        match fs::remove_file(&file) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            removed => removed.and_then(|()| sync_name(&file)).map_err(ErrorKind::io("remove", &file))?,
        }
        self.by_member.lock().retain(|_, its| its.leader() != sleep.leader());
        let _ = fs::remove_file(self.note(sleep.leader(), "boot"));
        let _ = fs::remove_file(self.note(sleep.leader(), STUCK));
        for member in &sleep.members {
            drop(remove_tree(self.checkpoint(member.container).0).await);
        }
        Ok(())
    }

    /// Reports that a sleep has lost its memory.
    pub(in crate::containers) fn note_loss(&self, sleep: &Sleep, reason: &str) {
        sleep.running().into_iter().for_each(|container| self.note_loss_of(container, reason));
    }

    pub fn note_loss_of(&self, container: ContainerId, reason: &str) {
        tracing::error!(%container, reason, "a sleeper has lost its memory");
        let noted = self.make_directories().and_then(|()| write_json_synced(&self.file(container, "lost"), &reason));
        if let Err(cause) = noted {
            tracing::warn!(%container, %cause, "`godwit health` cannot show the loss");
        }
    }

    pub fn dismiss_loss(&self, container: ContainerId) {
        let _ = fs::remove_file(self.file(container, "lost"));
    }

    /// Removes the checkpoint of a container that has no record.
    pub(super) async fn clear(&self, container: ContainerId) {
        drop(remove_tree(self.checkpoint(container).0).await);
    }

    /// Deletes the checkpoints that a crash has left without a record, other than those that arrive.
    pub(super) async fn sweep(&self, arrives: impl Fn(ContainerId) -> bool) {
        for container in named_in(&self.disk).into_iter().filter(|id| self.of(id).is_none() && !arrives(*id)) {
            drop(remove_tree(self.checkpoint(container).0).await);
        }
    }

    fn file(&self, container: ContainerId, extension: &str) -> PathBuf {
        self.disk.join(format!("{container}.{extension}"))
    }

    fn files(&self, extension: &str) -> impl Iterator<Item = (ContainerId, PathBuf)> {
        let all = list_dir(&self.disk).into_iter().flatten();
        let named = all.filter(move |path| path.extension().is_some_and(|its| its == extension));
        named.filter_map(|path| Some((path.file_stem()?.to_str()?.parse().ok()?, path)))
    }
}
