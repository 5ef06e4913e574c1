//! Fleets at this site: it defines them for its users, and runs its own part of each.
//!
//! ```text
//! define ─► ledger ─► godwit_ledger::fleet::duties ─► keeper ─► supply (specification, image), filling, turns
//! ```

mod clients;
mod define;
mod filling;
mod holds;
mod keeper;
mod lasting;
mod only_copies;
mod spec;
mod succession;
mod supply;
mod turns;

use std::collections::BTreeMap;
use std::sync::Arc;

use godwit_api::error::{ApiProblem, Kind};
use godwit_daemon_core::backups::Backups;
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::failover::Protector;
use godwit_daemon_core::handoff::ImageTransfers;
use godwit_daemon_core::lifecycle::Lifecycle;
use godwit_daemon_core::loop_core::LoopHandle;
use godwit_daemon_core::remote::Remote;
use godwit_daemon_core::volumes::Volumes;
use godwit_ledger::fleet::{Fleet, FleetRevision};
use godwit_protocol::{ContainerId, FleetId, Hash, ImageId};
use parking_lot::Mutex;

use crate::deployments::Deployments;
use crate::reads::Reads;
use crate::revisions::Revisions;

/// What this process has learned about fleets. A restart finds it out again.
#[derive(Default)]
pub(crate) struct FleetMemory {
    /// This site's image for each specification that it has admitted.
    prepared: Mutex<BTreeMap<Hash, ImageId>>,
    /// A lock for each image that is being fetched, so that it crosses the link once.
    fetching: Mutex<BTreeMap<ImageId, Arc<tokio::sync::Mutex<()>>>>,
    /// The members that must stop to be updated, each with the version and the target of its fleet for which that holds.
    stopping: Mutex<BTreeMap<ContainerId, (u32, u32)>>,
    /// The words of each fleet's last failure here.
    failures: Mutex<BTreeMap<FleetId, Vec<String>>>,
    holds: Arc<Mutex<holds::Holds>>,
}

/// The reason why this site cannot do a duty now.
struct Setback {
    /// The text for the ledger, which names no value of the specification; none for a passing trouble.
    obstacle: Option<&'static str>,
    problem: ApiProblem,
}

impl Setback {
    fn of(obstacle: &'static str) -> impl FnOnce(ApiProblem) -> Self {
        move |problem| Self { obstacle: Some(obstacle), problem }
    }
}

impl From<ApiProblem> for Setback {
    fn from(problem: ApiProblem) -> Self {
        Self { obstacle: None, problem }
    }
}

/// The handle of fleets.
pub(super) struct Fleets {
    pub context: Arc<SiteContext>,
    pub event_loop: LoopHandle,
    pub remote: Arc<Remote>,
    pub lifecycle: Lifecycle,
    pub protector: Arc<Protector>,
    pub backups: Arc<Backups>,
    pub volumes: Arc<Volumes>,
    pub reads: Reads,
    pub gateway: godwit_access::gateway::Gateway,
    pub images: ImageTransfers,
    pub memory: FleetMemory,
    pub deployments: Arc<Deployments>,
    pub revisions: Arc<Revisions>,
}

impl Fleets {
    pub fn fleet(&self, id: &FleetId) -> Result<Fleet, ApiProblem> {
        self.context
            .ledger
            .borrow()
            .fleet(id)
            .cloned()
            .ok_or_else(|| ApiProblem::new(Kind::NotFound, "the fleet was removed"))
    }
}

fn revision(fleet: &Fleet, number: u32) -> Result<&FleetRevision, ApiProblem> {
    fleet.revision(number).ok_or_else(|| {
        ApiProblem::new(Kind::Conflict, format!("the fleet's history has no revision {number}"))
            .remedy("`godwit history` lists its revisions")
    })
}
