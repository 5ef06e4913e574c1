//! Enrols and unenrols clients, and binds them to containers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use godwit_access::enrolment::EnrolledBy;
use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::{Operation, Target};
use godwit_api::view::{Enroll, Enrolled, MeshView, OutdatedVehicle, Updated};
use godwit_daemon_core::loop_core::LoopCore;
use godwit_daemon_core::problem::unknown;
use godwit_daemon_routing::address;
use godwit_os::deadline::scaled;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::constraints::Label;
use godwit_protocol::record::client::{ClientChange, ClientLabels, ClientRecord};
use godwit_protocol::{ClientId, ContainerId, Message, SiteId};
use tokio::time::timeout;

use super::Commands;

/// The change that a request needs, if any, and its answer once that is committed.
type Plan<T> = Result<(Option<ClientRecord>, T), ApiProblem>;

/// The time that a site has to report the versions of its vehicles.
const SURVEY: Duration = Duration::from_secs(2);

impl Commands {
    /// Asks the sites of this release which vehicles they have heard, while the rules can be upgraded.
    pub async fn outdated_vehicles(&self, mesh: &MeshView) -> Vec<OutdatedVehicle> {
        let (state, caller) = (self.context.ledger.borrow().clone(), &Caller::local());
        if mesh.rules >= mesh.newest_rules || state.clients().next().is_none() {
            return Vec::new();
        }
        let ask = |site: SiteId| async move {
            let asked = self.remote.ask::<BTreeMap<ClientId, u16>>(Target::Site(site), caller, Operation::VehicleRules);
            timeout(scaled(SURVEY), asked).await.ok()?.ok()
        };
        let sites: Vec<SiteId> = (state.members().map(|member| member.site))
            .filter(|site| state.is_eligible(site) && mesh.outdated.iter().all(|old| old.site != *site))
            .collect();
        let heard = join_all(sites.into_iter().map(ask)).await;
        let vehicles = state.clients().map(|(client, known)| OutdatedVehicle {
            client: *client,
            name: known.name.to_string(),
            // A site may have heard it only before its upgrade.
            newest_rules: heard.iter().flatten().filter_map(|rules| rules.get(client).copied()).max(),
        });
        vehicles.filter(|vehicle| vehicle.newest_rules < Some(mesh.newest_rules)).collect()
    }

    pub async fn enroll(self: Arc<Self>, Enroll { client, name, labels }: Enroll) -> Result<Enrolled, ApiProblem> {
        let labels = labels.as_deref().map(parse_labels).transpose()?;
        self.change_clients(move |core| plan_enroll(core, client, name, labels)).await
    }

    pub async fn unenroll(self: Arc<Self>, client: ClientId) -> Result<(), ApiProblem> {
        self.change_clients(move |core| plan_unenroll(core, client)).await
    }

    pub(super) async fn bind(
        &self,
        container: ContainerId,
        add: List<ClientId, 16>,
        remove: List<ClientId, 16>,
    ) -> Result<Updated, ApiProblem> {
        let _turn = self.binding.lock().await;
        self.change_clients(move |core| plan_bind(core, container, &add, &remove)).await
    }

    /// Appends a plan's change, and returns its answer once that is committed.
    async fn change_clients<T: Send + 'static>(
        &self,
        plan: impl FnOnce(&LoopCore) -> Plan<T> + Send + 'static,
    ) -> Result<T, ApiProblem> {
        let submit = |core: &mut LoopCore| {
            core.check_awake()?;
            let (change, answer) = plan(core)?;
            let record = change.map(Message::Client);
            Ok::<_, ApiProblem>((record.map(|record| core.submit(record)).transpose()?, answer))
        };
        let (pending, answer) = self.event_loop.core(submit).await??;
        if let Some(pending) = pending {
            pending.committed().await?;
        }
        Ok(answer)
    }
}

fn plain(change: ClientChange) -> ClientRecord {
    ClientRecord { change, attributes: Attributes::default() }
}

/// Labels in the order of their keys.
pub(super) fn parse_labels(labels: &[String]) -> Result<ClientLabels, ApiProblem> {
    let invalid = |error: String| ApiProblem::new(Kind::Invalid, error);
    let mut all = labels
        .iter()
        .map(|label| label.parse::<Label>())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|bad| invalid(bad.to_string()))?;
    all.sort_by(|one, other| one.key.cmp(&other.key));
    all.dedup();
    if let Some(pair) = all.windows(2).find(|pair| pair[0].key == pair[1].key) {
        return Err(invalid(format!("the label `{}` has two values", pair[0].key)));
    }
    List::new(all).map(ClientLabels).map_err(|long| invalid(format!("a client has at most {} labels", long.most)))
}

fn plan_enroll(core: &LoopCore, client: ClientId, name: Text<63>, labels: Option<ClientLabels>) -> Plan<Enrolled> {
    let (state, me) = (core.ledger.state(), &core.context.me);
    let known = state.client(&client);
    let name = known.map_or(name, |known| known.name.clone());
    let address = known.map_or_else(|| address::free(state, &client.0), |known| Ok(known.address))?;
    let enrolled = Enrolled { client, name: name.to_string(), address };
    if let Some(known) = known {
        if labels.as_ref().is_none_or(|labels| *labels == known.attributes.get().unwrap_or_default()) {
            return Ok((None, enrolled));
        } else if !state.may_relabel(me, &client) {
            let error = format!(
                "this site cannot change the labels of a client that {} has enrolled",
                core.history.site(&known.home)
            );
            return Err(ApiProblem::new(Kind::Conflict, error).remedy("run the command at a site of its operator"));
        }
    }
    // The client follows this operator's consent to a recovery.
    let attributes = state.operator_of(me).map(EnrolledBy).iter().fold(Attributes::default(), Attributes::with);
    let attributes = match labels.filter(|labels| !labels.0.is_empty()) {
        Some(labels) => {
            attributes.try_with(&labels).map_err(|_| ApiProblem::new(Kind::Invalid, "the labels are too long"))?
        }
        None => attributes,
    };
    Ok((Some(ClientRecord { change: ClientChange::Enroll { client, name, address }, attributes }), enrolled))
}

fn plan_unenroll(core: &LoopCore, client: ClientId) -> Plan<()> {
    let state = core.ledger.state();
    let Some(known) = state.client(&client) else {
        return Err(ApiProblem::new(Kind::NotFound, format!("client {client} is not enrolled"))
            .remedy("list them with `godwit client list`"));
    };
    if known.home != core.context.me && !state.validators().contains(&core.context.me) {
        let home = core.history.site(&known.home);
        return Err(ApiProblem::new(Kind::Conflict, format!("the client was enrolled at {home}"))
            .remedy("run the command at that site or at a validator"));
    }
    Ok((Some(plain(ClientChange::Unenroll { client })), ()))
}

fn plan_bind(core: &LoopCore, container: ContainerId, add: &[ClientId], remove: &[ClientId]) -> Plan<Updated> {
    let known = core.ledger.state().container(&container).ok_or_else(|| unknown(&container))?;
    if known.owner != core.context.me {
        return Err(godwit_daemon_core::problem::elsewhere(core.ledger.state(), &container));
    }
    let clients = rebound(&known.register.clients, add, remove)?;
    let updated = Updated { container, clients: clients.to_vec() };
    Ok(((clients != known.register.clients).then(|| plain(ClientChange::Bind { container, clients })), updated))
}

/// A container's clients after an update, each once.
fn rebound(bound: &[ClientId], add: &[ClientId], remove: &[ClientId]) -> Result<List<ClientId, 16>, ApiProblem> {
    let mut clients = Vec::new();
    for client in bound.iter().chain(add) {
        if !clients.contains(client) && !remove.contains(client) {
            clients.push(*client);
        }
    }
    List::new(clients).map_err(|long| {
        ApiProblem::new(Kind::Conflict, format!("the container would have {} clients, and {} fit", long.got, long.most))
            .remedy("unbind one with --remove-client")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binding_twice_changes_nothing_and_a_full_container_takes_a_replacement() {
        let ids: Vec<ClientId> = (0..17).map(|n| ClientId([n; 32])).collect();
        assert_eq!(rebound(&ids[..2], &ids[1..3], &ids[9..10]).unwrap().to_vec(), ids[..3]);
        assert_eq!(rebound(&ids[..16], &ids[16..], &ids[..1]).unwrap().to_vec(), ids[1..]);
        assert!(rebound(&ids[..16], &ids[16..], &[]).unwrap_err().error.contains("17 clients"));
    }
}
