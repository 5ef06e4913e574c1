//! Moves a container as files, without its processes: one that is stopped, stateless, or to be restarted.
//!
//! The source's daemon puts a [`FilePlan`] beside the specification. Each side then keeps a [`MoveRecord`] in `moves/ID` of the state
//! directory, until the container's next handoff or its removal. In a mesh of older rules a stateless container takes the same steps
//! without a plan, and carries nothing.
//!
//! Invariant: all members of a group have stopped before the last changes of any are read.
//! Invariant: the target starts the container, or shows it as stopped, only after its record says that all files are on disk.

mod source;
mod target;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::{fs, io};

use godwit_checkpoint::inventory::Obstacle;
use godwit_layer::Form;
use godwit_protocol::ContainerId;
use godwit_protocol::container::Kind;
use serde::{Deserialize, Serialize};

use super::Containers;
use super::checkpoint_dir::JSON_MAX;
use super::kept_volumes::{is_lasting, kept_name};
use crate::disk::{read_at_most, read_json, write_json, write_json_synced};
use crate::engine::Container;
use crate::migration::file_sync::SyncRoot;
use crate::{Deploy, ErrorKind};

/// The terms of a move of files. Both sites derive them from the offer, and the target compares them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilePlan {
    /// Whether the container was offered as stopped, with its whole group.
    pub is_stopped: bool,
    /// Whether the writable layer moves: the container is stateful, and keeps its image.
    pub has_layer: bool,
    /// None unless it was offered asleep, so that its checkpoint moves as a further tree.
    #[serde(default)]
    pub sleep: Option<SleepPlan>,
    /// Whether a stateless container outside a project takes its volumes without a name along. Release 0.4.0 expects none.
    #[serde(default)]
    pub has_unnamed_volumes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SleepPlan {
    /// Whether the target must be able to resume the checkpoint.
    pub keeps_memory: bool,
}

impl FilePlan {
    const FILE: &str = "files.json";

    /// Writes it into the directory of a specification.
    pub fn write(self, dir: &Path) -> Result<(), ErrorKind> {
        write_json(&dir.join(Self::FILE), &self)
    }

    /// The plan in the directory of a specification, if it has one.
    pub fn read(dir: &Path) -> Result<Option<Self>, ErrorKind> {
        let path = dir.join(Self::FILE);
        match read_at_most(&path, JSON_MAX).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map_err(ErrorKind::io("read", &path)),
        }
    }
}

/// One site's part in a container's move of files.
#[derive(Default, Serialize, Deserialize)]
struct MoveRecord {
    is_stopped: bool,
    /// The writable layer at this site, if it moves.
    layer: Option<PathBuf>,
    /// The mount point and the directory of each volume that the container carries.
    volumes: Vec<(String, PathBuf)>,
    /// The directory of its checkpoint, if it sleeps.
    #[serde(default)]
    checkpoint: Option<PathBuf>,
    /// At the target: all files are verified and on disk.
    is_complete: bool,
    /// At the target: the bytes that came ahead of the checkpoint.
    received: u64,
    /// At the target: the exit code of a container that did not run at its source.
    exit_code: Option<i64>,
}

impl MoveRecord {
    fn trees(&self) -> Vec<SyncRoot> {
        let layer = self.layer.iter().map(|path| SyncRoot { path: path.clone(), form: Form::Overlay });
        let plain = self.volumes.iter().map(|(_, path)| path).chain(&self.checkpoint);
        layer.chain(plain.map(|path| SyncRoot { path: path.clone(), form: Form::Plain })).collect()
    }
}

/// The obstacle of a stateless container with a lasting volume, in a mesh whose rules move no files.
fn volume_stays(volume: &str) -> Obstacle {
    let object = format!("is stateless, and this mesh cannot move its volume {volume}");
    Obstacle::of_container(object, "run `godwit upgrade` first")
}

impl Containers {
    fn move_file(&self, container: ContainerId) -> PathBuf {
        self.config.state.join("moves").join(container.to_string())
    }

    fn move_record(&self, container: ContainerId) -> Result<Option<MoveRecord>, ErrorKind> {
        read_json(&self.move_file(container))
    }

    /// Whether a container's present handoff is a move of files.
    pub(super) fn moves_as_files(&self, deploy: &Deploy) -> bool {
        deploy.kind == Kind::Stateless || self.is_in_move_of_files(deploy.container)
    }

    pub(super) fn is_in_move_of_files(&self, container: ContainerId) -> bool {
        self.move_file(container).exists()
    }

    pub(super) fn arrives_asleep(&self, container: ContainerId) -> Result<bool, ErrorKind> {
        Ok(self.move_record(container)?.is_some_and(|record| record.is_complete && record.checkpoint.is_some()))
    }

    /// Begins either side of any handoff, by the plan in the specification's directory. Returns whether it is a move of files.
    pub(super) async fn adopt_plan(&self, found: &Container, dir: &Path) -> Result<bool, ErrorKind> {
        let deploy = found.spec()?.deploy;
        let (container, is_stateless) = (deploy.container, deploy.kind == Kind::Stateless);
        let mut volumes = self.carried(container, found.clone())?.volumes;
        let plan = FilePlan::read(dir)?;
        let has_unnamed = plan.is_some_and(|plan| plan.has_unnamed_volumes);
        let is_left =
            |at: &str| is_stateless && kept_name(&deploy, at).is_none() && !(has_unnamed && is_lasting(&deploy, at));
        let left = Vec::from_iter(volumes.extract_if(.., |(at, _)| is_left(at)));
        if found.state != crate::State::Prepared {
            let has_files = |path: &Path| fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some());
            if let Some((at, _)) = left.iter().find(|(at, path)| is_lasting(&deploy, at) && has_files(path)) {
                let object = format!("is stateless, and a site of 0.4.0 cannot take its volume {at}");
                return Err(Obstacle::of_container(object, "upgrade the sites, and run `godwit upgrade`").into());
            }
            self.check_sleeps_as_offered(container, plan.and_then(|plan| plan.sleep), dir).await?;
        }
        let Some(FilePlan { is_stopped, has_layer, sleep, .. }) = plan else {
            if let Some((at, _)) = volumes.first().filter(|_| is_stateless) {
                return Err(volume_stays(deploy.volume_named_at(at).unwrap_or(at)).into());
            }
            return self.forget_move(container).map(|()| is_stateless);
        };
        let layer = if has_layer { Some(self.engine.find_layer(found).await?) } else { None };
        let checkpoint = sleep.map(|_| self.sleepers.checkpoint(container).0);
        if let Some(checkpoint) = &checkpoint {
            self.check_engine_sleeps().and_then(|()| self.sleepers.make_directories())?;
            fs::create_dir_all(checkpoint).map_err(ErrorKind::io("create", checkpoint))?;
        }
        let file = self.move_file(container);
        file.parent().map_or(Ok(()), fs::create_dir_all).map_err(ErrorKind::io("create the directory of", &file))?;
        write_json_synced(&file, &MoveRecord { is_stopped, layer, volumes, checkpoint, ..MoveRecord::default() })
            .map(|()| true)
    }

    pub(super) fn forget_move(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let file = self.move_file(container);
        match fs::remove_file(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(ErrorKind::io("remove", &file)),
        }
    }
}
