//! Fleets at this site: it defines them for its users, and runs its own part of each.
//!
//! ```text
//! define ─► ledger ─► godwit_ledger::fleet::duties ─► keeper ─► supply (specification, image), filling, turns, withdrawal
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
mod withdrawal;

use std::collections::BTreeMap;

use godwit_api::error::{ApiProblem, Kind};
use godwit_ledger::fleet::{Fleet, FleetRevision};
use godwit_protocol::{ContainerId, FleetId, Hash, ImageId};
use parking_lot::Mutex;

use crate::commands::Commands;

/// What this process has learned about fleets. A restart finds it out again.
#[derive(Default)]
pub(crate) struct FleetMemory {
    /// This site's image for each specification that it has admitted.
    prepared: Mutex<BTreeMap<Hash, ImageId>>,
    /// A lock for each image that is being fetched, so that it crosses the link once.
    fetching: Mutex<BTreeMap<ImageId, std::sync::Arc<tokio::sync::Mutex<()>>>>,
    /// The members that must stop to be updated, each with the version and the target of its fleet for which that holds.
    stopping: Mutex<BTreeMap<ContainerId, (u32, u32)>>,
    /// The words of each fleet's last failure here.
    failures: Mutex<BTreeMap<FleetId, Vec<String>>>,
    holds: std::sync::Arc<Mutex<holds::Holds>>,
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

impl Commands {
    pub(crate) fn fleet(&self, id: &FleetId) -> Result<Fleet, ApiProblem> {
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
