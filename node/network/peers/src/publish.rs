//! Publishes records and a site's news to the whole mesh.

use std::time::Instant;

use godwit_ledger::record::VerifiedRecord;
use godwit_protocol::capacity::Capacity;
use godwit_protocol::version::Announcement;
use godwit_protocol::{Malformed, Verified, encode};
use libp2p::gossipsub::PublishError as GossipError;
use tokio::sync::oneshot;

use crate::gossip::Kind;
use crate::swarm::Command;
use crate::{Endpoint, Inner, news};

/// Why something was not published.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// It has no canonical form.
    #[error("encode the gossip")]
    Encode(#[from] Malformed),
    /// Nobody is connected who listens.
    #[error("no peer is connected to receive the gossip")]
    Alone,
    /// The library refused it.
    #[error("publish")]
    Gossip(#[source] GossipError),
    /// The network is shutting down.
    #[error("the network is shut down")]
    Closed,
}

impl Endpoint {
    /// Gossips a record. Within 15 s the same record is not gossiped again.
    ///
    /// # Errors
    /// [`PublishError::Alone`] if nobody is there to hear it; try again later.
    pub async fn publish_record(&self, record: &VerifiedRecord) -> Result<(), PublishError> {
        self.publish(Kind::Record, encode(record)?).await
    }

    /// Sends this site's capacity to all members.
    ///
    /// # Errors
    /// As for [`Endpoint::publish_record`].
    pub async fn publish_capacity(&self, capacity: &Verified<Capacity>) -> Result<(), PublishError> {
        self.spread(Kind::Capacity, news::Kind::Capacity, encode(capacity)?).await
    }

    /// Sends this site's versions and status to all members.
    ///
    /// # Errors
    /// As for [`Endpoint::publish_record`].
    pub async fn publish_announcement(&self, announcement: &Verified<Announcement>) -> Result<(), PublishError> {
        self.spread(Kind::Announcement, news::Kind::Announcement, encode(announcement)?).await
    }

    /// Sends news straight to each member, or else by gossip.
    async fn spread(&self, kind: Kind, direct: news::Kind, data: Vec<u8>) -> Result<(), PublishError> {
        let Inner { links, peers, metrics, .. } = &*self.0;
        let Some(sites) = links.audience.direct(peers, Instant::now()) else { return self.publish(kind, data).await };
        metrics.send(kind.channel(), data.len());
        // It fails only for a site that has just left the mesh.
        sites.into_iter().for_each(|site| _ = links.send_news(site, direct, &data));
        Ok(())
    }

    pub(crate) async fn publish(&self, kind: Kind, data: Vec<u8>) -> Result<(), PublishError> {
        let (done, published) = oneshot::channel();
        let (channel, bytes) = (kind.channel(), data.len());
        let command = Command::Publish { kind, data, done };
        self.0.commands.send(command).await.map_err(|_| PublishError::Closed)?;
        match published.await.map_err(|_| PublishError::Closed)? {
            Ok(()) => self.0.metrics.send(channel, bytes),
            // It is on its way already.
            Err(GossipError::Duplicate) => {}
            Err(GossipError::NoPeersSubscribedToTopic) => return Err(PublishError::Alone),
            Err(error) => return Err(PublishError::Gossip(error)),
        }
        Ok(())
    }
}
