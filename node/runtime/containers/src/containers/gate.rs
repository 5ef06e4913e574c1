//! Keeps the [gates](godwit_gate) of protected containers, and hands their queues to the daemon.
//!
//! `fences/ID.gate` in the run directory holds a container's [`Marker`].
//!
//! Invariant: the marker is written before the rule is applied, and that is applied again after each start.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use godwit_gate::{Counts, Key, Marker, Queue};
use godwit_protocol::{ContainerId, Hash};
use tokio::sync::mpsc;

use super::Containers;
use super::fence::Rules;
use super::group::all;
use crate::blocking::on_thread;
use crate::disk::write_json;
use crate::traits::{GateRequest, GatedNetwork, PausedWork};
use crate::{ErrorKind, State};

/// The key of a container, which is that of its gate if it leads its group.
#[must_use]
pub fn gate_key(container: &ContainerId) -> Key {
    Key::from_hash(Hash::of(&container.0).0)
}

/// Gives this thread's network namespace, which `path` names, the gate of a marker. Sends its queue unless that has a reader.
pub(super) fn apply(
    marker: &Path,
    is_new: bool,
    member: ContainerId,
    path: PathBuf,
    networks: Option<mpsc::UnboundedSender<GatedNetwork>>,
) -> io::Result<()> {
    let Some(marker) = Marker::read(marker)? else { return Ok(()) };
    let Some(networks) = networks else { return marker.install() };
    let (queue, inode) = (Queue::bind()?, std::fs::metadata("/proc/thread-self/ns/net")?.ino());
    // Only the counts tell cheaply whether the rule is there.
    if is_new || queue.is_some() || marker.counts.is_some() {
        marker.install()?;
    }
    drop(networks.send(GatedNetwork { member, path, inode, queue }));
    Ok(())
}

impl Containers {
    pub(super) async fn set_gate(&self, container: ContainerId, request: GateRequest) -> Result<bool, ErrorKind> {
        let (GateRequest { gate, counts, networks }, path) = (request, self.fences.gate_marker(container));
        let present = Marker::read(&path).ok().flatten();
        let directory = counts.as_ref().map(|counts| counts.directory().to_owned());
        let mut marker = Marker { gate, member: gate_key(&container), counts: directory, is_checked: true };
        if let Some(counts) = &counts {
            counts.add_gate(gate).map_err(ErrorKind::io("add a gate in", counts.directory()))?;
        }
        if present.as_ref() != Some(&marker) {
            if let Some(counts) = counts {
                marker.is_checked = self.watch_file_systems(container, gate, counts).await?;
            }
            self.fences.create_directory()?;
            write_json(&path, &marker)?;
        }
        self.fences.networks.lock().insert(container, networks);
        let rules = if present.is_some() { Rules::Gate } else { Rules::NewGate };
        self.apply_in_namespace(container, rules).await.map(|()| marker.is_checked)
    }

    /// Has the kernel count the syncs of a container's files, or else queue all its packets. False while some files have no place.
    async fn watch_file_systems(
        &self,
        container: ContainerId,
        gate: Key,
        counts: Arc<Counts>,
    ) -> Result<bool, ErrorKind> {
        let Some(found) = self.find(container).await? else { return Ok(false) };
        let (layer, has_layer) = (found.upper(), found.upper().is_some());
        let directories = Vec::from_iter(layer.into_iter().chain(found.volumes.into_iter().map(|(_, path)| path)));
        on_thread(move || {
            for directory in directories {
                match counts.watch(&directory) {
                    Ok(()) => {}
                    Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
                    Err(error) => {
                        tracing::info!(%container, path = %directory.display(), %error, "cannot count syncs: every packet passes the daemon");
                        counts.give_up(gate).map_err(ErrorKind::io("change a gate in", counts.directory()))?;
                    }
                }
            }
            Ok(has_layer)
        })
        .await
    }

    /// Removes a container's gate, if it has one. The rule stays unless the container is `present`, since others may share it.
    pub(super) async fn remove_gate(&self, container: ContainerId, present: bool) -> Result<(), ErrorKind> {
        let path = self.fences.gate_marker(container);
        let Some(marker) = Marker::read(&path).map_err(ErrorKind::io("read", &path))? else { return Ok(()) };
        std::fs::remove_file(&path).map_err(ErrorKind::io("remove", &path))?;
        if present && let Err(cause) = self.apply_in_namespace(container, Rules::NoGate).await {
            return write_json(&path, &marker).and(Err(cause));
        }
        self.fences.networks.lock().remove(&container);
        marker.forget().map_err(ErrorKind::io("forget", &path))
    }

    pub(super) async fn work_while_paused(&self, members: Vec<ContainerId>, work: PausedWork) -> Result<(), ErrorKind> {
        let _sessions = self.sessions.pause(members.clone()).await;
        let _turn = self.fences.pausing.lock().await;
        let found = all(members.iter().map(|member| self.expect(*member))).await?;
        let running = members.iter().copied().zip(&found);
        let running = running.filter(|(member, found)| found.state == State::Running && !self.is_frozen(*member));
        let work = on_thread(move || {
            work();
            Ok(())
        });
        self.fences.while_paused(&*self.engine, running.collect(), work).await
    }
}
