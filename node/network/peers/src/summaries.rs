//! The summaries of a large mesh on the wire. Each site keeps the last of every member, for sites that have just started.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{SinkExt, StreamExt};
use godwit_os::deadline::scaled;
use godwit_protocol::bounded::List;
use godwit_protocol::neighbourhood::Summary;
use godwit_protocol::version::Announcement;
use godwit_protocol::{Hash, MeshId, Signed, SiteId, Verified, decode, encode};
use libp2p::bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio_util::codec::{FramedRead, FramedWrite};

use crate::addresses::learn_announced;
use crate::gossip::Kind;
use crate::metrics::Channel;
use crate::peers::PeerTable;
use crate::{Endpoint, NetEvent, PeerStream, Protocol, PublishError, Refusal, framing, greet};

/// The most bytes of the report that travels with a summary.
pub const SUMMARY_REPORT_MAX: usize = 12 * 1024;

/// The longest that a site takes to send all summaries.
const FETCH_DEADLINE: Duration = Duration::from_secs(60);

/// The summaries that are verified in one go.
const BATCH: usize = 64;

/// An announcement with a [`Summary`], and the report whose hash that has.
#[derive(Serialize, Deserialize)]
struct Wire {
    announcement: Signed<Announcement>,
    report: List<u8, SUMMARY_REPORT_MAX>,
}

/// Each member's last summary, with its sequence number. Clones share them.
#[derive(Clone)]
pub(crate) struct Summaries {
    mesh: MeshId,
    peers: PeerTable,
    last: Arc<Mutex<HashMap<SiteId, (u64, Bytes)>>>,
}

/// A verified summary.
pub(crate) struct Checked {
    pub event: NetEvent,
    /// Whether it is the member's newest so far.
    pub is_new: bool,
    /// The member's peer if it is new: the member is up, so a dial need not wait any longer.
    pub moved: Option<libp2p::PeerId>,
}

impl Summaries {
    pub fn new(mesh: MeshId, peers: PeerTable) -> Self {
        Self { mesh, peers, last: Arc::default() }
    }

    // Its critical sections cannot panic half way.
    fn last(&self) -> MutexGuard<'_, HashMap<SiteId, (u64, Bytes)>> {
        self.last.lock()
    }

    /// Verifies a summary, and keeps it if it is new.
    pub fn check(&self, bytes: &[u8]) -> Result<Checked, Refusal> {
        let Wire { announcement, report } = decode(bytes).map_err(|_| Refusal::Malformed)?;
        let (site, sequence) = (announcement.author, announcement.body.sequence);
        if !self.peers.is_member(&site) {
            return Err(Refusal::NotMember);
        }
        let summary: Summary = announcement.body.attributes.get().ok_or(Refusal::Malformed)?;
        let announcement = announcement.verify(&self.mesh).ok().filter(|_| Hash::of(&report) == summary.report);
        let announcement = Box::new(announcement.ok_or(Refusal::Forged)?);
        let mut last = self.last();
        let is_new = last.get(&site).is_none_or(|(known, _)| *known < sequence);
        let mut moved = None;
        if is_new {
            last.insert(site, (sequence, Bytes::copy_from_slice(bytes)));
            learn_announced(&self.peers, &site, &announcement.body);
            moved = self.peers.set_relays(&site, &summary.capacity.relays).or_else(|| self.peers.peer(&site));
        }
        Ok(Checked { event: NetEvent::Summary { announcement, report: report.into_inner() }, is_new, moved })
    }

    /// Sends all of them.
    pub async fn serve(self, mut stream: PeerStream) {
        let all: Vec<Bytes> = {
            let mut last = self.last();
            last.retain(|site, _| self.peers.is_member(site));
            last.values().map(|(_, bytes)| bytes.clone()).collect()
        };
        let send = async {
            greet(&mut stream).await?;
            let mut frames = FramedWrite::new(stream, framing(Kind::Summary.limit()));
            frames.send_all(&mut futures::stream::iter(all.into_iter().map(Ok))).await?;
            SinkExt::<Bytes>::close(&mut frames).await
        };
        // The other site gets what it has missed by gossip, a period later.
        drop(tokio::time::timeout(scaled(FETCH_DEADLINE), send).await);
    }
}

impl Endpoint {
    /// Gossips this site's summary. The announcement's [`Summary`] has the hash of `report`, which has at most
    /// [`SUMMARY_REPORT_MAX`] bytes.
    ///
    /// # Errors
    /// As for [`Endpoint::publish_record`].
    pub async fn publish_summary(
        &self,
        announcement: Verified<Announcement>,
        report: Vec<u8>,
    ) -> Result<(), PublishError> {
        self.publish(
            Kind::Summary,
            encode(&Wire { announcement: announcement.into_signed(), report: List::first(report) })?,
        )
        .await
    }

    /// Fetches a member's summaries of all others. They arrive as events.
    ///
    /// # Errors
    /// If the stream cannot be opened, breaks or takes too long.
    pub async fn fetch_summaries(&self, site: SiteId) -> io::Result<()> {
        let stream = self.open(site, Protocol::Summaries).await.map_err(io::Error::other)?;
        // The other site may know members that this one has yet to learn of.
        let most = 2 * self.0.peers.members().len();
        let mut batches = FramedRead::new(stream, framing(Kind::Summary.limit())).take(most).ready_chunks(BATCH);
        let fetch = async {
            while let Some(batch) = batches.next().await {
                let (batch, summaries) = (batch.into_iter().collect::<io::Result<Vec<_>>>()?, self.0.summaries.clone());
                self.0.metrics.receive(Channel::Summary, batch.iter().map(|bytes| bytes.len()).sum());
                let check = move || batch.iter().map(|bytes| summaries.check(bytes)).collect::<Vec<_>>();
                for checked in tokio::task::spawn_blocking(check).await? {
                    match checked {
                        // One that is not new may have come before the consumer could use it.
                        Ok(checked) => self.0.events.send(checked.event).await.map_err(io::Error::other)?,
                        // This site's own is among them.
                        Err(Refusal::NotMember) => {}
                        Err(what) => {
                            self.refusals().refuse(site, what);
                            return Err(io::ErrorKind::InvalidData.into());
                        }
                    }
                }
            }
            Ok(())
        };
        tokio::time::timeout(scaled(FETCH_DEADLINE), fetch).await?
    }
}
