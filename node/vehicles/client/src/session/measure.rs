//! Keeps the latest measurements, and sends them to the serving site as signed reports and fixes.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use godwit_access::message::Uplink;
use godwit_access::view::Query;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::report::{Report, Signal};
use godwit_protocol::vehicle::{Fix, Position};
use godwit_protocol::{Dbm, SiteId};
use godwit_signals::Sample;

use super::Session;

/// The shortest interval between two reports, or two fixes.
const SPACING: Duration = Duration::from_millis(200);

/// While a source is silent, its last signals are reported again at this interval, until they are stale.
const REPEAT: Duration = Duration::from_secs(1);
const STALE: Duration = Duration::from_secs(10);

/// Transmitters of one sample.
const TRANSMITTERS_MAX: usize = 256;

/// A probed site counts as this strong, less 1 dB for each millisecond of its round trip.
const PROBE_DBM: i16 = -60;

#[derive(Default)]
pub struct Measurements {
    /// By the source's names, because the directory that resolves them may come later.
    heard: Vec<(String, Dbm)>,
    heard_at: Option<Instant>,
    named: Option<String>,
    /// When the radio last changed its transmitter.
    pub named_at: Option<Instant>,
    /// The position that is not yet sent.
    position: Option<(Instant, Position)>,
    last_position: Option<Position>,
    reported: Option<Instant>,
    fixed: Option<Instant>,
    /// The site to which the last voucher went, and when.
    vouched: Option<(SiteId, Instant)>,
}

impl Session {
    pub(super) fn measured(&mut self, Sample { signals, serving, position }: Sample) {
        let known = &mut self.measurements;
        // A sample of the position alone says nothing about the radio.
        if (signals.is_some() || serving.is_some()) && known.named != serving {
            (known.named, known.named_at) = (serving, Some(Instant::now()));
        }
        if let Some(mut signals) = signals {
            signals.sort_by_key(|(_, dbm)| Reverse(*dbm));
            signals.truncate(TRANSMITTERS_MAX);
            (known.heard, known.heard_at) = (signals, Some(Instant::now()));
        }
        known.position = position.map(|position| (Instant::now(), position)).or(known.position);
        known.last_position = position.or(known.last_position);
        self.choose();
        self.report();
    }

    /// The facts from which a site chooses the sites of this client's view.
    pub(super) fn query(&self) -> Query {
        let Measurements { heard, named, last_position, .. } = &self.measurements;
        let names = named.iter().chain(heard.iter().map(|(name, _)| name));
        let names = names.map(String::as_str);
        let names = names.clone().chain(names.filter_map(godwit_signals::short_cell_id));
        let transmitters = List::first(names.filter_map(|name| Text::new(&name.to_lowercase()).ok()));
        Query { serving: self.serving(), transmitters, position: *last_position, known: None }
    }

    /// The site that the radio is attached to.
    pub(super) fn named(&self) -> Option<SiteId> {
        self.sites.find(self.measurements.named.as_ref()?)
    }

    /// The sites' signals, the strongest first.
    pub(super) fn signals(&self) -> Vec<(SiteId, Dbm)> {
        if !self.config.probes {
            return self.sites.signals(&self.measurements.heard);
        }
        let dbm = |rtt: Duration| Dbm(PROBE_DBM - i16::try_from(rtt.as_millis()).unwrap_or(i16::MAX).min(80));
        let probed = self.links.iter().filter(|(site, link)| link.is_reachable() && self.sites.all.contains_key(site));
        let mut signals: Vec<_> = probed.map(|(site, link)| (*site, dbm(link.rtt))).collect();
        signals.sort_by_key(|(_, dbm)| Reverse(*dbm));
        signals
    }

    pub(super) fn report(&mut self) {
        let Some(serving) = self.serving().filter(|site| self.links.contains_key(site)) else { return };
        let has_passed = |since: Option<Instant>, span| since.is_none_or(|since| since.elapsed() >= span);
        let Measurements { heard_at, reported, fixed, .. } = self.measurements;
        if has_passed(fixed, SPACING)
            && let Some((at, position)) = self.measurements.position.take()
        {
            self.measurements.fixed = Some(Instant::now());
            let fix = Fix { sequence: self.sequence.next(), at: self.clock.at(at), position };
            self.links[&serving].channel.send_message(&Uplink::Fix(self.sign(fix)));
        }
        // Offers embed this report without signals, so that the ledger has none of the others.
        let is_due = self.measurements.vouched.is_none_or(|(to, at)| to != serving || at.elapsed() >= REPEAT);
        if is_due {
            self.measurements.vouched = Some((serving, Instant::now()));
            let voucher = Report { sequence: self.sequence.next(), at: self.clock.now(), signals: List::default() };
            self.links[&serving].channel.send_message(&Uplink::Report(self.sign(voucher)));
        }
        let is_new = self.config.probes || heard_at > reported;
        if is_new && has_passed(reported, SPACING) || has_passed(reported, REPEAT) && !has_passed(heard_at, STALE) {
            self.measurements.reported = Some(Instant::now());
            let signals = List::first(self.signals().into_iter().map(|(site, dbm)| Signal { site, dbm }));
            let report = Report { sequence: self.sequence.next(), at: self.clock.now(), signals };
            self.links[&serving].channel.send_message(&Uplink::Report(self.sign(report)));
        }
    }
}
