//! Tells two instances that run with one key which of them leaves. They cannot connect to each other, so a peer that
//! [has noticed both](crate::instances) carries their statements.
//!
//! ```text
//!  kept instance                     peer                       rival
//!        |<-------- notice -----------|                           |
//!        |-- signed: "I stay" ------->|--- notice, "I stay" ----->|
//!        |<-- notice, "I leave" ------|<-- signed: "I leave" -----|
//! ```
//!
//! A stream takes any of a member's connections, so the peer repeats its notice while the conflict lasts. Where peers keep
//! different instances and both have said that they stay, the older process does.
//!
//! Invariant: a site acts only on a statement that is signed with its own key and names its own incarnation. So no other member
//! can take it offline, nor can a statement about an earlier process.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ed25519_dalek::SigningKey;
use futures::{SinkExt, StreamExt};
use godwit_os::deadline::scaled;
use godwit_protocol::bounded::Text;
use godwit_protocol::{MeshId, Signable, Signed, SiteId, Verified, decode, encode};
use libp2p::PeerId;
use libp2p::bytes::Bytes;
use libp2p_stream::Control;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tokio_util::codec::Framed;

use crate::instances::Conflict;
use crate::peers::PeerTable;
use crate::{Endpoint, PeerStream, Protocol, framing, greet, stream};

/// The longest incarnation that is kept.
pub(crate) const INCARNATION_MAX: usize = 128;

/// Four incarnations, a key and a signature.
const FRAME_MAX: usize = 1024;

/// The pause between two notices.
const AGAIN: Duration = Duration::from_millis(100);

/// The longest that a notice and its answer take.
const EXCHANGE: Duration = Duration::from_secs(2);

/// For how long a conflict is reported after it began.
const REPORTED: Duration = Duration::from_secs(24 * 3600);

type Incarnation = Text<INCARNATION_MAX>;

/// What became of this process, after another one was found running with its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TwinOutcome {
    /// The other one has left. Peers have its sequence numbers, so this one must restart to be heard again.
    Kept,
    /// The other one stays, and this one must leave the mesh.
    Dismissed,
}

/// A member whose key this site has heard from two running instances.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TwinReport {
    /// The member.
    pub site: SiteId,
    /// The address of the instance that was kept; none behind a relay.
    pub kept: Option<IpAddr>,
    /// The address of the instance that was refused; none behind a relay.
    pub refused: Option<IpAddr>,
    /// Whether one of them has gone since.
    pub has_ended: bool,
}

/// One instance's decision, for the other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Statement {
    by: Incarnation,
    to: Incarnation,
    /// The start of the signer's process, in seconds since 1970.
    started: u64,
    stays: bool,
}

impl Signable for Statement {
    const DOMAIN: &'static str = "godwit/twin";
    type Author = SiteId;
}

/// A peer's message to either instance.
#[derive(Clone, Serialize, Deserialize)]
struct Notice {
    kept: Incarnation,
    rival: Incarnation,
    /// The latest answer.
    statement: Option<Signed<Statement>>,
}

/// This process as an instance, and the conflicts of other members.
pub(crate) struct Twins {
    key: SigningKey,
    mesh: MeshId,
    incarnation: Incarnation,
    started: u64,
    own: Mutex<Own>,
    noticed: Mutex<BTreeMap<SiteId, Noticed>>,
}

#[derive(Default)]
struct Own {
    /// Whether it has signed that it stays.
    has_claimed: bool,
    /// Whether it has signed that it leaves.
    has_yielded: bool,
    outcome: Option<TwinOutcome>,
}

struct Noticed {
    report: TwinReport,
    at: Instant,
    /// Whether this site holds the kept instance's statement for the rival.
    has_statement: bool,
}

impl Twins {
    pub fn new(key: SigningKey, mesh: MeshId) -> Self {
        let drawn: u128 = rand::random();
        let incarnation = Text::clipped(&format!("godwit/{} {drawn:032x}", env!("CARGO_PKG_VERSION")));
        let started = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        Self { key, mesh, incarnation, started, own: Mutex::default(), noticed: Mutex::default() }
    }

    /// Identify's agent version. Each process draws it anew, so that peers notice a restart before the transport does.
    pub fn incarnation(&self) -> String {
        self.incarnation.to_string()
    }

    fn sign(&self, to: Incarnation, stays: bool) -> Option<Signed<Statement>> {
        let statement = Statement { by: self.incarnation.clone(), to, started: self.started, stays };
        Signed::sign(&self.mesh, &self.key, statement).ok().map(Verified::into_signed)
    }

    /// This instance's answer to a notice, if it has one.
    fn answer(&self, notice: Notice) -> Option<Signed<Statement>> {
        let mut own = self.own.lock();
        let Some(signed) = notice.statement else {
            let claims = notice.kept == self.incarnation && notice.rival != self.incarnation && !own.has_yielded;
            own.has_claimed |= claims;
            return if claims { self.sign(notice.rival, true) } else { None };
        };
        let is_own_key = signed.author == SiteId::from(self.key.verifying_key());
        if !is_own_key || signed.body.to != self.incarnation || signed.body.by == self.incarnation {
            return None;
        }
        let other = signed.verify(&self.mesh).ok()?.into_signed().body;
        if !other.stays {
            own.outcome = own.outcome.or(Some(TwinOutcome::Kept));
            return None;
        }
        if own.has_claimed && (self.started, &self.incarnation) < (other.started, &other.by) {
            return None;
        }
        own.has_yielded = true;
        self.sign(other.by, false)
    }

    /// Answers one notice.
    pub async fn serve(self: Arc<Self>, mut stream: PeerStream) {
        let answered = async {
            greet(&mut stream).await?;
            let mut frames = Framed::new(stream, framing(FRAME_MAX));
            let Some(frame) = frames.next().await.transpose()? else { return Ok(()) };
            if let Some(answer) = self.answer(decode(&frame).map_err(io::Error::other)?) {
                frames.send(Bytes::from(encode(&answer).map_err(io::Error::other)?)).await?;
                // The peer ends the stream when it has the answer.
                drop(frames.next().await);
            }
            Ok::<(), io::Error>(())
        };
        drop(timeout(scaled(EXCHANGE), answered).await);
        // Only now, because a dismissed site closes its connections.
        let mut own = self.own.lock();
        if own.has_yielded {
            own.outcome = Some(TwinOutcome::Dismissed);
        }
    }

    /// Records a member's conflict. The future carries the statements of its instances until it is dropped.
    pub fn mediate(
        self: Arc<Self>,
        mut control: Control,
        peers: PeerTable,
        (site, peer): (SiteId, PeerId),
        conflict: &Conflict,
    ) -> impl Future<Output = ()> + use<> {
        let report =
            TwinReport { site, kept: conflict.kept.address, refused: conflict.rival.address, has_ended: false };
        self.noticed.lock().insert(site, Noticed { report, at: Instant::now(), has_statement: false });
        let (kept, rival) = (Text::clipped(&conflict.kept.incarnation), Text::clipped(&conflict.rival.incarnation));
        let mut notice = Notice { kept, rival, statement: None };
        async move {
            loop {
                tokio::time::sleep(AGAIN).await;
                if !peers.is_connected(&peer) {
                    continue;
                }
                let told = timeout(scaled(EXCHANGE), tell(&mut control, &self.mesh, site, peer, &notice)).await;
                let Ok(Some(statement)) = told else { continue };
                if let Some(noticed) = self.noticed.lock().get_mut(&site) {
                    noticed.has_statement = statement.body.stays;
                }
                notice.statement = Some(statement);
            }
        }
    }

    /// Whether a member's rival should stay connected for a moment, to be told.
    pub fn has_statement_for(&self, site: &SiteId) -> bool {
        self.noticed.lock().get(site).is_some_and(|noticed| noticed.has_statement)
    }

    pub fn note_end(&self, site: &SiteId) {
        if let Some(noticed) = self.noticed.lock().get_mut(site) {
            noticed.report.has_ended = true;
        }
    }
}

/// Sends a notice to either instance, and returns its answer.
async fn tell(
    control: &mut Control,
    mesh: &MeshId,
    site: SiteId,
    peer: PeerId,
    notice: &Notice,
) -> Option<Signed<Statement>> {
    let stream = stream::open(control, mesh, site, peer, Protocol::Twin).await.ok()?;
    let mut frames = Framed::new(stream, framing(FRAME_MAX));
    frames.send(Bytes::from(encode(notice).ok()?)).await.ok()?;
    let frame = frames.next().await?.ok()?;
    decode(&frame).ok()
}

impl Endpoint {
    /// What became of this process, if another one has been running with its key.
    #[must_use]
    pub fn twin_outcome(&self) -> Option<TwinOutcome> {
        self.0.twins.own.lock().outcome
    }

    /// The members whose keys this site hears from two instances, or has in the last day.
    #[must_use]
    pub fn twin_reports(&self) -> Vec<TwinReport> {
        let mut noticed = self.0.twins.noticed.lock();
        noticed.retain(|_, noticed| !noticed.report.has_ended || noticed.at.elapsed() < REPORTED);
        noticed.values().map(|noticed| noticed.report.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemberSet;
    use crate::testing::{MESH, QUIC, Site, key, pair, site, soon};

    fn notice(kept: &Twins, rival: &Twins, statement: Option<Signed<Statement>>) -> Notice {
        Notice { kept: kept.incarnation.clone(), rival: rival.incarnation.clone(), statement }
    }

    #[test]
    fn a_site_yields_only_to_its_own_key_about_its_own_process() {
        let [first, second, restarted, member] = [1, 1, 1, 2].map(|seed| Twins::new(key(seed), MESH));
        let foreign = member.sign(second.incarnation.clone(), true).unwrap();
        let forged = Signed { author: site(1), ..foreign.clone() };
        for statement in [foreign, forged] {
            assert_eq!(second.answer(notice(&member, &second, Some(statement))), None);
        }
        assert_eq!(second.answer(notice(&second, &second, None)), None, "it signs nothing against itself");
        let claim = first.answer(notice(&first, &second, None));
        assert_eq!(restarted.answer(notice(&first, &restarted, claim.clone())), None);
        assert!(second.answer(notice(&first, &second, claim)).is_some_and(|answer| !answer.body.stays));
        assert_eq!(second.answer(notice(&second, &first, None)), None, "it has yielded");
    }

    #[test]
    fn exactly_one_instance_yields_when_peers_keep_different_ones() {
        let [one, other] = [1, 1].map(|seed| Twins::new(key(seed), MESH));
        let (ones, others) = (one.answer(notice(&one, &other, None)), other.answer(notice(&other, &one, None)));
        let yields = [other.answer(notice(&one, &other, ones)), one.answer(notice(&other, &one, others))];
        assert_eq!(yields.iter().flatten().count(), 1);
    }

    #[tokio::test]
    async fn a_second_instance_is_dismissed_and_the_first_stays_connected() {
        let (peer, original) = pair(QUIC).await;
        let members: MemberSet = [peer.as_member(), original.as_member()].into();
        let clone = Site::start(2, MESH, QUIC).await;
        clone.net.admit(members);
        soon(async {
            while clone.net.twin_outcome().is_none() || original.net.twin_outcome().is_none() {
                tokio::time::sleep(AGAIN).await;
            }
        })
        .await;
        assert_eq!(clone.net.twin_outcome(), Some(TwinOutcome::Dismissed));
        assert_eq!(original.net.twin_outcome(), Some(TwinOutcome::Kept));
        assert!(peer.net.is_connected(&site(2)));
        assert!(matches!(&peer.net.twin_reports()[..], [report] if report.site == site(2)));
    }
}
