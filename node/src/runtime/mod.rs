//! Container engines: what a site asks of one, and the backends for Docker and for runc without a daemon.
//!
//! [`Runtime`] is message-shaped: its arguments and answers are owned and serializable, so that what needs root can move
//! into a process of its own, and another engine or another way of moving state is another implementation.
//!
//! A container that moves leaves its source and arrives at its target through a folder that holds everything that travels:
//!
//! ```text
//! source                                target
//! describe   spec.json, stdio.json      load_image   if the image is absent: see [`image`]
//! save_image the image                  prepare      creates the container from spec.json, and all but its processes
//! files      its files, while it runs                has them in their places, and keeps them up to date
//! ahead      memory, while it runs      receive      keeps it for the restore
//! freeze     images/, files-N, log/,    restore      applies the files' last changes, logs, and makes its processes,
//!            frozen.json, written last               without their memory; they have not run an instruction
//!                                       resume       lets them run
//! pages      their memory, on demand    fill         until they lack nothing
//! thaw       after an abort             discard      after an abort
//! release    after `Done`
//! ```
//!
//! The frozen processes stay at the source until the release: their memory is read there, and an abort lets them run on.
//!
//! Invariant: between [`Runtime::freeze`] and [`Runtime::route`] or [`Runtime::thaw`] nobody answers at the source for the
//! container's address: a reset from its kernel would end the connections that are to survive.
//! Invariant: no process of a container runs before [`Runtime::resume`] at the target, nor after [`Runtime::freeze`] at the
//! source unless [`Runtime::thaw`] was asked for, whoever dies.

mod blocking;
pub mod config;
pub mod containers;
pub(crate) mod disk;
pub mod doctor;
pub mod engine;
mod error;
pub mod image;
pub mod lazy;
pub mod logs;
pub mod migration;
pub mod network;
mod oci_runtime;
mod spec;
pub(crate) mod systemd;
pub(crate) mod teardown;
#[cfg(test)]
pub mod testing;
mod types;

use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use godwit_protocol::container::{Image, Mode};
use godwit_protocol::{Address, Bytes, ContainerId, Hash, ImageId, LayerId, MilliCpu, Millis};
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::compat::runtime::*;

pub use doctor::Check;
pub use error::{Error, ErrorKind};
pub use network::{NextHop, Range};
pub use spec::{BadSpec, Deploy, Port, Protocol, Spec, is_volume};
pub use types::{
    Answer, Deployed, Description, Filled, Frozen, Layered, ListedContainer, LogLine, LogStream, Logs, Resumed, State,
    Usage,
};

/// A container engine of this site. Every call but [`Runtime::fill`] has a deadline, after which its effect is unknown
/// and [`Runtime::state`] tells.
pub trait Runtime: Send + Sync + std::fmt::Debug {
    /// Creates and starts a new container, pulling its image if it is absent.
    fn deploy(&self, deploy: Deploy) -> Answer<'_, Deployed>;

    /// The mesh's containers on this engine, running or not.
    fn list(&self) -> Answer<'_, Vec<ListedContainer>>;

    /// What has become of a container; [`State::Absent`] for one that this engine does not know.
    fn state(&self, container: ContainerId) -> Answer<'_, State>;

    /// Runs a container that has ended once more from its beginning, for example after the host was restarted. Refused by
    /// [`ErrorKind::StillRunning`] if it runs, and by [`ErrorKind::Frozen`] while it moves: it would be a second copy.
    fn start(&self, container: ContainerId) -> Answer<'_, ()>;

    /// Asks a container to end, and ends it after ten seconds; nothing to do if it has ended. Refused by
    /// [`ErrorKind::NotRunning`] if it is still to run.
    fn stop(&self, container: ContainerId) -> Answer<'_, ()>;

    /// Removes a container with its writable layer and volumes, running or not; nothing to do if it is absent.
    fn remove(&self, container: ContainerId) -> Answer<'_, ()>;

    /// What a container has written to its output.
    fn logs(&self, container: ContainerId, logs: Logs) -> Answer<'_, LogStream>;

    /// What the running containers use.
    fn usage(&self) -> Answer<'_, Vec<Usage>>;

    /// Writes `spec.json` into the folder and estimates what will travel. The container goes on running. Refused if
    /// something in it would not survive a move.
    fn describe(&self, container: ContainerId, dir: PathBuf) -> Answer<'_, Description>;

    /// Whether an image is here.
    fn image_present(&self, image: ImageId) -> Answer<'_, bool>;

    /// All images that are here, those too that others were made from.
    fn images(&self) -> Answer<'_, Vec<Layered>>;

    /// Writes an image with all its layers into the folder, as [`image`] says.
    fn save_image(&self, image: ImageId, dir: PathBuf) -> Answer<'_, ()>;

    /// Makes an image, and no name for it, from such a folder, whose files are what they are called. Of its layers those may
    /// lack that are not [`image::lacking`] by [`Runtime::images`]. Nothing to do if the image is here.
    fn load_image(&self, image: ImageId, dir: PathBuf) -> Answer<'_, ()>;

    /// Takes an image from an archive that an operator has, with this name or the ones that the archive gives.
    fn add_image(&self, archive: PathBuf, name: Option<String>) -> Answer<'_, (ImageId, Vec<String>)>;

    /// At the target: creates the container of the folder's `spec.json`, has its files come from the Unix socket `files` until
    /// little changes there, and makes all of it but its processes; from then on its files are kept up to date. Repeated, it finds
    /// its work done.
    fn prepare(&self, container: ContainerId, dir: PathBuf, files: PathBuf) -> Answer<'_, Spec>;

    /// At the source: a stream on which one of the trees of the running container, its layer or a volume, is sent and kept up
    /// to date. The other side says which.
    fn files(&self, container: ContainerId) -> Answer<'_, UnixStream>;

    /// At the source: a stream on which the memory of the running container is sent ahead, in place of an earlier one. It moves
    /// in that mode.
    fn ahead(&self, container: ContainerId, mode: Mode) -> Answer<'_, UnixStream>;

    /// At the target: receives memory for the prepared container from the Unix socket `source`, until what is left there is
    /// little. What has come is used by [`Runtime::restore`]; without it, or after an error, all comes later.
    fn receive(&self, container: ContainerId, source: PathBuf) -> Answer<'_, ()>;

    /// At the source: how long it would take to send what the target still lacks of memory that is sent ahead; none while
    /// that is not known, or nothing is sent.
    fn left(&self, container: ContainerId) -> Answer<'_, Option<Millis>>;

    /// At the source: stops the container with its state in the folder, complete but for its memory. If the state cannot be
    /// captured, the container goes on running and the error says why. Packets for the container wait from here on.
    fn freeze(&self, container: ContainerId, dir: PathBuf) -> Answer<'_, Frozen>;

    /// At the source: a stream on which the memory of a frozen container is served until the other side hangs up.
    fn pages(&self, container: ContainerId) -> Answer<'_, UnixStream>;

    /// At the target: restores the prepared container from the state in the folder, before its first instruction. Memory is
    /// asked for at the Unix socket `pages`. Nothing to do if that is done, or if the container is stateless.
    fn restore(&self, container: ContainerId, dir: PathBuf, pages: PathBuf) -> Answer<'_, ()>;

    /// At the target: lets the restored container run, restoring it first if that was not done. Nothing to do if it runs;
    /// refused by [`ErrorKind::AlreadyRan`] if it ran and ended.
    fn resume(&self, container: ContainerId, dir: PathBuf, pages: PathBuf) -> Answer<'_, Resumed>;

    /// At the target: waits until the container has all its memory, which runs, or is restored and held. Nothing to do if
    /// it has. Of one that runs the files are on disk then, too: its source may forget it. While that is silent, this lasts.
    fn fill(&self, container: ContainerId, dir: PathBuf, pages: PathBuf) -> Answer<'_, Filled>;

    /// At the source, after an abort: lets the container go on from where it was frozen. Nothing to do if it runs; refused
    /// by [`ErrorKind::AlreadyRan`] if it ran since it was frozen and ended.
    fn thaw(&self, container: ContainerId) -> Answer<'_, Resumed>;

    /// At the target, after an abort: removes the prepared container. Refused if it has ever run, unless it is `elsewhere` by now:
    /// given back to a source that had lost sight of this site.
    fn discard(&self, container: ContainerId, elsewhere: bool) -> Answer<'_, ()>;

    /// At the source, when the container runs elsewhere: removes what is left of it, also if somebody has started that
    /// again. Refused while it runs here and was not frozen.
    fn release(&self, container: ContainerId) -> Answer<'_, ()>;

    /// Where this site sends packets for a container's address.
    fn route(&self, address: Address, way: NextHop) -> Answer<'_, ()>;

    /// What an operator should know about this engine and its surroundings.
    fn checks(&self) -> BoxFuture<'_, Vec<Check>>;
}
