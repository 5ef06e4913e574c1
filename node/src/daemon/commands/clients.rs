//! Enrols and unenrols clients, and binds them to containers.

use std::sync::Arc;

use godwit_access::enrolment::EnrolledBy;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::List;
use godwit_protocol::record::client::{ClientChange, ClientRecord};
use godwit_protocol::{ClientId, ContainerId, Message};

use super::Commands;
use crate::api::error::{ApiProblem, Kind};
use crate::api::view::{Enroll, Enrolled, Updated};
use crate::daemon::lifecycle::address;
use crate::daemon::loop_core::LoopCore;
use crate::daemon::problem::{check_client_rules, unknown};

/// The change that a request needs, if any, and its answer once that is committed.
type Plan<T> = Result<(Option<ClientChange>, T), ApiProblem>;

impl Commands {
    pub async fn enroll(self: Arc<Self>, enroll: Enroll) -> Result<Enrolled, ApiProblem> {
        self.change_clients(move |core| plan_enroll(core, enroll)).await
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
            check_client_rules(core.ledger.state())?;
            core.check_awake()?;
            let (change, answer) = plan(core)?;
            let record = change.map(|change| record(core, change));
            Ok::<_, ApiProblem>((record.map(|record| core.submit(record)).transpose()?, answer))
        };
        let (pending, answer) = self.event_loop.core(submit).await??;
        if let Some(pending) = pending {
            pending.committed().await?;
        }
        Ok(answer)
    }
}

/// The record of a change. An enrolment names this site's operator, whose consent to a recovery the client then follows.
fn record(core: &LoopCore, change: ClientChange) -> Message {
    let attributes = match (&change, core.ledger.state().operator_of(&core.context.me)) {
        (ClientChange::Enroll { .. }, Some(operator)) => Attributes::default().with(&EnrolledBy(operator)),
        _ => Attributes::default(),
    };
    Message::Client(ClientRecord { change, attributes })
}

fn plan_enroll(core: &LoopCore, Enroll { client, name }: Enroll) -> Plan<Enrolled> {
    let state = core.ledger.state();
    if let Some(known) = state.client(&client) {
        return Ok((None, Enrolled { client, name: known.name.to_string(), address: known.address }));
    }
    let address = address::free(state, &client.0)?;
    let enrolled = Enrolled { client, name: name.to_string(), address };
    Ok((Some(ClientChange::Enroll { client, name, address }), enrolled))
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
    Ok((Some(ClientChange::Unenroll { client }), ()))
}

fn plan_bind(core: &LoopCore, container: ContainerId, add: &[ClientId], remove: &[ClientId]) -> Plan<Updated> {
    let known = core.ledger.state().container(&container).ok_or_else(|| unknown(&container))?;
    if known.owner != core.context.me {
        return Err(core.elsewhere(&container));
    }
    let clients = rebound(&known.register.clients, add, remove)?;
    let updated = Updated { container, clients: clients.to_vec() };
    Ok(((clients != known.register.clients).then_some(ClientChange::Bind { container, clients }), updated))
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
