//! Makes this site's summaries for a large mesh, and learns from those of others.
//!
//! A far site counts as up until it has missed two summaries. Its neighbours notice its silence much sooner and report it. Two such
//! reports convince the others, and a site that is up refutes them with its next summary.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use super::Site;
use super::knowledge::{Peer, differs};
use super::versions::Urgent;
use crate::attributes::Attributes;
use crate::bounded::List;
use crate::capacity::{Capacity, Platform};
use crate::effect::Effect;
use crate::id::{Hash, SiteId};
use crate::neighbourhood::{MAX_SILENT, SUMMARY_PERIOD_MAX, SUMMARY_PERIOD_MIN, Summary, summary_period};
use crate::policy::facts::{RoundTrips, SitePrefix, SiteTraits};
use crate::record::membership::Role;
use crate::units::{Millis, Time};
use crate::version::Announcement;

/// The shortest interval between two summaries, so that changes which come together share one.
const SPACING: Millis = Millis(1_000);

/// The summaries for changes that may follow each other at once, and that a period allows in the long run.
const EARLY_PER_PERIOD: u64 = 4;

/// For how long a site's reports of silences are ignored after one was refuted.
const IGNORE_ACCUSER_FOR: Millis = Millis(600_000);

#[derive(Clone, Debug, Default)]
pub(super) struct Summaries {
    /// The time of the last one, and the facts in it whose change calls for the next.
    last: Option<(Time, Urgent, u64)>,
    /// The period that the last one has named, and its capacity.
    promised: Option<(Millis, Capacity)>,
    /// A digest of the host's facts whose change calls for a summary.
    pub(super) host_facts: u64,
    /// The time up to which early summaries have used their allowance.
    spent_until: Time,
    /// The mesh may have missed the last summary, or has been told that this site is silent.
    is_owed: bool,
    /// The neighbours to report as silent.
    silent: Vec<SiteId>,
    /// The sites whose report of a silence was refuted, and until when their reports are ignored.
    doubted: BTreeMap<SiteId, Time>,
}

impl Site {
    /// Has the next summary made soon, because the last one may have reached nobody.
    pub fn repeat_summary(&mut self) {
        self.summaries.is_owed = true;
    }

    /// Makes a summary each period, and earlier after a change that the mesh should know. The period of a site that does not vote
    /// doubles with each summary that has no news.
    pub(super) fn summarise(&mut self, now: Time) -> Vec<Effect> {
        if self.neighbours.is_none() {
            self.summaries.last = None;
            return vec![];
        }
        self.notice_silence(now);
        let is_validator = self.members.get(&self.config.me) == Some(&Role::Validator);
        let period = if is_validator { SUMMARY_PERIOD_MIN } else { summary_period(self.members.len()) };
        let (urgent, own) = (self.urgent(), &self.summaries);
        let step = Millis(period.0 / EARLY_PER_PERIOD);
        let has_changed = |(_, last): &(Millis, Capacity)| self.capacity(now).is_some_and(|has| differs(last, &has));
        let quiet = own.promised.as_ref().filter(|promised| !is_validator && !has_changed(promised));
        let promised = quiet.map(|(promised, _)| *promised);
        let has_news = own.last.is_none_or(|(_, last, host_facts)| (last, host_facts) != (urgent, own.host_facts))
            || own.is_owed
            || !own.silent.is_empty();
        let is_early = match own.last {
            Some((at, ..)) if now.since(at) >= promised.filter(|_| !has_news).unwrap_or(period) => false,
            // The last words of a process wait for nothing.
            Some((_, last, _)) if last != urgent && (self.placement.stopping || self.is_asleep()) => true,
            Some((at, ..)) => {
                if !has_news || now.since(at) < SPACING || own.spent_until.since(now) > period.minus(step) {
                    return vec![];
                }
                true
            }
            None => false,
        };
        let (Some(capacity), Some(attributes)) = (self.capacity(now), self.own_announcement()) else { return vec![] };
        self.gossip.sequence += 1;
        let platform = Platform { cpu_features: List::default(), ..capacity.platform };
        let capacity = Capacity { sequence: self.gossip.sequence, platform, ..capacity };
        let own = &mut self.summaries;
        let period =
            promised.filter(|_| !has_news).map_or(period, |last| last.plus(last).clamp(period, SUMMARY_PERIOD_MAX));
        own.promised = Some((period, capacity.clone()));
        if is_early {
            own.spent_until = own.spent_until.max(now).after(step);
        }
        (own.last, own.is_owed) = (Some((now, urgent, own.host_facts)), false);
        let silent =
            List::first(own.silent.drain(..own.silent.len().min(MAX_SILENT)).map(|site| SitePrefix::of(&site)));
        let announcement =
            Announcement { sequence: self.next_announcement(), attributes: attributes.without::<RoundTrips>() };
        vec![Effect::Summarise(announcement, Summary { capacity, period, silent, report: Hash::ZERO })]
    }

    /// Gives up the neighbours that have stopped sending their news, and notes them for the next summary.
    fn notice_silence(&mut self, now: Time) {
        for (site, since) in self.neighbours.iter().flatten() {
            let Some(peer) = self.peers.get_mut(site) else { continue };
            if peer.seen.is_some_and(|seen| seen >= *since && now.since(seen) > self.config.stale) {
                peer.seen = None;
                if core::mem::take(&mut peer.summarised_until) >= now {
                    self.summaries.silent.push(*site);
                }
            }
        }
    }

    /// Learns from the summary in a member's announcement. One that was passed on late counts from when it was made.
    pub(super) fn learn_summary(&mut self, now: Time, site: SiteId, summary: Summary, attributes: &Attributes) {
        let Summary { mut capacity, period, silent, .. } = summary;
        let known = self.peers.get(&site);
        if known.is_some_and(|peer| peer.summary_sequence >= capacity.sequence) || site == self.config.me {
            return;
        }
        let (made, summary_sequence) = (capacity.at.min(now), capacity.sequence);
        let is_stopping = attributes.get::<SiteTraits>().is_some_and(|traits| traits.stopping);
        let periods = Millis(if is_stopping { 0 } else { 2 * period.min(SUMMARY_PERIOD_MAX).0 });
        let summarised_until = made.after(periods).after(self.config.stale);
        match known {
            Some(peer) if peer.capacity.sequence > capacity.sequence => capacity = peer.capacity.clone(),
            Some(peer) => capacity.platform.cpu_features = peer.capacity.platform.cpu_features.clone(),
            None => {}
        }
        let (seen, refuted) = known.map(|peer| (peer.seen, peer.accuser)).unwrap_or_default();
        self.summaries.doubted.retain(|_, until| now < *until);
        self.summaries.doubted.extend(refuted.map(|accuser| (accuser, now.after(IGNORE_ACCUSER_FOR))));
        self.replace_peer(now, site, Peer { capacity, seen, summarised_until, summary_sequence, accuser: None });
        silent.iter().for_each(|prefix| self.hear_of_silence(site, made, *prefix));
    }

    fn hear_of_silence(&mut self, accuser: SiteId, at: Time, prefix: SitePrefix) {
        if prefix == SitePrefix::of(&self.config.me) {
            return self.repeat_summary();
        }
        if !self.is_eligible(&accuser) || self.summaries.doubted.contains_key(&accuser) {
            return;
        }
        let accused = self.peers.range_mut(prefix.least()..).next().filter(|(site, _)| SitePrefix::of(site) == prefix);
        if let Some((_, peer)) = accused.filter(|(_, peer)| peer.capacity.at < at)
            && *peer.accuser.get_or_insert(accuser) != accuser
        {
            peer.summarised_until = Time(0);
        }
    }
}
