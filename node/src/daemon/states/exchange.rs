//! Publishes this site's report of container states, and subscribes to other sites' reports, over `states` streams.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use godwit_net::{Endpoint, OpenError, PeerStream, Protocol, Refusal, greet};
use godwit_protocol::bounded::List;
use godwit_protocol::{SiteId, decode, encode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::States;
use super::report::{REPORT_MAX, Report};

/// The shortest interval between two reports on a stream, and the first pause before a stream is opened again.
const PACE: Duration = Duration::from_millis(50);

/// The longest pause before a stream is opened again.
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// A stream without a report for this long is opened anew: its connection may be dead while another works.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// The tasks that read other sites' reports.
pub(in crate::daemon) struct Subscriptions {
    net: Endpoint,
    states: States,
    tasks: BTreeMap<SiteId, AbortOnDropHandle<()>>,
}

impl Subscriptions {
    /// Begins to serve this site's report. To be called once for an endpoint, before it admits members.
    pub fn start(net: &Endpoint, states: &States) -> Self {
        let own = states.own.clone();
        net.serve(Protocol::States, move |site, stream| {
            let reports = own.subscribe();
            async move {
                if let Err(error) = publish(stream, reports).await {
                    debug!(to = %site.short(), %error, "a stream of states broke");
                }
            }
        });
        Self { net: net.clone(), states: states.clone(), tasks: BTreeMap::new() }
    }

    pub fn connected(&mut self, site: SiteId) {
        let task = tokio::spawn(subscribe(self.net.clone(), self.states.clone(), site));
        self.tasks.insert(site, AbortOnDropHandle::new(task));
    }

    pub fn disconnected(&mut self, site: SiteId) {
        self.tasks.remove(&site);
        self.states.set(site, None);
    }
}

async fn publish(mut stream: PeerStream, mut reports: watch::Receiver<Option<Arc<Report>>>) -> io::Result<()> {
    greet(&mut stream).await?;
    loop {
        let report = reports.borrow_and_update().clone();
        if let Some(report) = report {
            let bytes = encode(&*report).map_err(io::Error::other)?;
            let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
            stream.write_all(&[&length.to_be_bytes()[..], &bytes].concat()).await?;
            stream.flush().await?;
            sleep(PACE).await;
        }
        tokio::select! {
            changed = reports.changed() => changed.map_err(io::Error::other)?,
            // The subscriber sends nothing, so this is the stream's end.
            _ = stream.read_u8() => return Ok(()),
        }
    }
}

async fn subscribe(net: Endpoint, states: States, site: SiteId) {
    let mut pause = PACE;
    loop {
        match net.open(site, Protocol::States).await {
            Ok(mut stream) => {
                // The last report holds if a new stream opens at once, as when a direct connection replaces a relayed one.
                while let Some(report) = read(&net, site, &mut stream).await {
                    states.set(site, Some(Arc::new(report)));
                    pause = PACE;
                    sleep(PACE).await;
                }
            }
            // A site of the first release sends no reports, so its containers count as running while its gossip arrives. A
            // connection that breaks during protocol negotiation gives the same error, so keep retrying.
            Err(OpenError::Unsupported { .. }) => {
                states.set(
                    site,
                    Some(Arc::new(Report {
                        is_complete: true,
                        entries: List::default(),
                        early_exits: List::default(),
                        copies: List::default(),
                        faults: List::default(),
                    })),
                );
            }
            Err(_) => states.set(site, None),
        }
        sleep(pause).await;
        pause = BACKOFF_MAX.min(pause * 2);
    }
}

/// The next report; none if the stream has ended, is silent or is malformed.
async fn read(net: &Endpoint, site: SiteId, stream: &mut PeerStream) -> Option<Report> {
    let length = timeout(godwit_deadline::scaled(SILENCE_MAX), stream.read_u32()).await.ok()?.ok()? as usize;
    if length > REPORT_MAX {
        net.refusals().refuse(site, Refusal::BadFrame);
        return None;
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await.ok()?;
    decode(&bytes).inspect_err(|_| net.refusals().refuse(site, Refusal::Malformed)).ok()
}

#[cfg(test)]
mod tests {
    use godwit_net::testing::{TCP, pair, soon};

    use super::*;

    #[tokio::test]
    async fn a_site_whose_stream_could_not_be_negotiated_is_asked_again() {
        let ((reader, reporter), ours, theirs) = (pair(TCP).await, States::default(), States::default());
        let (site, mut table) = (reporter.net.site(), ours.table.subscribe());
        let mut subscriptions = Subscriptions::start(&reader.net, &ours);
        subscriptions.connected(site);
        let assumed = Report::clone(&soon(table.wait_for(|table| table.0.contains_key(&site))).await.unwrap().0[&site]);

        theirs.set_own(site, Report { is_complete: false, ..assumed });
        Subscriptions::start(&reporter.net, &theirs);
        soon(table.wait_for(|table| table.0.get(&site).is_some_and(|report| !report.is_complete))).await.unwrap();
    }
}
