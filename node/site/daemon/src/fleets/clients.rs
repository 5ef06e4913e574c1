//! The parts of a fleet for each client that other fleets lack: its selection, its defaults, and the end of former clients' volumes.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::VolumeScope;
use godwit_api::view::Deploy;
use godwit_containers::traits::LifecycleOps;
use godwit_daemon_core::volumes::expiry::{Expiring, ExpiryNote};
use godwit_ledger::fleet::Fleet;
use godwit_ledger::state::State;
use godwit_options::SleepAfter;
use godwit_options::clock::now;
use godwit_protocol::bounded::List;
use godwit_protocol::constraints::{BadLabel, MAX_REQUIREMENTS, Requirement};
use godwit_protocol::fleet::Rule;
use godwit_protocol::{ContainerId, container};
use tracing::{info, warn};

use super::Fleets;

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

impl Fleets {
    /// Starts the time for which a member's volumes are kept, if its client is no longer enrolled. Precedes its removal.
    pub(super) async fn note_left_volumes(&self, fleet: &Fleet, member: ContainerId) -> Result<(), ApiProblem> {
        let state = self.context.ledger.borrow().clone();
        let client =
            fleet.members.get(&member).and_then(|its| its.slot.client()).filter(|id| state.client(id).is_none());
        let (Some(client), Ok(spec)) = (client, self.context.runtime.inspect(member).await) else { return Ok(()) };
        let options = &spec.deploy.options;
        let (names, prefix) =
            (options.named_volumes.keys().cloned().collect(), options.unnamed_prefix(&spec.deploy.name, member));
        let volumes = Expiring::Left { home: state.home(&member), names, prefix };
        // By name, so that a later member of the same client starts the time again.
        self.volumes.note_expiry(&spec.deploy.name, &ExpiryNote { client, since: now(), volumes })
    }

    /// Deletes the volumes whose time has passed, and spares for good those of clients that are enrolled again.
    pub(super) async fn expire_left_volumes(&self, state: &State) {
        for (file, left) in self.volumes.expiry_notes() {
            let has_member = || {
                state.fleets().flat_map(|its| its.members.values()).any(|its| its.slot.client() == Some(left.client))
            };
            let is_kept = self.context.config.keep_client_volumes.is_none_or(|keep| now().since(left.since) < keep);
            let settled = match state.client(&left.client) {
                _ if left.awaits_volume(state) => continue,
                Some(_) => Ok(()),
                None if is_kept || has_member() => continue,
                None => self.delete_left_volumes(&left).await,
            };
            match settled {
                Ok(()) => drop(std::fs::remove_file(file)),
                Err(problem) => {
                    warn!(client = %left.client.short(), %problem, "cannot delete a former client's volumes yet")
                }
            }
        }
    }

    async fn delete_left_volumes(&self, left: &ExpiryNote) -> Result<(), ApiProblem> {
        if !self.context.unsettled().all().is_empty() {
            return Err(ApiProblem::new(Kind::Conflict, "a container is being deployed or removed"));
        }
        // A volume that has just arrived gets its name first.
        self.volumes.settle().await;
        self.context.carry_kept_volumes(None)?;
        let mut kept = self.context.volume_store().all();
        kept.retain(|id| self.volumes.is_expiring(left, id));
        for id in &kept {
            let name = id.name.as_str();
            self.volumes.remove(&VolumeScope { tenant: None, scope: id.scope }, name).await?;
            info!(client = %left.client.short(), volume = name, "deleted the volume of a client that was unenrolled");
        }
        self.volumes.settle().await;
        Ok(())
    }
}
