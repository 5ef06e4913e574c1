//! Opens the long-lived streams to one member.

use godwit_protocol::{MeshId, SiteId};
use libp2p::PeerId;
use libp2p_stream::Control;

use crate::stream::{OpenError, PeerStream, Versioned};
use crate::swarm::Dialler;

#[derive(Clone)]
pub(crate) struct Opener {
    pub control: Control,
    pub mesh: MeshId,
    pub dialler: Dialler,
    pub site: SiteId,
    pub peer: PeerId,
}

impl Opener {
    /// Opens a stream. In a large mesh the member is dialled first.
    pub async fn open(&self, protocol: Versioned) -> Result<PeerStream, OpenError> {
        self.dialler.open(&mut self.control.clone(), &self.mesh, self.site, self.peer, protocol).await
    }

    /// Notes that the connection is in use, so that a large mesh keeps it.
    pub fn note_use(&self) {
        self.dialler.peers.usage().note(self.peer);
    }
}
