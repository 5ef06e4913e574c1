//! Chooses the serving site, and tells all connected sites by a signed attachment.
//!
//! A round begins whenever packets may have been lost: at a handover, a change of the network, or the end of a silence.
//! The client then repeats its attachment until each site confirms it, and both ends resend unacknowledged packets.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use godwit_access::message::Uplink;
use godwit_protocol::vehicle::Attachment;
use godwit_protocol::{Signed, SiteId};
use tracing::info;

use super::Session;
use super::links::{Link, SILENCE};

/// The interval at which an attachment is repeated, and so the most that the client adds to a radio gap whose end
/// nothing signals.
pub const RETRY: Duration = Duration::from_millis(10);

/// After this long an attachment is repeated only with the pings.
const RETRY_FOR: Duration = Duration::from_secs(2);

/// Another site takes over when it has been this much stronger for this long, as by 3GPP's event A3.
const HYSTERESIS_DB: i16 = 3;
const TIME_TO_TRIGGER: Duration = Duration::from_millis(320);

#[derive(Default)]
pub struct Attachments {
    present: Option<Signed<Attachment>>,
    round: u64,
    round_began: Option<Instant>,
    /// The site that is stronger than the serving one, and since when.
    challenger: Option<(SiteId, Instant)>,
}

impl Attachments {
    /// Sends the attachment to a site that has not confirmed it.
    pub fn repeat_on(&self, link: &mut Link) {
        if let Some(attachment) = self.present.as_ref().filter(|_| !link.has_confirmed) {
            // First, so that the site resends only packets that were lost.
            link.channel.acknowledge();
            link.channel.send_message(&Uplink::Attach { attachment: attachment.clone(), round: self.round });
        }
    }
}

impl Session {
    pub(super) fn serving(&self) -> Option<SiteId> {
        self.attachments.present.as_ref().map(|attachment| attachment.body.site)
    }

    pub(super) fn choose(&mut self) {
        if let Some(site) = self.best_site().filter(|site| self.serving() != Some(*site)) {
            self.attach(site);
        }
    }

    /// The site that the radio names if it answers, or else the strongest that does. None to stay.
    fn best_site(&mut self) -> Option<SiteId> {
        let is_reachable =
            |site: &SiteId| self.sites.all.contains_key(site) && self.links.get(site).is_some_and(Link::is_reachable);
        // The radio gap may have silenced a site that is newly named.
        let is_new = self.measurements.named_at.is_some_and(|at| at.elapsed() < SILENCE);
        if let Some(named) = self.named() {
            if is_reachable(&named) || is_new && self.links.contains_key(&named) {
                return Some(named);
            } else if is_new {
                return None;
            }
        }
        let signals = self.signals();
        let dbm = |site: &SiteId| signals.iter().find(|(heard, _)| heard == site).map(|(_, dbm)| dbm.0);
        let reachable = self.links.iter().filter(|(site, _)| is_reachable(site));
        let best = *reachable.max_by_key(|(site, link)| (dbm(site), Reverse(link.rtt)))?.0;
        let Some(serving) = self.serving().filter(is_reachable) else { return Some(best) };
        if dbm(&best) <= dbm(&serving).map(|dbm| dbm.saturating_add(HYSTERESIS_DB)) {
            self.attachments.challenger = None;
            return None;
        }
        let since =
            self.attachments.challenger.filter(|(site, _)| *site == best).map_or_else(Instant::now, |(_, at)| at);
        self.attachments.challenger = Some((best, since));
        (since.elapsed() >= TIME_TO_TRIGGER).then_some(best)
    }

    fn attach(&mut self, site: SiteId) {
        if let Some(former) = self.serving().and_then(|former| self.links.get_mut(&former)) {
            for packet in former.channel.take_unacknowledged() {
                self.held.push((), packet);
            }
        }
        let attachment = Attachment { sequence: self.sequence.next(), at: self.clock.now(), site };
        self.attachments.present = Some(self.sign(attachment));
        self.attachments.challenger = None;
        self.start_round();
        info!(site = %self.sites.name(&site), "attaching");
    }

    pub(super) fn start_round(&mut self) {
        self.attachments.round += 1;
        self.attachments.round_began = Some(Instant::now());
        self.links.values_mut().for_each(|link| link.has_confirmed = false);
        if let Some(link) = self.serving().and_then(|site| self.links.get_mut(&site)) {
            self.attachments.repeat_on(link);
            link.channel.resend();
            self.held.take().into_iter().for_each(|packet| link.channel.send_packet(packet));
        }
        let serving = self.serving();
        for (_, link) in self.links.iter_mut().filter(|(site, _)| Some(**site) != serving) {
            self.attachments.repeat_on(link);
        }
    }

    pub(super) fn is_handing_over(&self) -> bool {
        self.attachments.present.is_some()
            && self.links.values().any(|link| !link.has_confirmed)
            && self.attachments.round_began.is_some_and(|began| began.elapsed() < RETRY_FOR)
    }

    pub(super) fn repeat_attachment(&mut self) {
        self.links.values_mut().for_each(|link| self.attachments.repeat_on(link));
    }

    pub(super) fn confirmed(&mut self, site: SiteId, round: u64) {
        if let Some(link) =
            self.links.get_mut(&site).filter(|link| !link.has_confirmed && round == self.attachments.round)
        {
            link.has_confirmed = true;
            // The round may have begun within the radio gap.
            link.channel.resend();
        }
    }
}
