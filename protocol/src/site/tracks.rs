//! Tracks the clients of containers: their attachments and trajectories, the site that serves each, and the next one.

use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;

use super::Site;
use super::sightings::{SHOWN, Sighting};
use crate::effect::Effect;
use crate::handoff::direct::DirectMessage;
use crate::id::{ClientId, ContainerId, SiteId};
use crate::policy::mobility::{self, FRESH};
use crate::policy::trajectory::{Prediction, Trajectory};
use crate::report::Report;
use crate::signed::{Signed, Verified};
use crate::units::{Millis, Time};
use crate::vehicle::{Attachment, Fix};

/// The number of tracked clients beyond which only the clients of containers are added.
const MAX_TRACKS: usize = 4_096;

/// The attachment of a client without a container is kept this long, in case one is bound to it.
const UNBOUND: Millis = Millis(3_600_000);

/// The serving site repeats an attachment at this interval, for owners that are new or were restarted.
const REPEAT: Millis = Millis(1_000);

/// A trajectory predicts nothing when its last sample arrived longer ago.
const CURRENT: Millis = Millis(3_000);

/// A crossing of signal strengths predicted within this time overrules the prediction from positions: cells are not
/// exactly the areas nearest to their sites.
const IMMINENT: Millis = Millis(3_000);

/// How long a client is attached before its container follows: with a signal better by the margin, and without.
const DAMPING_CLEAR: Millis = Millis(500);
const DAMPING_CLOSE: Millis = Millis(2_000);

/// A client's return to its previous site within this time is ping-pong. Unless the signal is better by the margin, the
/// attachment must then last this long before the container follows.
const PING_PONG: Millis = Millis(30_000);

/// A site's view of one client. Times are by the site's clock.
#[derive(Clone, Debug, Default)]
pub(super) struct Track {
    trajectory: Trajectory,
    reported: Time,
    /// The sequence of the last fix, and when it arrived.
    located: Option<(u64, Time)>,
    attached: Option<Attached>,
}

impl Track {
    /// The client's attachment and position; none if it has been silent for longer than [`SHOWN`].
    pub(super) fn sighting(&self, now: Time) -> Option<Sighting> {
        let is_recent = |at: Time| now.since(at) <= SHOWN;
        let is_located = self.located.is_some_and(|(_, at)| is_recent(at));
        let attached = self.attached.as_ref();
        let is_heard =
            is_located || is_recent(self.reported) || attached.is_some_and(|attached| is_recent(attached.since));
        is_heard.then(|| Sighting {
            serving: attached.map(|attached| attached.message.body.site),
            position: self.trajectory.position().filter(|_| is_located),
        })
    }
}

#[derive(Clone, Debug)]
struct Attached {
    message: Signed<Attachment>,
    since: Time,
    previous: Option<SiteId>,
    is_ping_pong: bool,
    relayed: Time,
}

/// Where a client is and where it is going, relative to the site of its container.
#[derive(Clone, Copy, Debug)]
pub(super) struct Whereabouts {
    pub(super) client: ClientId,
    /// The site that the client is attached to. Without an attachment, a site that it hears better by the margin, or
    /// else the container's site.
    pub(super) serving: SiteId,
    pub(super) is_attached: bool,
    /// The client's attachment has outlasted the damping time.
    pub(super) is_settled: bool,
    pub(super) next: Option<Prediction>,
}

impl Site {
    /// Adds a new report to its client's track.
    pub(super) fn track_report(&mut self, now: Time, report: &Signed<Report>) -> Vec<Effect> {
        let track = self.tracks.entry(report.author).or_default();
        track.trajectory.observe(&report.body);
        track.reported = now;
        let is_due = track.attached.as_ref().is_some_and(|attached| now.since(attached.relayed) >= REPEAT);
        if is_due { self.relay_attachment(now, &report.author) } else { vec![] }
    }

    pub(super) fn attached(&mut self, now: Time, attachment: Verified<Attachment>) -> Vec<Effect> {
        let (client, Attachment { site, sequence, .. }) = (attachment.author, attachment.body);
        let has_room = site == self.config.me && self.tracks.len() < MAX_TRACKS;
        if !has_room && !self.tracks.contains_key(&client) && self.containers_of(&client).next().is_none() {
            return vec![];
        }
        let track = self.tracks.entry(client).or_default();
        let (since, previous, is_ping_pong) = match &track.attached {
            Some(old) if sequence <= old.message.body.sequence => return vec![],
            Some(old) if site == old.message.body.site => (old.since, old.previous, old.is_ping_pong),
            Some(old) => {
                (now, Some(old.message.body.site), old.previous == Some(site) && now.since(old.since) < PING_PONG)
            }
            None => (now, None, false),
        };
        track.attached =
            Some(Attached { message: attachment.into_signed(), since, previous, is_ping_pong, relayed: now });
        let mut effects = self.relay_attachment(now, &client);
        effects.extend(self.steer_for(now, &client));
        effects
    }

    pub(super) fn located(&mut self, now: Time, fix: Verified<Fix>) -> Vec<Effect> {
        let client = fix.author;
        if self.containers_of(&client).next().is_none() {
            return vec![];
        }
        let track = self.tracks.entry(client).or_default();
        if track.located.is_some_and(|(sequence, _)| fix.body.sequence <= sequence) {
            return vec![];
        }
        track.located = Some((fix.body.sequence, now));
        track.trajectory.locate(fix.body);
        let mut effects = Self::relay(self.followers(&client), &DirectMessage::Fix(fix.into_signed()));
        effects.extend(self.steer_for(now, &client));
        effects
    }

    /// Sends the attachment of a client that this site serves to the sites of its containers.
    fn relay_attachment(&mut self, now: Time, client: &ClientId) -> Vec<Effect> {
        let attached = self.tracks.get_mut(client).and_then(|track| track.attached.as_mut());
        let Some(attached) = attached.filter(|attached| attached.message.body.site == self.config.me) else {
            return vec![];
        };
        attached.relayed = now;
        let message = DirectMessage::Attachment(attached.message.clone());
        Self::relay(self.followers(client), &message)
    }

    pub(super) fn relay(sites: BTreeSet<SiteId>, message: &DirectMessage) -> Vec<Effect> {
        sites.into_iter().map(|to| Effect::Say { to, word: message.clone() }).collect()
    }

    /// The other sites that need a client's messages: its containers' owners, and the predicted targets of its local containers.
    pub(super) fn followers(&self, client: &ClientId) -> BTreeSet<SiteId> {
        let me = self.config.me;
        let known = self.containers_of(client).filter_map(|id| self.containers.get(&id));
        let sites = known.filter_map(|known| {
            if known.owner == me { self.offers.get(&known.open?)?.body.approached() } else { Some(known.owner) }
        });
        sites.filter(|site| *site != me).collect()
    }

    /// A client's containers, with each group's leader in place of its members.
    pub(super) fn containers_of(&self, client: &ClientId) -> impl Iterator<Item = ContainerId> + use<'_> {
        let bound = self.clients.range((*client, ContainerId([0; 16]))..=(*client, ContainerId([0xff; 16])));
        bound.map(|(_, id)| self.leader(id)).collect::<BTreeSet<_>>().into_iter()
    }

    /// Whether a client is attached to this site, and has attached or reported lately.
    pub(super) fn serves_client(&self, now: Time) -> bool {
        self.tracks.values().any(|track| {
            let here = track.attached.as_ref().filter(|attached| attached.message.body.site == self.config.me);
            here.is_some_and(|attached| now.since(attached.relayed.max(track.reported)) <= PING_PONG)
        })
    }

    /// Drops the tracks of clients that have no container.
    pub(super) fn prune_tracks(&mut self, now: Time) {
        // Both collections are ordered by client, so one pass over each finds the clients that have a container.
        let mut bound = self.clients.iter().map(|(client, _)| client).peekable();
        self.tracks.retain(|client, track| {
            while bound.next_if(|other| *other < client).is_some() {}
            let is_recent = || track.attached.as_ref().is_some_and(|attached| now.since(attached.since) < UNBOUND);
            bound.peek() == Some(&client) || is_recent()
        });
    }

    /// The whereabouts of a container's clients that report. If none does, of those that have attached.
    pub(super) fn whereabouts(&self, now: Time, container: &ContainerId) -> Vec<Whereabouts> {
        let Some(known) = self.containers.get(container) else { return vec![] };
        let clients = self.clients_of(container);
        let tracks = || clients.iter().filter_map(|client| Some((client, self.tracks.get(client)?)));
        let reports = |track: &Track| now.since(track.reported) <= FRESH;
        let all_silent = !tracks().any(|(_, track)| reports(track));
        let counted = tracks().filter(|(_, track)| reports(track) || (all_silent && track.attached.is_some()));
        counted.map(|(client, track)| self.whereabouts_of(now, *client, track, known.owner)).collect()
    }

    fn whereabouts_of(&self, now: Time, client: ClientId, track: &Track, from: SiteId) -> Whereabouts {
        let (limits, next) = (&self.config.limits, self.predict(now, track, &from));
        let report = self.reports.get(&client).map(|report| &report.body);
        let gains = |to: &SiteId| {
            report.is_some_and(|report| mobility::gains(report, &from, to, limits))
                && track.trajectory.gains(&from, to, limits.margin).unwrap_or(true)
        };
        let Some(attached) = &track.attached else {
            let best = report.and_then(|report| {
                let others = report.signals.iter().filter(|heard| heard.site != from && self.is_eligible(&heard.site));
                let best = others.max_by_key(|heard| heard.dbm)?.site;
                (gains(&best) || mobility::leaves(now, &from, report, limits, |site| *site == best)).then_some(best)
            });
            return Whereabouts { client, serving: best.unwrap_or(from), is_attached: false, is_settled: false, next };
        };
        let serving = attached.message.body.site;
        let damping = match (gains(&serving), attached.is_ping_pong) {
            (_, false) if next.is_some_and(|next| next.site == serving) => Millis(0),
            (true, _) => DAMPING_CLEAR,
            (false, false) => DAMPING_CLOSE,
            (false, true) => PING_PONG,
        };
        Whereabouts { client, serving, is_attached: true, is_settled: now.since(attached.since) >= damping, next }
    }

    fn predict(&self, now: Time, track: &Track, from: &SiteId) -> Option<Prediction> {
        let age = |at: Time| Some(now.since(at)).filter(|age| *age <= CURRENT);
        let aged = |next: Prediction, age: Millis| Prediction { eta: next.eta.minus(age), ..next };
        let by_signals = age(track.reported)
            .and_then(|age| Some(aged(track.trajectory.next_by_signals(from, |site| self.is_eligible(site))?, age)));
        let by_course = || {
            let age = age(track.located?.1)?;
            let here = self.position(from)?;
            let others = self.positions().filter(|(site, _)| site != from && self.is_eligible(site));
            Some(aged(track.trajectory.next_by_course(here, others)?, age))
        };
        by_signals.filter(|next| next.eta <= IMMINENT).or_else(by_course).or(by_signals)
    }
}
