//! The parts of a fleet for each client that other fleets lack: its selection, its defaults, and the end of former clients' volumes.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::VolumeScope;
use godwit_api::view::Deploy;
use godwit_config::storage::json;
use godwit_config::storage::layout::FORMER_CLIENTS;
use godwit_containers::traits::LifecycleOps;
use godwit_ledger::fleet::Fleet;
use godwit_ledger::state::State;
use godwit_options::SleepAfter;
use godwit_options::clock::now;
use godwit_protocol::bounded::List;
use godwit_protocol::constraints::{BadLabel, MAX_REQUIREMENTS, Requirement};
use godwit_protocol::fleet::Rule;
use godwit_protocol::operator::Home;
use godwit_protocol::{ClientId, ContainerId, Time, container};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use crate::commands::Commands;
use crate::problem::{engine, unsaved};

/// The volumes that the member of an unenrolled client has left at this site.
#[derive(Serialize, Deserialize)]
struct LeftVolumes {
    client: ClientId,
    home: Option<Home>,
    names: Vec<String>,
    /// The beginning of the names of those that had none.
    prefix: String,
    since: Time,
}

pub(super) fn selection(rule: Rule, labels: &[String]) -> Result<List<Requirement, MAX_REQUIREMENTS>, ApiProblem> {
    let invalid = |error: String| ApiProblem::new(Kind::Invalid, error);
    if rule != Rule::EachClient {
        return Err(invalid("only a fleet for each client selects clients by label".to_owned()));
    }
    let parsed = labels.iter().map(|label| label.parse()).collect::<Result<_, BadLabel>>();
    List::new(parsed.map_err(|bad| invalid(bad.to_string()))?)
        .map_err(|_| invalid(format!("a fleet selects its clients by at most {MAX_REQUIREMENTS} labels")))
}

/// Checks the specification of a fleet for each client, and lets its members sleep unless it says otherwise.
pub(super) fn adapt(deploy: &mut Deploy) -> Result<(), ApiProblem> {
    if !deploy.ports.is_empty() || !deploy.options.network.any_ports.is_empty() {
        return Err(ApiProblem::new(Kind::Invalid, "a member for one client publishes no port")
            .remedy("leave `-p` out: its vehicle reaches all its ports, by the fleet's name"));
    }
    let is_stateless = deploy.kind == container::Kind::Stateless;
    if deploy.options.sleep_obstacle(is_stateless).is_none() && deploy.options.host.schedule.is_none() {
        deploy.options.host.sleep_after_ms.get_or_insert(SleepAfter::OF_CLIENTS);
    }
    Ok(())
}

impl Commands {
    /// Starts the time for which a member's volumes are kept, if its client is no longer enrolled. Precedes its removal.
    pub(super) async fn note_left_volumes(&self, fleet: &Fleet, member: ContainerId) -> Result<(), ApiProblem> {
        let state = self.context.ledger.borrow().clone();
        let client =
            fleet.members.get(&member).and_then(|its| its.slot.client()).filter(|id| state.client(id).is_none());
        let (Some(client), Ok(spec)) = (client, self.context.runtime.inspect(member).await) else { return Ok(()) };
        let (options, dir) = (&spec.deploy.options, self.context.config.data_dir.join(FORMER_CLIENTS));
        let (names, prefix) =
            (options.named_volumes.keys().cloned().collect(), options.unnamed_prefix(&spec.deploy.name, member));
        let left = LeftVolumes { client, home: state.home(&member), names, prefix, since: now() };
        // By name, so that a later member of the same client starts the time again.
        std::fs::create_dir_all(&dir)
            .and_then(|()| json::write(&dir.join(format!("{}.json", spec.deploy.name)), &left))
            .map_err(unsaved)
    }

    /// Deletes the volumes whose time has passed, and spares for good those of clients that are enrolled again.
    pub(super) async fn expire_left_volumes(&self, state: &State) {
        for entry in
            std::fs::read_dir(self.context.config.data_dir.join(FORMER_CLIENTS)).into_iter().flatten().flatten()
        {
            let Ok(Some(left)) = json::read::<LeftVolumes>(&entry.path()) else { continue };
            let has_member = || {
                state.fleets().flat_map(|its| its.members.values()).any(|its| its.slot.client() == Some(left.client))
            };
            let settled = match state.client(&left.client) {
                Some(_) => Ok(()),
                None if now().since(left.since) < self.context.config.keep_client_volumes || has_member() => continue,
                None => self.delete_left_volumes(&left).await,
            };
            match settled {
                Ok(()) => drop(std::fs::remove_file(entry.path())),
                Err(problem) => {
                    warn!(client = %left.client.short(), %problem, "cannot delete a former client's volumes yet")
                }
            }
        }
    }

    async fn delete_left_volumes(&self, left: &LeftVolumes) -> Result<(), ApiProblem> {
        if !self.context.unsettled().all().is_empty() {
            return Err(ApiProblem::new(Kind::Conflict, "a container is being deployed or removed"));
        }
        let of = VolumeScope { tenant: None, scope: self.context.kept_scope(left.home.as_ref()) };
        let kept = self.context.runtime.kept_volumes(of.scope).await.map_err(engine)?;
        for name in kept.iter().filter(|name| left.names.contains(name) || name.starts_with(&left.prefix)) {
            self.volumes.remove(&of, name).await?;
            info!(client = %left.client.short(), volume = name, "deleted the volume of a client that was unenrolled");
        }
        self.volumes.settle().await;
        Ok(())
    }
}
