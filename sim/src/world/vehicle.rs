//! A vehicle on a road along the sites, and the checker of offers that wait for it.
//!
//! It drives through the cells, turns back, waits at edges and loses coverage. Its messages reach its serving site late,
//! twice or never, by the run's faults.

use std::collections::BTreeMap;

use godwit_ledger::state::State;
use godwit_protocol::bounded::List;
use godwit_protocol::handoff::JournalEntry;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::policy::mobility;
use godwit_protocol::report::{Report, Signal};
use godwit_protocol::vehicle::{Attachment, Fix, Position};
use godwit_protocol::{ClientId, ContainerId, Dbm, Millis, Signable, Signed, Time, site};

use super::{Happening, World, container};
use crate::check::Violation;
use crate::marks::Mark;
use crate::plan::{Dice, Plan};

/// The interval of its reports.
const STEP: Millis = Millis(250);

/// The distance between sites, and its way in one step, in dm: a cell every 12 s.
const CELL: usize = 1_500;
const WAY: usize = 31;

/// It attaches to a site that is stronger than its serving site by this many dB.
const HYSTERESIS: i16 = 3;

/// The vehicle, which is the client of one container.
pub(super) struct Vehicle {
    /// Its own, so that the vehicle changes no other draw.
    dice: Dice,
    /// The index of its key and of its container.
    client: usize,
    /// Some vehicles only report signals.
    attaches: bool,
    has_position: bool,
    /// The distance from the first site, in dm.
    at: usize,
    is_outbound: bool,
    waits_until: Time,
    dark_until: Time,
    serving: usize,
    attachment: Option<Signed<Attachment>>,
    /// The newest messages that each life of each site was given of each client.
    given: BTreeMap<(usize, u32, ClientId), Given>,
}

#[derive(Default)]
struct Given {
    attachment: Option<Attachment>,
    report: Option<Report>,
}

impl Vehicle {
    pub(super) fn new(plan: &Plan) -> Self {
        let mut dice = Dice::new(plan.seed ^ 0xca5);
        let client = dice.index(plan.containers);
        let serving = client % plan.sites;
        Self {
            client,
            attaches: dice.chance(8_000),
            has_position: dice.chance(5_000),
            at: serving * CELL,
            is_outbound: dice.chance(5_000),
            waits_until: Time(0),
            dark_until: Time(0),
            serving,
            attachment: None,
            given: BTreeMap::new(),
            dice,
        }
    }

    fn advance(&mut self, now: Time, end: usize) {
        if self.dice.chance(30) {
            self.dark_until = now.after(self.dice.span(1_000..30_000));
        }
        if now < self.waits_until {
            return;
        }
        let is_at_end = if self.is_outbound { self.at >= end } else { self.at == 0 };
        self.is_outbound ^= is_at_end || self.dice.chance(100);
        self.at = if self.is_outbound { self.at + WAY } else { self.at.saturating_sub(WAY) };
        if (self.at % CELL).abs_diff(CELL / 2) < WAY && self.dice.chance(1_000) {
            self.waits_until = now.after(self.dice.span(2_000..20_000));
        }
    }

    /// A site's signal, with noise.
    fn hears(&mut self, site: usize) -> i16 {
        let loss = self.at.abs_diff(site * CELL) / 25 + self.dice.index(5);
        -48 - i16::try_from(loss.min(100)).expect("small")
    }
}

fn position(dm: usize) -> Position {
    Position { lat_e7: 445_000_000 + 9 * i32::try_from(dm).expect("a short road"), lon_e7: 113_000_000 }
}

impl World {
    /// Places the sites along the road, and starts the vehicle.
    pub(super) fn plan_road(&mut self) {
        for (at, host) in self.hosts.iter_mut().enumerate() {
            host.coverage.position = Some(position(at * CELL));
        }
        if !self.clients.is_empty() && !self.plan.has_fleets() {
            self.put(STEP, Happening::Drive);
        }
    }

    /// Whether a random request spares the vehicle's container. Most do, or it would never get to follow the vehicle.
    pub(super) fn spares(&mut self, id: &ContainerId) -> bool {
        *id == container(self.vehicle.client) && self.vehicle.dice.chance(9_000)
    }

    pub(super) fn drive_vehicle(&mut self) {
        let (now, last) = (self.now, self.hosts.len() - 1);
        // A run may yet be prolonged, so the steps go on for a little longer.
        if now <= self.until.after(STEP) {
            self.put(STEP, Happening::Drive);
        }
        if now >= self.until {
            return;
        }
        let vehicle = &mut self.vehicle;
        vehicle.advance(now, last * CELL);
        if now < vehicle.dark_until {
            return;
        }
        let cell = vehicle.at / CELL;
        let heard: BTreeMap<usize, i16> =
            (cell.saturating_sub(1)..=(cell + 2).min(last)).map(|site| (site, vehicle.hears(site))).collect();
        let (best, dbm) = heard.iter().max_by_key(|(_, dbm)| **dbm).expect("it hears its cell");
        if heard.get(&vehicle.serving).is_none_or(|serving| *dbm >= serving + HYSTERESIS) {
            vehicle.serving = *best;
        }
        self.reports += 1;
        let (sequence, site) = (self.reports, self.hosts[self.vehicle.serving].id);
        let is_new = self.vehicle.attachment.as_ref().is_none_or(|attachment| attachment.body.site != site);
        if self.vehicle.attaches && is_new {
            self.vehicle.attachment = Some(self.sign_as_vehicle(Attachment { sequence, at: now, site }));
        }
        // It repeats its attachment as if it had reconnected.
        if let Some(attachment) = self.vehicle.attachment.clone()
            && (is_new || self.vehicle.dice.chance(2_500))
        {
            self.radio(DirectMessage::Attachment(attachment));
        }
        let signals = List::first(heard.iter().map(|(at, dbm)| Signal { site: self.hosts[*at].id, dbm: Dbm(*dbm) }));
        self.radio(DirectMessage::Report(self.sign_as_vehicle(Report { sequence, at: now, signals })));
        if self.vehicle.has_position && self.vehicle.dice.chance(2_500) {
            let position = position(self.vehicle.at + self.vehicle.dice.index(30));
            self.radio(DirectMessage::Fix(self.sign_as_vehicle(Fix { sequence, at: now, position })));
        }
    }

    fn sign_as_vehicle<T: Signable<Author = ClientId>>(&self, body: T) -> Signed<T> {
        self.sign_as_client(self.vehicle.client, body)
    }

    pub(super) fn sign_as_client<T: Signable<Author = ClientId>>(&self, client: usize, body: T) -> Signed<T> {
        Signed::sign(&self.mesh, &self.clients[client], body).expect("small").into_signed()
    }

    /// Sends a message to the serving site.
    fn radio(&mut self, message: DirectMessage) {
        let to = self.vehicle.serving;
        for _ in 0..=u32::from(self.vehicle.dice.chance(self.faults.twice)) {
            let dice = &mut self.vehicle.dice;
            let delays = if dice.chance(self.faults.late) { 100..6_000 } else { 5..40 };
            let delay = dice.span(delays);
            if !dice.chance(self.faults.loss) {
                self.put(delay, Happening::Told(to, to, message.clone()));
            }
        }
    }

    /// Gives a site an attachment or a fix.
    pub(super) fn told_of_vehicle(&mut self, from: usize, at: usize, message: DirectMessage) -> Result<(), Violation> {
        let input = match message {
            DirectMessage::Attachment(signed) => signed.verify(&self.mesh).map(site::Input::Attached),
            DirectMessage::Fix(signed) => signed.verify(&self.mesh).map(site::Input::Fix),
            _ => return Ok(()),
        };
        self.step_site(
            at,
            input.map_err(|forged| Violation(format!("a vehicle's message from site {from}: {forged}")))?,
        )
    }

    fn state_of(&self, at: usize) -> &State {
        self.witness.state_at(self.hosts[at].disk.height)
    }

    /// Notes an attachment or report that a site is about to take in.
    pub(super) fn witness_client(&mut self, at: usize, input: &site::Input) {
        let (client, attachment, report) = match input {
            site::Input::Attached(attachment) => (attachment.author, Some(attachment.body), None),
            site::Input::Report(report) => (report.author, None, Some(&report.body)),
            _ => return,
        };
        let is_awake = self.hosts[at].process.as_ref().is_some_and(|process| process.brain.is_awake());
        if !is_awake || !self.state_of(at).containers().any(|(_, known)| known.register.clients.contains(&client)) {
            return;
        }
        let given = self.vehicle.given.entry((at, self.hosts[at].life, client)).or_default();
        given.attachment = given.attachment.into_iter().chain(attachment).max_by_key(|attachment| attachment.sequence);
        given.report = given.report.take().into_iter().chain(report.cloned()).max_by_key(|report| report.sequence);
    }

    /// Checks that an honest source freezes for an offer ahead of time only when the client's newest attachment names the winner.
    /// If it has seen none, the newest report must favour the winner by the margin.
    pub(super) fn check_arrival(&mut self, at: usize, entry: &JournalEntry) -> Result<(), Violation> {
        let JournalEntry::Freeze { offer, container, attempt } = entry else { return Ok(()) };
        let (host, state) = (&self.hosts[at], self.state_of(at));
        let ahead = state.offer(offer).filter(|auction| auction.body.approached().is_some() && !host.lies);
        let Some(winner) = ahead.and_then(|auction| auction.award.as_ref()?.winner(*attempt)) else { return Ok(()) };
        let client = state.container(container).and_then(|known| known.register.clients.first());
        match client.and_then(|client| self.vehicle.given.get(&(at, host.life, *client))) {
            Some(Given { attachment: Some(attachment), .. }) if attachment.site == winner => {
                self.mark(Mark::FrozenOnArrival);
                Ok(())
            }
            Some(Given { attachment: None, report: Some(report) })
                if mobility::gains(report, &host.id, &winner, &host.config().limits) =>
            {
                Ok(())
            }
            _ => Err(Violation(format!("site {at} freezes {container:?} before its client is at {winner:?}"))),
        }
    }
}
