//! The target's side of a move of files: receives the trees of a created container, completes them, and starts it.
//!
//! Nothing of the container is mounted while its files arrive, and the target needs no CRIU.

use std::path::{Path, PathBuf};
use std::time::Instant;

use godwit_protocol::container::Kind;
use godwit_protocol::{Bytes, ContainerId};

use super::MoveRecord;
use crate::blocking::on_thread;
use crate::containers::checkpoint_dir::{self, CheckpointInfo, LOG, changes_of};
use crate::containers::sleep::SleepCheckpoint;
use crate::containers::{Containers, millis};
use crate::disk::{sync, write_json_synced};
use crate::engine::Container;
use crate::logs::transfer;
use crate::migration::file_sync::{Incoming, apply_at};
use crate::{ErrorKind, Filled, Resumed, Spec, State};

impl Containers {
    /// Receives the trees until little changes at the source, and keeps them in sync afterwards.
    pub(in crate::containers) async fn receive_trees(
        &self,
        container: ContainerId,
        source: &Path,
    ) -> Result<(), ErrorKind> {
        let Some(record) = self.move_record(container)? else { return Ok(()) };
        self.with_room(|| async {
            let (trees, source) = (record.trees(), source.to_owned());
            let (earlier, warm) = (self.incoming().remove(&container), self.warm.files(container));
            let mut files = on_thread(move || {
                drop(earlier);
                Incoming::start_warm(trees, None, &source, warm.as_ref())
            })
            .await?;
            files.go_on_unmounted();
            let settling = files.settling();
            // From here on a discard ends it.
            self.incoming().insert(container, files);
            on_thread(move || settling.wait()).await
        })
        .await
    }

    /// Applies the last changes, which verifies each tree against its root in the checkpoint, and syncs all to disk. Idempotent.
    pub(in crate::containers) async fn complete_files(&self, found: &Container, dir: &Path) -> Result<(), ErrorKind> {
        let deploy = found.spec()?.deploy;
        let container = deploy.container;
        let Some(record) = self.move_record(container)?.filter(|record| !record.is_complete) else { return Ok(()) };
        CheckpointInfo::read(dir, container)?.check_volumes(&record.volumes)?;
        if record.checkpoint.is_some() && self.config.site_limits(container)?.verifies_checkpoint {
            return Err(ErrorKind::Unsupported("this site takes a sleeper's memory from that site only awake".into()));
        }
        let (incoming, file) = (self.incoming().remove(&container), self.move_file(container));
        let (dir, log, engine) = (dir.to_owned(), found.log.clone(), self.engine.clone());
        on_thread(move || {
            let (trees, received) = (record.trees(), incoming.as_ref().map_or(0, Incoming::bytes));
            apply_at(incoming, &trees, None, |index| changes_of(&dir, index))?.wait()?;
            record.checkpoint.clone().map_or(Ok(()), |dir| SleepCheckpoint(dir).check_plain())?;
            if deploy.kind == Kind::Stateful {
                transfer::place(&dir.join(LOG), &log, |logged| engine.log_line(logged))?;
            }
            if !trees.is_empty() {
                // The engine's and this site's records of the container, without which nobody would find the files.
                sync(
                    &[&log, &file].into_iter().filter_map(|path| path.parent().map(PathBuf::from)).collect::<Vec<_>>(),
                )?;
            }
            let exit_code = checkpoint_dir::read_exit_code(&dir);
            write_json_synced(&file, &MoveRecord { is_complete: true, received, exit_code, ..record })
        })
        .await
    }

    /// The answer to a fill, which has nothing to fetch. The one after the resume counts the files.
    pub(in crate::containers) fn files_received(
        &self,
        container: ContainerId,
        state: State,
    ) -> Result<Filled, ErrorKind> {
        let record = self.move_record(container)?.filter(|_| state != State::Prepared);
        Ok(Filled { bytes: Bytes(record.map_or(0, |record| record.received)), ..Filled::default() })
    }

    /// The code with which an arriving container had exited at its source. A reboot loses the checkpoint directory, but not the record.
    pub(in crate::containers) fn exit_at_source(&self, container: ContainerId, dir: &Path) -> Option<i64> {
        checkpoint_dir::read_exit_code(dir).or_else(|| self.move_record(container).ok()??.exit_code)
    }

    /// Starts a container that has arrived, or marks it as stopped if it was.
    pub(in crate::containers) async fn resume_files(
        &self,
        found: &Container,
        spec: &Spec,
        dir: &Path,
    ) -> Result<Resumed, ErrorKind> {
        let (container, started) = (spec.deploy.container, Instant::now());
        self.complete_files(found, dir).await?;
        if let Some(code) = self.exit_at_source(container, dir) {
            self.adopt_sleep(&[container]).await?;
            // The route first: with the flag set, a repeated call returns at once.
            self.let_packets_in(spec).await?;
            self.set_stopped_flag(container, code)?;
        } else {
            self.start_fenced(container, found).await?;
            self.let_packets_in(spec).await?;
        }
        Ok(Resumed { start_ms: millis(started), ..Resumed::default() })
    }
}
