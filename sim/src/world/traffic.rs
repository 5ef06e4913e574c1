//! Counts the messages and bytes that each site receives, in a mesh without faults.
//!
//! A message counts once, with its encoded size. Gossip's duplicates and the transport's framing are left out, as in a node's metrics.

use godwit_protocol::bounded::List;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::report::{Report, Signal};
use godwit_protocol::vehicle::Attachment;
use godwit_protocol::{Dbm, Millis, encode};

use super::{Happening, World, container};
use crate::check::Violation;
use crate::host::Host;
use crate::plan::{Faults, Plan};

/// The time in which a founded mesh closes the connections of its start.
const WARM_UP: Millis = Millis(60_000);

/// The one-way delay. It is fixed, so that blocks arrive in their order, as on a stream.
const DELAY: Millis = Millis(10);

/// The blocks that a member keeps, as with `retain = "auto"`.
const MEMBERS_RETAIN: u64 = 100_000;

/// The time in which the members find their feeders, before they register their containers.
const SUBSCRIBING: Millis = Millis(10_000);

/// For how long handoffs are begun before the count, so that as many end as begin.
const LEAD: Millis = Millis(6_000);

/// The most containers of a site. Up to that, each container moves once.
const CONTAINERS_PER_SITE: usize = 2;

/// What a mesh's sites receive.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Traffic {
    /// The mean of the sites that do not vote.
    pub member: Received,
    /// The one of them that receives the most bytes.
    pub busiest_member: Received,
    /// The mean of the validators.
    pub validator: Received,
    /// The handoffs that were completed meanwhile.
    pub handoffs: u64,
}

/// What one site receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Received {
    /// Messages per minute.
    pub messages_per_minute: u64,
    /// Bytes per second.
    pub bytes_per_second: u64,
    /// Its connections at the end.
    pub connections: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Count {
    messages: u64,
    bytes: u64,
}

impl Traffic {
    /// Runs a mesh of four validators and `sites` sites in all, which begins a number of handoffs each second.
    ///
    /// # Errors
    /// If a checker fails.
    pub fn measure(sites: usize, handoffs_per_second: u64, span: Millis) -> Result<Self, Violation> {
        let handoffs = usize::try_from(handoffs_per_second * LEAD.plus(span).0 / 1_000).unwrap_or(usize::MAX);
        let containers = handoffs.min(sites * CONTAINERS_PER_SITE);
        let mut world = World::new(
            Plan { sites, containers, delay: Some(DELAY), active: Millis(0), ..Plan::new(1, Faults::NONE) },
            false,
        );
        world.hosts.iter_mut().for_each(Host::add_cpu_features);
        world.admit_then_start()?;
        world.run_until(world.now.after(WARM_UP))?;
        let mut begun = 0;
        let mut run_for = |world: &mut World, span: Millis| {
            let began = world.now;
            for turn in 0..handoffs_per_second * span.0 / 1_000 {
                world.run_until(began.after(Millis(turn * 1_000 / handoffs_per_second)))?;
                world.begin_handoff(begun % containers);
                begun += 1;
            }
            world.run_until(began.after(span))
        };
        run_for(&mut world, LEAD)?;
        world.received = Some(vec![Count::default(); sites]);
        let closed = world.summary.closed;
        run_for(&mut world, span)?;
        let (validators, members) = (0..world.plan.validators, world.plan.validators..sites);
        let counts = world.received.take().unwrap_or_default();
        let mean = |places: std::ops::Range<usize>| {
            let sum = |of: &dyn Fn(usize) -> u64| places.clone().map(of).sum::<u64>();
            let count = places.len().max(1) as u64;
            Received {
                messages_per_minute: sum(&|at| counts[at].messages) * 60_000 / span.0.max(1) / count,
                bytes_per_second: sum(&|at| counts[at].bytes) * 1_000 / span.0.max(1) / count,
                connections: sum(&|at| (0..sites).filter(|other| world.links.believes(at, *other)).count() as u64)
                    / count,
            }
        };
        let busiest = members.clone().max_by_key(|at| counts[*at].bytes).unwrap_or_default();
        let handoffs = world.summary.closed - closed;
        Ok(Self {
            member: mean(members),
            busiest_member: mean(busiest..busiest + 1),
            validator: mean(validators),
            handoffs,
        })
    }
}

impl World {
    /// Starts the sites that do not vote only when all are admitted, with those blocks on their disks and as no archives. Each would
    /// otherwise verify every admission.
    fn admit_then_start(&mut self) -> Result<(), Violation> {
        let validators = self.plan.validators;
        let is_late = |happening: &Happening| matches!(happening, Happening::Start(at) | Happening::Register(at, _) if *at >= validators);
        self.hosts[..validators].iter_mut().for_each(|host| host.retain = None);
        let mut late = Vec::new();
        for (time, happenings) in std::mem::take(&mut self.queue) {
            for happening in happenings {
                if is_late(&happening) { late.push(happening) } else { self.put(time.since(self.now), happening) }
            }
        }
        while self.witness.state().member_count() < self.hosts.len() {
            self.run_until(self.now.after(Millis(1_000)))?;
        }
        for host in &mut self.hosts[validators..] {
            (host.retain, host.disk.height) = (Some(MEMBERS_RETAIN), self.witness.height());
        }
        for (turn, happening) in late.into_iter().enumerate() {
            let wait = if matches!(happening, Happening::Start(_)) { Millis(0) } else { SUBSCRIBING };
            self.put(Millis(wait.0 + turn as u64), happening);
        }
        Ok(())
    }

    /// Has a container's vehicle attach to the site after the container's owner.
    fn begin_handoff(&mut self, index: usize) {
        let owner = self.witness.state().container(&container(index)).and_then(|known| self.place(&known.owner));
        let Some(owner) = owner else { return };
        self.reports += 1;
        let (next, sequence, at) = ((owner + 1) % self.hosts.len(), self.reports, self.now);
        let signals = [(owner, -100), (next, -60)].map(|(at, dbm)| Signal { site: self.hosts[at].id, dbm: Dbm(dbm) });
        let report = self.sign_as_client(index, Report { sequence, at, signals: List::first(signals) });
        let attachment = self.sign_as_client(index, Attachment { sequence, at, site: self.hosts[next].id });
        let messages = [DirectMessage::Report(report), DirectMessage::Attachment(attachment)];
        for to in [next, owner] {
            messages.iter().for_each(|message| self.put(Millis(0), Happening::Told(next, to, message.clone())));
        }
    }

    pub(super) fn count_traffic(&mut self, happening: &Happening) {
        let Some(received) = &mut self.received else { return };
        let (at, bytes) = match happening {
            Happening::Ledger(_, at, sent) => (at, Ok(sent.bytes)),
            Happening::Told(_, at, word) => (at, encode(word).map(|bytes| bytes.len())),
            Happening::Hear(at, capacity) => (at, encode(&***capacity).map(|bytes| bytes.len())),
            Happening::Gossiped(at, record) => (at, encode(&***record).map(|bytes| bytes.len())),
            Happening::Announced(at, signed) | Happening::Summarised(at, signed) => {
                (at, encode(&***signed).map(|bytes| bytes.len()))
            }
            _ => return,
        };
        received[*at].messages += 1;
        received[*at].bytes += bytes.unwrap_or_default() as u64;
    }
}
