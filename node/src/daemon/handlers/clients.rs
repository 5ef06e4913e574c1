//! Enrols and unenrols clients, and binds them to containers.

use godwit_ledger::state::State;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::List;
use godwit_protocol::record::client::{ClientChange, ClientRecord};
use godwit_protocol::version::TAGGED_RULES;
use godwit_protocol::{ClientId, ContainerId, Message};
use tokio::sync::oneshot;

use super::{settled, unknown};
use crate::api::error::{ApiProblem, Kind};
use crate::api::request::Reply;
use crate::api::view::{Enroll, Enrolled, Updated};
use crate::daemon::lifecycle::address;
use crate::daemon::{Fatal, Host};

/// The change that a request needs, if any, and its answer once that is committed.
type Plan<T> = Result<(Option<ClientChange>, T), ApiProblem>;

impl Host {
    pub(super) fn plan_enroll(&self, Enroll { client, name }: Enroll) -> Plan<Enrolled> {
        check_client_rules(self.ledger.state())?;
        self.is_aware()?;
        let state = self.ledger.state();
        if let Some(known) = state.client(&client) {
            return Ok((None, Enrolled { client, name: known.name.to_string(), address: known.address }));
        }
        let address = address::free(state, &client.0)?;
        let enrolled = Enrolled { client, name: name.to_string(), address };
        Ok((Some(ClientChange::Enroll { client, name, address }), enrolled))
    }

    pub(super) fn plan_unenroll(&self, client: ClientId) -> Plan<()> {
        check_client_rules(self.ledger.state())?;
        self.is_aware()?;
        let state = self.ledger.state();
        let Some(known) = state.client(&client) else {
            return Err(ApiProblem::new(Kind::NotFound, format!("client {client} is not enrolled"))
                .remedy("list them with `godwit client list`"));
        };
        if known.home != self.me && !state.validators().contains(&self.me) {
            let home = self.history.site(&known.home);
            return Err(ApiProblem::new(Kind::Conflict, format!("the client was enrolled at {home}"))
                .remedy("run the command at that site or at a validator"));
        }
        Ok((Some(ClientChange::Unenroll { client }), ()))
    }

    pub(super) fn plan_bind(&self, container: ContainerId, add: &[ClientId], remove: &[ClientId]) -> Plan<Updated> {
        check_client_rules(self.ledger.state())?;
        self.is_aware()?;
        let known = self.ledger.state().container(&container).ok_or_else(|| unknown(&container))?;
        if known.owner != self.me {
            return Err(self.elsewhere(&container));
        }
        let clients = rebound(&known.register.clients, add, remove)?;
        let updated = Updated { container, clients: clients.to_vec() };
        Ok(((clients != known.register.clients).then_some(ClientChange::Bind { container, clients }), updated))
    }

    /// Appends a plan's change, and answers when the ledger has decided.
    pub(super) fn carry_out<T: Send + 'static>(&mut self, plan: Plan<T>, reply: Reply<T>) -> Result<(), Fatal> {
        match plan {
            Ok((Some(change), answer)) => {
                let id = self.append(Message::Client(ClientRecord { change, attributes: Attributes::default() }))?;
                let (fate, told) = oneshot::channel();
                self.waiting.insert(id, fate);
                tokio::spawn(async move { reply.send(settled(told.await).map(|()| answer)) });
            }
            unchanged => reply.send(unchanged.map(|(_, answer)| answer)),
        }
        Ok(())
    }
}

pub(in crate::daemon) fn check_client_rules(state: &State) -> Result<(), ApiProblem> {
    match state.rules() {
        rules if rules < TAGGED_RULES => {
            let text =
                format!("enrolling and binding clients needs rules {TAGGED_RULES}, and the mesh follows rules {rules}");
            Err(ApiProblem::new(Kind::Conflict, text).remedy("run `godwit upgrade` first"))
        }
        _ => Ok(()),
    }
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
