//! Captures a checkpoint of files alone, and tells after a reboot whether containers' files are still those of a checkpoint.
//!
//! Only the content can show that: `fdatasync` makes a write durable without its file's times, so a power cut can keep the one and
//! lose the other.

use std::time::Instant;

use godwit_layer::{Limits, Moment, SessionError};
use godwit_oci::member::SHM;
use godwit_options::clock::now;
use godwit_protocol::{ContainerId, Hash, Time};
use tokio::runtime::Handle;

use super::{Captured, SaveJob};
use crate::ErrorKind;
use crate::blocking::on_thread;
use crate::containers::Containers;
use crate::engine::Container;
use crate::migration::file_sync::SyncRoot;
use crate::migration::saved::SaverState;

/// Those of a container's [trees](Container::trees) that outlast a reboot: all but a shared `/dev/shm`.
fn lasting<T>(found: &Container, trees: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    let lasts = [true].into_iter().chain(found.volumes.iter().map(|(at, _)| at != SHM));
    trees.into_iter().zip(lasts).filter_map(|(tree, lasts)| lasts.then_some(tree))
}

fn digest(roots: impl IntoIterator<Item = Hash>) -> Hash {
    Hash::of(&Vec::from_iter(roots.into_iter().flat_map(|root| root.0)))
}

impl SaveJob {
    pub(super) fn capture_files(&self, saver: &mut SaverState) -> Result<Captured, ErrorKind> {
        let _paused = self.pause_sessions();
        let _turn = self.turn(false)?;
        let running = self.running().into_iter().map(|(one, _)| (one.container, &one.found)).collect();
        saver.sender.defer();
        let began = Instant::now();
        let read = async {
            let taken = now();
            saver.round_of_files(Moment::Stopped).map(|_| taken)
        };
        let taken = Handle::current().block_on(self.fences.while_paused(&*self.engine, running, read))?;
        Ok(Captured::files(taken, began.elapsed()))
    }

    /// The digest of all members' trees, as of their last round.
    pub(super) fn digest_of_files(&self, saver: &SaverState) -> Hash {
        let trees = self.members.iter().zip(&saver.members).flat_map(|(one, sent)| lasting(&one.found, &sent.trees));
        digest(trees.map(godwit_layer::TreeSaver::root))
    }
}

impl Containers {
    pub(in crate::containers) async fn compare_files(
        &self,
        members: Vec<ContainerId>,
        files: Hash,
        saved: Time,
    ) -> Result<bool, ErrorKind> {
        let mut trees = Vec::new();
        for container in members {
            let mut found = self.carried(container, self.expect(container).await?)?;
            found.upper = Some(self.engine.find_layer(&found).await?);
            trees.extend(lasting(&found, found.trees()?));
        }
        on_thread(move || Ok(!has_write_since(&trees, saved)? && digest(scan(&trees)?) == files)).await
    }
}

/// Whether a file's modification time shows a write. That spares most databases the reading of all their files.
fn has_write_since(trees: &[SyncRoot], since: Time) -> Result<bool, ErrorKind> {
    let (span_ms, mut is_written) = (i128::from(since.0) + 1..i128::from(now().0), false);
    for SyncRoot { path, .. } in trees {
        godwit_os::disk::each_file(path, |_, _, (seconds, nanos)| {
            is_written |= span_ms.contains(&(seconds * 1_000 + nanos / 1_000_000));
        })
        .map_err(ErrorKind::io("read", path))?;
    }
    Ok(is_written)
}

fn scan(trees: &[SyncRoot]) -> Result<Vec<Hash>, SessionError> {
    trees.iter().map(|tree| Ok(godwit_layer::scan(&tree.path, tree.form, &Limits::default())?.root())).collect()
}
