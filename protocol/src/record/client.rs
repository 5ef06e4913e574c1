//! `ClientRecord`: enrols a vehicle or device, ends its enrolment, or binds clients to a container.

use serde::{Deserialize, Serialize};

use crate::attributes::Attributes;
use crate::bounded::{List, Text};
use crate::id::{ClientId, ContainerId};
use crate::units::Address;

/// A change to the mesh's clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRecord {
    /// The change.
    pub change: ClientChange,
    /// Fields of later releases.
    #[serde(default)]
    pub attributes: Attributes,
}

/// The changes that a [`ClientRecord`] makes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientChange {
    /// Gives a client an address in the mesh's range. Any member may enrol a client.
    Enroll {
        /// The client's key.
        client: ClientId,
        /// For people; not unique.
        name: Text<63>,
        /// Its mesh address, which no container and no other client has.
        address: Address,
    },
    /// Frees a client's address. The site that enrolled it or a validator may do so.
    Unenroll {
        /// The client's key.
        client: ClientId,
    },
    /// Replaces the clients of a container. Its owner may do so.
    Bind {
        /// The container.
        container: ContainerId,
        /// The clients that may reach and move it.
        clients: List<ClientId, 16>,
    },
}
