//! `ClientRecord`: enrolment of vehicles and devices, and their binding to containers.

use godwit_protocol::record::client::{ClientChange, ClientRecord, EnrolledBy};
use godwit_protocol::version::FLEET_RULES;
use godwit_protocol::{Event, SiteId};

use super::Work;
use super::containers::twice;
use super::fleets::require;
use crate::refusal::Refusal;
use crate::state::Enrollment;

/// The most enrolled clients of a mesh.
const MAX_CLIENTS: usize = 65_536;

impl Work {
    pub(super) fn check_client(&self, author: &SiteId, record: &ClientRecord) -> Result<(), Refusal> {
        match &record.change {
            ClientChange::Enroll { client, address, .. } => {
                let operator = self.state.operator_of(author);
                let names_another = record.attributes.get().is_some_and(|EnrolledBy(named)| Some(named) != operator);
                require(
                    self.state.rules() < FLEET_RULES || !names_another,
                    "the enrolment names another operator than the site's",
                )?;
                if let Some(known) = self.state.client(client) {
                    let may_repeat = self.state.may_relabel(author, client) && known.address == *address;
                    return if may_repeat { Ok(()) } else { Err(Refusal::ClientKnown(*client)) };
                }
                self.check_address(*address)?;
                // Half of the range stays for containers.
                let most = MAX_CLIENTS.min(1 << (31 - u32::from(self.state.founding().prefix)));
                if self.state.extensions.clients.len() >= most { Err(Refusal::TooManyClients(most)) } else { Ok(()) }
            }
            ClientChange::Unenroll { client } => {
                let home = self.state.client(client).ok_or(Refusal::UnknownClient(*client))?.home;
                if home == *author || self.state.validators().contains(author) {
                    Ok(())
                } else {
                    Err(Refusal::NotItsHome(home))
                }
            }
            ClientChange::Bind { container, clients } => {
                if self.owned(author, container)?.register.clients == *clients {
                    return Err(Refusal::NoChange);
                }
                twice(clients).map_or(Ok(()), |client| Err(Refusal::ClientTwice(client)))
            }
        }
    }

    pub(super) fn client(&mut self, author: SiteId, record: &ClientRecord) {
        let extensions = &mut self.state.extensions;
        match &record.change {
            ClientChange::Enroll { client, name, address } => {
                let (name, attributes) = (name.clone(), record.attributes.clone());
                extensions.clients.insert(*client, Enrollment { name, address: *address, home: author, attributes });
                extensions.client_addresses.insert(*address, *client);
            }
            ClientChange::Unenroll { client } => {
                let address = extensions.clients.get(client).expect("it was checked").address;
                extensions.clients.remove(client);
                extensions.client_addresses.remove(&address);
            }
            ClientChange::Bind { container, clients } => {
                self.state.containers.modify(container).expect("its owner was checked").register.clients =
                    clients.clone();
            }
        }
        if let ClientChange::Enroll { client, .. } | ClientChange::Unenroll { client } = record.change {
            self.follow_client(client);
        }
        self.events.push(Event::ClientChanged { change: record.change.clone() });
    }
}
