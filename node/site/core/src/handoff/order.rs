//! A handoff task with the inputs of its step. The event loop collects them from the ledger when the task is requested.

use std::fmt::Debug;
use std::sync::Arc;

use futures::future::BoxFuture;
use godwit_checkpoint::inventory::Terms;
use godwit_containers::containers::FilePlan;
use godwit_protocol::container::{Image, Mode};
use godwit_protocol::handoff::Task;
use godwit_protocol::{Bytes, ContainerId, Hash, ImageId, Millis, SiteId};

use super::arrival::Arrival;
use crate::context::OwedProof;
use crate::disk::GuestDisk;

/// A task with all that is needed to perform it.
pub struct Order {
    /// The task as the state machine requested it.
    pub task: Task,
    pub step: Step,
    /// The task's container and its followers, each with its image.
    pub members: Vec<(ContainerId, ImageId)>,
    /// Whether the container is in a group, which may have no other member.
    pub is_group: bool,
    pub guard: Arc<dyn Guard>,
}

/// A task's action with its inputs. A group's mode is its leader's.
pub enum Step {
    /// `terms` are those that both sites support.
    Serve {
        target: SiteId,
        mode: Mode,
        terms: Terms,
        files: Option<FilePlan>,
    },
    Prepare(Preparation),
    Freeze {
        target: SiteId,
        mode: Mode,
        haste: Haste,
    },
    Fetch {
        source: SiteId,
        root: Hash,
    },
    /// `source` is known while the handoff is open.
    Restore {
        source: Option<SiteId>,
    },
    /// `is_returned` if this site was offline, and learns of its `Receipt` and of the source's `Reclaim` together.
    Resume {
        source: Option<SiteId>,
        is_returned: bool,
    },
    /// `places_late` if the pages of a container that has not resumed need only be at this site.
    Fill {
        source: SiteId,
        places_late: bool,
    },
    /// `elsewhere` if another site owns the container or it was retired, so that no copy may run here.
    Discard {
        elsewhere: bool,
    },
    Thaw,
    Release,
}

/// What bounds the time before a freeze, and its length.
#[derive(Clone, Copy, Debug)]
pub enum Haste {
    /// A drain has a deadline: the container is frozen at once, for however long.
    Deadline,
    /// The freeze waits for the pre-copy to converge, and has the tightest limit of downtime that any member has.
    Within(Option<Millis>),
}

impl Step {
    /// The site whose pages CRIU may request during this step.
    pub(super) const fn page_source(&self) -> Option<SiteId> {
        match self {
            Self::Restore { source } | Self::Resume { source, .. } => *source,
            _ => None,
        }
    }
}

/// The inputs with which a target creates the containers of a handoff.
pub struct Preparation {
    pub source: SiteId,
    /// The container's mode, or the one that replaces it towards this site.
    pub mode: Mode,
    /// The record of needs that comes with the processes.
    pub needs: Option<godwit_protocol::machine::ProcessNeeds>,
    /// The terms that this site supports.
    pub terms: Terms,
    /// The dirty memory that the source is to send behind its `Yield`, if the handoff may be early.
    pub unasked: Option<Bytes>,
    /// The plan that the source must send, if the container moves as files.
    pub files: Option<FilePlan>,
    /// Whether the container has a standby that keeps its files, which only its present architecture can use.
    pub keeps_architecture: bool,
    /// In the order of [`Order::members`].
    pub members: Vec<Incoming>,
}

impl Preparation {
    /// The task's own container.
    pub(super) fn leader(&self) -> &Incoming {
        &self.members[0]
    }
}

/// One container that a target creates.
pub struct Incoming {
    pub arrival: Arrival,
    /// The image for this site's architecture, with its reference, if the source runs that of another architecture.
    pub variant: Option<Image>,
    /// Sites other than the source that may have the image, the likeliest first.
    pub image_holders: Vec<SiteId>,
    /// The disk limit of a guest.
    pub disk: Option<GuestDisk>,
    /// The refusal of a site whose disk is full.
    pub room: Result<(), godwit_api::error::ApiProblem>,
    /// The proof that a guest's source owes for the image, or for the variant.
    pub owed: Option<OwedProof>,
}

/// Runs before each task of a handoff, and may refuse the task; and after it, and may fail it.
pub trait Guard: Debug + Send + Sync {
    fn before<'a>(&'a self, task: &'a Task) -> BoxFuture<'a, Result<Permit, godwit_containers::Error>>;

    fn after<'a>(&'a self, _task: &'a Task) -> BoxFuture<'a, Result<(), godwit_containers::Error>> {
        Box::pin(std::future::ready(Ok(())))
    }
}

/// A guard's answer to a task.
pub struct Permit {
    /// False if the task would end a copy that a recovery may need. The failover ends that copy later.
    pub is_granted: bool,
    /// A lock that is held until the task ends.
    pub _lock: Option<Box<dyn Send>>,
}
