//! Publishes this site's report of container states, and subscribes to other sites' reports, over `endings` streams.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use godwit_net::{Endpoint, PeerStream, Protocol, Refusal, greet};
use godwit_os::deadline::scaled;
use godwit_protocol::{SiteId, decode, encode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::ports::PORT_REPORT_MAX;
use super::report::{ENTRIES_MAX, REPORT_MAX, Report};
use super::{SiteReport, States};

/// The size limit of the endings of one report, in bytes. One takes under 300.
const ENDINGS_MAX: usize = ENTRIES_MAX * 512;

/// The shortest interval between two reports on a stream, and the first pause before a stream is opened again.
const PACE: Duration = Duration::from_millis(50);

/// The longest pause before a stream is opened again.
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// A stream without a report for this long is opened anew: its connection may be dead while another works.
const SILENCE_MAX: Duration = Duration::from_secs(300);

/// [`SILENCE_MAX`] after a report that lists copies, which changes with each checkpoint.
const SILENCE_WITH_COPIES_MAX: Duration = Duration::from_secs(20);

/// The tasks that read other sites' reports.
pub struct Subscriptions {
    net: Endpoint,
    states: States,
    tasks: BTreeMap<SiteId, AbortOnDropHandle<()>>,
    /// The sites to follow in a large mesh; none for all.
    watched: Option<BTreeSet<SiteId>>,
}

impl Subscriptions {
    /// Begins to serve this site's report. To be called once for an endpoint, before it admits members.
    pub fn start(net: &Endpoint, states: &States) -> Self {
        // A site of 0.4.0 asks for `states` whenever the negotiation of `endings` has failed.
        for protocol in [Protocol::Endings, Protocol::States] {
            let own = states.own.clone();
            net.serve(protocol, move |site, stream| {
                let reports = own.subscribe();
                async move {
                    if let Err(error) = publish(stream, protocol, reports).await {
                        debug!(to = %site.short(), %error, "a stream of states broke");
                    }
                }
            });
        }
        Self { net: net.clone(), states: states.clone(), tasks: BTreeMap::new(), watched: None }
    }

    /// Follows only these sites from now on; all without a set. The last report of any other holds until its next summary.
    pub fn watch(&mut self, sites: Option<BTreeSet<SiteId>>) {
        self.tasks.retain(|site, _| sites.as_ref().is_none_or(|sites| sites.contains(site)));
        self.watched = sites;
        for site in self.net.connected() {
            if !self.is_following(&site) {
                self.connected(site);
            }
        }
    }

    pub fn is_following(&self, site: &SiteId) -> bool {
        self.tasks.contains_key(site)
    }

    pub fn connected(&mut self, site: SiteId) {
        if self.watched.as_ref().is_none_or(|watched| watched.contains(&site)) {
            let task = tokio::spawn(subscribe(self.net.clone(), self.states.clone(), site));
            self.tasks.insert(site, AbortOnDropHandle::new(task));
        }
    }

    pub fn disconnected(&mut self, site: SiteId) {
        if self.tasks.remove(&site).is_some() || self.watched.is_none() {
            self.states.set(site, None);
        }
    }
}

async fn publish(
    mut stream: PeerStream,
    protocol: Protocol,
    mut reports: watch::Receiver<Option<Arc<SiteReport>>>,
) -> io::Result<()> {
    greet(&mut stream).await?;
    loop {
        let report = reports.borrow_and_update().clone();
        if let Some(report) = report {
            write_frame(&mut stream, &encode(&report.report).map_err(io::Error::other)?).await?;
            if protocol == Protocol::Endings {
                write_frame(&mut stream, &serde_json::to_vec(&report.endings)?).await?;
                write_frame(&mut stream, &encode(&*report.ports).map_err(io::Error::other)?).await?;
            }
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

async fn write_frame(stream: &mut PeerStream, bytes: &[u8]) -> io::Result<()> {
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], bytes].concat()).await
}

async fn subscribe(net: Endpoint, states: States, site: SiteId) {
    let mut pause = PACE;
    loop {
        match net.open(site, Protocol::Endings).await {
            Ok(mut stream) => {
                // The last report holds if a new stream opens at once, as when a direct connection replaces a relayed one.
                let mut silence = SILENCE_MAX;
                while let Ok(Some(report)) = timeout(scaled(silence), read(&net, site, &mut stream)).await {
                    silence = if report.copies.is_empty() { SILENCE_MAX } else { SILENCE_WITH_COPIES_MAX };
                    states.set(site, Some(Arc::new(report)));
                    pause = PACE;
                    sleep(PACE).await;
                }
            }
            Err(_) => states.set(site, None),
        }
        sleep(pause).await;
        pause = BACKOFF_MAX.min(pause * 2);
    }
}

/// The next report; none if the stream has ended, is silent or is malformed.
async fn read(net: &Endpoint, site: SiteId, stream: &mut PeerStream) -> Option<SiteReport> {
    let bytes = read_frame(net, site, stream, REPORT_MAX).await?;
    let report: Report = decode(&bytes).inspect_err(|_| net.refusals().refuse(site, Refusal::Malformed)).ok()?;
    // A cause that only a later release knows must not hide the states.
    let endings = serde_json::from_slice(&read_frame(net, site, stream, ENDINGS_MAX).await?).unwrap_or_default();
    let ports = Arc::new(decode(&read_frame(net, site, stream, PORT_REPORT_MAX).await?).unwrap_or_default());
    Some(SiteReport { report, endings, ports, summarised: None })
}

async fn read_frame(net: &Endpoint, site: SiteId, stream: &mut PeerStream, most: usize) -> Option<Vec<u8>> {
    let length = stream.read_u32().await.ok()? as usize;
    if length > most {
        net.refusals().refuse(site, Refusal::BadFrame);
        return None;
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await.ok()?;
    Some(bytes)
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
        // The first try finds the protocol unserved.
        assert!(soon(reader.net.open(site, Protocol::Endings)).await.is_err());
        assert!(table.borrow().0.is_empty(), "no report is invented");

        let (entries, early_exits, copies, faults) = Default::default();
        theirs.set_own(site, Report { is_complete: false, entries, early_exits, copies, faults }, BTreeMap::new());
        Subscriptions::start(&reporter.net, &theirs);
        soon(table.wait_for(|table| table.0.get(&site).is_some_and(|report| !report.is_complete))).await.unwrap();
    }

    #[tokio::test]
    async fn the_states_stream_has_the_report_without_endings() {
        let ((new, old), ours) = (pair(TCP).await, States::default());
        let (entries, early_exits, copies, faults) = Default::default();
        let report = Report { is_complete: false, entries, early_exits, copies, faults };
        let _subscriptions = Subscriptions::start(&new.net, &ours);

        let mut stream = old.net.open(new.net.site(), Protocol::States).await.unwrap();
        for is_complete in [false, true] {
            let report = Report { is_complete, ..report.clone() };
            ours.set_own(new.net.site(), report.clone(), BTreeMap::new());
            let frame = read_frame(&old.net, new.net.site(), &mut stream, REPORT_MAX).await;
            assert_eq!(frame, encode(&report).ok());
        }
    }
}
