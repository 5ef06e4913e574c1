//! Streams for bulk data. A transfer is compressed as far as its link leaves time, keeps to the site's rate limit, measures the
//! link, and can outlast a cut.
//!
//! ```text
//! user ◄─► pipe ◄─► Session ◄══ frames, acknowledgements ══► Session ◄─► pipe ◄─► user
//! ```
//!
//! These are version 2 of their protocols; `wire.rs` has the format.

mod meter;
mod probe;
mod reader;
mod session;
#[cfg(test)]
mod tests;
mod throttle;
mod window;
mod wire;

use std::collections::HashMap;
use std::io;
use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use godwit_os::deadline::scaled;
use godwit_protocol::SiteId;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::sync::DropGuard;
use tracing::{debug, info};

use self::meter::Meter;
use self::session::{Ended, Session};
use self::throttle::{Limit, Throttled};
use self::wire::{Hello, TransferId};
use crate::direct::Links;
use crate::stream::Versioned;
use crate::{Endpoint, OpenError, PeerStream, Protocol, greet};

const VERSION: u16 = 2;
/// How long a transfer waits for a new connection, after its own was found dead.
const GRACE: Duration = Duration::from_secs(30);
/// The pause between two tries at a stream for a transfer that has lost its own.
const REOPEN: Duration = Duration::from_millis(200);
/// Timeout for the opener's hello, which it sends at once.
const HELLO_MAX: Duration = Duration::from_secs(10);
/// The pauses before further tries at a stream, in ms. libp2p drops those of a burst that the peer does not accept at once.
const PAUSES_MS: [u64; 6] = [0, 2, 10, 50, 200, 500];

/// What becomes of a transfer whose connection is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnCut {
    /// It ends, because its user continues on another by itself.
    End,
    /// It continues where it was, if the sites are connected again within half a minute.
    Resume,
}

/// One end of a transfer. One that fails reads as ended, so its protocol must notice a truncation.
pub struct Transfer {
    io: DuplexStream,
    /// Tells the session that its user is gone.
    _dropped: DropGuard,
}

/// The state that all transfers of a site share.
#[derive(Default)]
pub(crate) struct Transfers {
    limit: Arc<Limit>,
    meter: Meter,
    /// Held during a probe, in either direction.
    probing: tokio::sync::Mutex<()>,
    /// The accepted transfers that may be resumed, and where each takes its next stream.
    resumable: Mutex<HashMap<(SiteId, TransferId), mpsc::Sender<Wire>>>,
}

type Wire = Throttled<PeerStream>;

impl Endpoint {
    /// Limits all transfers together to so many bytes a second, in each direction.
    pub fn limit_transfers(&self, bytes_per_second: Option<NonZeroU64>) {
        self.0.transfers.limit.set(bytes_per_second);
    }

    /// The rates from members to this site that transfers and probes have measured since the last call, in bytes a second.
    #[must_use]
    pub fn take_link_rates(&self) -> HashMap<SiteId, u64> {
        self.0.transfers.meter.take_rates()
    }

    /// Opens a transfer to a member.
    ///
    /// # Errors
    /// As for [`Endpoint::open`].
    pub async fn open_transfer(&self, site: SiteId, protocol: Protocol, on_cut: OnCut) -> Result<Transfer, OpenError> {
        let (links, transfers) = (Arc::clone(&self.0.links), Arc::clone(&self.0.transfers));
        let stream = open(&links, site, Versioned(protocol, VERSION)).await?;
        let failed = |source| OpenError::Io { site, protocol, source };
        let id = (on_cut == OnCut::Resume).then(rand::random);
        let mut wire = transfers.throttled(stream);
        Hello::Begin(id).write(&mut wire).await.map_err(failed)?;
        let (mut session, transfer) = Session::new(site, Arc::clone(&transfers)).map_err(failed)?;
        let run = async move {
            while let (Ended::Cut(error), Some(id)) = (session.run(wire).await, id) {
                debug!(net.peer = %site, %error, "a transfer has lost its connection");
                let reopen = transfers.reopen(&links, site, protocol, id);
                let Some(next) = session.await_wire(scaled(GRACE), reopen).await else { break };
                info!(net.peer = %site, "resuming a transfer");
                wire = next;
            }
            session.finish().await;
        };
        self.0.tasks.spawn(self.0.cancel.clone().run_until_cancelled_owned(run));
        Ok(transfer)
    }

    /// Serves members' transfers of a protocol, each in a task of its own. They are greeted already.
    ///
    /// # Panics
    /// If the protocol is served already.
    pub fn serve_transfers<S, F>(&self, protocol: Protocol, serve: S)
    where
        S: Fn(SiteId, Transfer) -> F + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let shared = (Arc::clone(&self.0.transfers), Arc::new(serve));
        self.serve_version(Versioned(protocol, VERSION), move |site, stream| {
            let (transfers, serve) = shared.clone();
            async move {
                if let Err(error) = transfers.accept(site, stream, |transfer| serve(site, transfer)).await {
                    debug!(net.peer = %site, %error, "cannot accept a transfer");
                }
            }
        });
    }
}

impl Transfers {
    fn throttled(&self, stream: PeerStream) -> Wire {
        Throttled::new(stream, Arc::clone(&self.limit))
    }

    /// Opens the next stream of a transfer, however long that takes.
    async fn reopen(&self, links: &Links, site: SiteId, protocol: Protocol, id: TransferId) -> Option<Wire> {
        loop {
            sleep(REOPEN).await;
            if let Ok(stream) = open(links, site, Versioned(protocol, VERSION)).await {
                let mut wire = self.throttled(stream);
                if Hello::Resume(id).write(&mut wire).await.is_ok() {
                    return Some(wire);
                }
            }
        }
    }

    /// Runs a new transfer beside its server, or passes the stream to the transfer that it resumes.
    async fn accept<F: Future<Output = ()>>(
        self: Arc<Self>,
        site: SiteId,
        mut stream: PeerStream,
        serve: impl FnOnce(Transfer) -> F,
    ) -> io::Result<()> {
        greet(&mut stream).await?;
        let mut wire = self.throttled(stream);
        let id = match timeout(scaled(HELLO_MAX), Hello::read(&mut wire)).await?? {
            Hello::Begin(id) => id,
            Hello::Resume(id) => {
                let waiting = self.resumable.lock().get(&(site, id)).cloned();
                let Some(waiting) = waiting else { return wire::close(&mut wire).await };
                // If the transfer has just ended, the opener tries again and hears so.
                return waiting.send(wire).await.map_err(|_| io::ErrorKind::NotFound.into());
            }
        };
        let (mut session, transfer) = Session::new(site, Arc::clone(&self))?;
        let (waiting, mut resumed) = mpsc::channel(1);
        self.resumable.lock().extend(id.map(|id| ((site, id), waiting.clone())));
        let run = async {
            loop {
                // The opener may find the connection dead before this site does.
                let next = tokio::select! {
                    next = resumed.recv() => next,
                    ended = session.run(wire) => match (ended, id) {
                        (Ended::Cut(_), Some(_)) => session.await_wire(scaled(GRACE), resumed.recv()).await,
                        _ => None,
                    },
                };
                let Some(next) = next else { break };
                wire = next;
            }
            id.and_then(|id| self.resumable.lock().remove(&(site, id)));
            session.finish().await;
        };
        tokio::join!(run, serve(transfer));
        Ok(())
    }
}

async fn open(links: &Links, site: SiteId, protocol: Versioned) -> Result<PeerStream, OpenError> {
    let mut pauses = PAUSES_MS.into_iter().map(Duration::from_millis);
    loop {
        match (links.open(site, protocol).await, pauses.next()) {
            // A connection that breaks during the negotiation looks like one without the protocol.
            (Err(OpenError::Refused { .. } | OpenError::Unsupported { .. }), Some(pause)) => sleep(pause).await,
            (opened, _) => return opened,
        }
    }
}

impl AsyncRead for Transfer {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, into)
    }
}

impl AsyncWrite for Transfer {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
