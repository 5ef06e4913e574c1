//! Arguments and results of the runtime's operations.

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use godwit_checkpoint::inventory::{Inventory, Obstacle};
use godwit_protocol::container::Image;
use godwit_protocol::{Bytes, ContainerId, Hash, ImageId, LayerId, MilliCpu, Millis};
use serde::{Deserialize, Serialize};

use super::error::Error;
use super::spec::Spec;

/// The future answer to a request.
pub type Answer<'a, T> = BoxFuture<'a, Result<T, Error>>;

/// An image and what it is made of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layered {
    /// Which.
    pub image: ImageId,
    /// Its layers, the lowest first; one may occur several times.
    pub layers: Vec<LayerId>,
}

/// An image that has a tag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedImage {
    /// The image's id.
    pub image: ImageId,
    /// Its tags.
    pub names: Vec<String>,
    /// Its size in bytes, as the engine counts it.
    pub size: Option<u64>,
}

/// A container that was just deployed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployed {
    /// The engine's own id for it.
    pub engine_id: String,
    /// Its image, by content.
    pub image: Image,
}

/// A container that the engine has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedContainer {
    /// The engine's own id for it.
    pub engine_id: String,
    /// What it was created from.
    pub spec: Spec,
    /// What has become of it.
    pub state: State,
    /// Whether another program than Godwit has paused it, as `docker pause` does. A stalled post-copy counts too.
    #[serde(default)]
    pub is_paused: bool,
}

/// What has become of a container on this engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// The engine does not know it.
    Absent,
    /// Created and never started.
    Prepared,
    /// It runs.
    Running,
    /// It ran; what it returned. A frozen container has ended by signal 9, which is 137.
    Ended {
        /// Its exit code.
        code: i64,
    },
}

impl State {
    /// Whether a member of a group runs, and each of the others runs or has exited.
    pub fn are_up(members: &[Self]) -> bool {
        members.contains(&Self::Running) && members.iter().all(|one| matches!(one, Self::Running | Self::Ended { .. }))
    }
}

/// Which part of a container's output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logs {
    /// Go on with what is still to come.
    pub follow: bool,
    /// The last lines only.
    pub tail: Option<u32>,
}

/// A piece of output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// From its standard error.
    pub stderr: bool,
    /// As it was written, up to a line.
    pub bytes: Vec<u8>,
}

/// Output as it comes.
pub type LogStream = BoxStream<'static, Result<LogLine, Error>>;

/// What one container uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Which.
    pub container: ContainerId,
    /// Processor use, the mean since the last question; zero at the first.
    pub cpu: MilliCpu,
    /// Memory without page cache.
    pub memory: Bytes,
}

/// What a move of a container would carry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// What it was created from.
    pub spec: Spec,
    /// Its memory; zero for a stateless container.
    pub memory: Bytes,
    /// Its writable layer; zero for a stateless container.
    pub layer: Bytes,
    /// Its image, if that must travel too.
    pub image: Bytes,
}

/// Whether a container can move now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Movability {
    /// The reasons why it cannot.
    pub obstacles: Vec<Obstacle>,
    /// Its memory; zero for a stateless container.
    pub memory: Bytes,
    /// Its processes; zero for a stateless container.
    pub processes: usize,
    /// Its kernel state, if that was asked for.
    pub inventory: Option<Inventory>,
}

/// A container whose state is in the directory, and where the time went.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frozen {
    /// Until it stood, captured but for its memory.
    pub stop_ms: Millis,
    /// Until layer, volumes and logs were in the directory.
    pub copy_ms: Millis,
}

/// Memory of a container that runs here, and lacks none any more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filled {
    /// What travelled of it before and after the container was frozen, and of its files before.
    pub bytes: Bytes,
    /// Root of the pages that came since it runs here; [`Hash::ZERO`] if none did.
    pub late_root: Hash,
    /// Whether it has ended meanwhile, other than by completing its work.
    #[serde(default)]
    pub has_lost_memory: bool,
}

/// A container that goes on, and where the time went; zeros if it already ran.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resumed {
    /// Until it was restored.
    pub copy_ms: Millis,
    /// Until it ran.
    pub start_ms: Millis,
}
