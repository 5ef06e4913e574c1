//! The simulated world: a virtual clock, the event queue, and the environment of all sites.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ed25519_dalek::SigningKey;
use godwit_ledger::record::VerifiedRecord;
use godwit_ledger::replica::{self, LedgerMessage, TimerToken};
use godwit_protocol::capacity::Capacity;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::record::membership::Change;
use godwit_protocol::record::register::Register;
use godwit_protocol::report::Report;
use godwit_protocol::site::{self, OperatorCommand};
use godwit_protocol::version::{Announcement, NEWEST_RULES};
use godwit_protocol::{Bytes, ContainerId, Event, Hash, MeshId, Millis, OfferId, SiteId, Time, Verified};

use crate::check::{Checker, Violation};
use crate::host::Host;
use crate::links::Links;
use crate::marks::{Mark, Marks};
use crate::plan::{Dice, FLEET_SEEDS, Faults, PATIENCE, Plan};
use crate::witness::Witness;

mod alone;
mod clocks;
mod constraints;
mod early;
mod engines;
mod failover;
mod fate;
mod fleets;
mod found;
mod groups;
mod ledger;
mod liars;
mod lost_quorum;
mod lost_sites;
mod marking;
mod neighbours;
mod network;
mod operators;
mod outages;
mod pending;
mod process;
mod promises;
mod reboots;
mod recoveries;
mod returns;
mod revisions;
mod rollout;
mod seats;
mod sleep;
pub(crate) mod strangers;
mod traffic;
mod vehicle;
mod volumes;
mod warm;
mod writes;

pub use traffic::{Received, Traffic};

/// When the virtual clock starts.
const FOUNDED: Time = Time(1_000_000_000);

/// How far clocks may be apart.
const CLOCK_BOUND: Millis = Millis(200);

/// How often a container is registered again while the ledger does not show it.
const REGISTER_AGAIN: Millis = Millis(5_000);

/// By how much a run is prolonged that has not come far enough.
const LONGER: Millis = Millis(20_000);

/// After what it is first looked whether all has settled: everything that was to come has come.
const AT_LEAST: Millis = Millis(260_000);

/// The same for protected containers, whose leases make each calm second cost many signatures, and for all later families of seeds.
const AT_LEAST_SHORT: Millis = Millis(40_000);

/// How often it is looked again.
const LOOK: Millis = Millis(20_000);

/// What happens at a time. Sites are named by their place.
#[derive(Clone, Debug)]
enum Happening {
    Tick(usize),
    Measure(usize),
    Hear(usize, Arc<Verified<Capacity>>),
    Told(usize, usize, DirectMessage),
    Reported(usize, Box<Verified<Report>>),
    /// A replica's message, from and to.
    Ledger(usize, usize, Arc<Sent>),
    Gossiped(usize, Arc<VerifiedRecord>),
    Timer(usize, u32, TimerToken),
    /// A site looks whether it is connected to another.
    Notice(usize, usize),
    Register(usize, Box<Register>),
    Ends(usize, ContainerId),
    Start(usize),
    Wished(usize, OperatorCommand),
    Press(usize, Bytes),
    /// A link in one direction.
    Block(usize, usize, bool),
    /// A disk fills up, or has room again.
    Fill(usize, bool),
    /// An operator takes a container back.
    Reclaim(OfferId, SiteId),
    /// Operators change the membership until it is so.
    Reform(Box<Change>),
    /// A site that lies does so.
    Lie(usize),
    /// Records whose commit shows that the mesh is alive.
    Probe(usize, bool),
    /// Once a second: what operators, clients and fate do.
    Fate,
    /// A site's clock is off by so many ms.
    Clock(usize, i64),
    /// A site's ledger is lost.
    Rebuild(usize),
    /// A site receives another's announcement.
    Announced(usize, Arc<Verified<Announcement>>),
    /// A site receives another's summary.
    Summarised(usize, Arc<Verified<Announcement>>),
    /// A site gets the newest release.
    Install(usize),
    /// Operators upgrade the rules or set a parameter.
    Amend,
    /// The vehicle moves and reports.
    Drive,
    /// A site completes something for a protected container, if its process is in this life.
    Completes(usize, u32, Box<failover::Pending>),
    /// Once a second in a mesh with fleets, or whose sites work alone: its faults, and its operator's answers.
    Operate,
    /// A site loses its uplink and its power.
    Blackout(usize),
    /// A host is lost for good.
    Destroy(usize),
}

/// A replica's message as it came off the wire, once for all who hear it.
#[derive(Clone, Debug)]
struct Sent {
    message: LedgerMessage,
    /// Its size.
    bytes: usize,
    /// Of its bytes.
    hash: Hash,
}

/// What one process does next.
enum Step {
    Site(site::Input),
    Replica(replica::Input),
    Failover(godwit_ledger::failover::Input),
}

/// What a run came to.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Summary {
    /// The seed.
    pub seed: u64,
    /// Hash over every event, in hexadecimal.
    pub trace_hash: String,
    /// Events handled.
    pub events: u64,
    /// Broken promises: none, or the first.
    pub violations: Vec<String>,
    /// Rare paths reached.
    pub marks: Marks,
    /// Blocks made.
    pub blocks: u64,
    /// Offers opened.
    pub offers: u64,
    /// Containers handed over.
    pub received: u64,
    /// Handoffs complete.
    pub closed: u64,
    /// Attempts passed on.
    pub passed: u64,
    /// Offers ended without a change.
    pub ended: u64,
    /// Containers returned after their receipt.
    pub returned: u64,
    /// Containers taken over from a lost site.
    pub takeovers: u64,
    /// Deaths of a process.
    pub crashes: u64,
    /// Tasks that failed.
    pub failures: u64,
    /// Messages between replicas.
    pub messages: u64,
    /// From when a source makes an offer to when it sees it awarded.
    pub award_ms: Spread,
    /// What replicas held against others that are honest: late words and clocks that are off.
    pub suspicions: u64,
}

/// How long something took, each time that it was done.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Spread {
    /// How many times.
    pub count: usize,
    /// In ms.
    pub median: u64,
    /// The 99th percentile, in ms.
    pub p99: u64,
}

impl Spread {
    fn of(mut times: Vec<u64>) -> Self {
        times.sort_unstable();
        let at = |percent: usize| times.get(times.len().saturating_sub(1) * percent / 100).copied().unwrap_or_default();
        Self { count: times.len(), median: at(50), p99: at(99) }
    }
}

/// A mesh under a virtual clock.
pub struct World {
    plan: Plan,
    faults: Faults,
    dice: Dice,
    now: Time,
    /// When operators, clients and faults stop.
    until: Time,
    /// What happens at one time happens in the order in which it was put here.
    queue: BTreeMap<Time, VecDeque<Happening>>,
    mesh: MeshId,
    /// Where a site is, by any identity that it has had.
    places: BTreeMap<SiteId, usize>,
    /// In the order of their first ids.
    hosts: Vec<Host>,
    clients: Vec<SigningKey>,
    reports: u64,
    vehicle: vehicle::Vehicle,
    links: Links,
    /// In the order of the hosts.
    near: Vec<neighbours::Near>,
    /// What each site has received, while that is counted.
    received: Option<Vec<traffic::Count>>,
    /// Changes that enough validators have approved of, by the epoch that they approve of it in.
    approved: Vec<(u64, Change)>,
    /// The changes that were committed, and when.
    reformed: Vec<(Time, Change)>,
    /// When open offers were made.
    offered: BTreeMap<OfferId, Time>,
    /// The offers for a drain or an operator's migration.
    requested: std::collections::BTreeSet<OfferId>,
    /// How long it took until their sources saw them awarded, in ms.
    awarded: Vec<u64>,
    witness: Witness,
    checker: Checker,
    groups: groups::Groups,
    revisions: revisions::Revisions,
    promises: promises::Promises,
    writes: writes::Writes,
    fleets: fleets::Fleets,
    reboots: reboots::Reboots,
    returns: returns::Returns,
    strangers: strangers::Strangers,
    last_outage: Time,
    entrusted: warm::Entrusted,
    deployments: pending::Deployments,
    lost_quorum: lost_quorum::LostQuorum,
    lost_sites: lost_sites::LostSites,
    early: early::EarlyAttempts,
    /// The changes of validators that the mesh has made by itself.
    seat_changes: u32,
    hasher: blake3::Hasher,
    trace: Option<Vec<String>>,
    summary: Summary,
}

impl World {
    /// Runs to the end of the plan, or to the first broken promise, which the summary then names.
    pub fn run(&mut self) -> Summary {
        let broken = self.go().err();
        self.summary.violations.extend(broken.map(|violation| violation.0));
        self.summary.blocks = self.witness.height().0;
        self.summary.award_ms = Spread::of(std::mem::take(&mut self.awarded));
        self.summary.trace_hash = self.hasher.finalize().to_hex().to_string();
        self.summary.clone()
    }

    fn go(&mut self) -> Result<(), Violation> {
        let last = FOUNDED.after(Millis(self.plan.active.0 * PATIENCE));
        while self.now < self.until {
            self.run_until(self.until)?;
            if self.summary.received < self.plan.handoffs && self.until < last {
                self.until = self.until.after(LONGER).min(last);
                self.faults.ease();
                self.put(Millis(0), Happening::Fate);
            }
        }
        let end = self.now.after(self.plan.settle);
        self.calm();
        let at_least = if self.plan.protected || self.plan.seed >= FLEET_SEEDS { AT_LEAST_SHORT } else { AT_LEAST };
        self.run_until(self.now.after(at_least.min(self.plan.settle)))?;
        // The promise is that all has settled by the end; when that is seen earlier, the rest would show nothing more.
        while self.now < end && self.settled().is_err() {
            self.run_until(self.now.after(LOOK).min(end))?;
        }
        self.settled()
    }

    fn settled(&self) -> Result<(), Violation> {
        if self.witness.state().rules() < NEWEST_RULES {
            return Err(Violation("the mesh was never upgraded".to_owned()));
        }
        self.check_heard()?;
        self.check_alone()?;
        self.check_stranger_gone()?;
        self.check_fleets()?;
        self.check_awake()?;
        self.check_rounds()?;
        self.check_returned()?;
        self.check_protected()?;
        self.check_promises()?;
        self.check_in_step()?;
        self.checker.settled(self.now, &self.hosts, &self.witness)
    }

    /// Every event so far, if they were to be kept.
    #[must_use]
    pub fn trace(&self) -> &[String] {
        self.trace.as_deref().unwrap_or_default()
    }

    fn run_until(&mut self, end: Time) -> Result<(), Violation> {
        while let Some(mut entry) = self.queue.first_entry() {
            let at = *entry.key();
            if at > end {
                break;
            }
            let Some(happening) = entry.get_mut().pop_front() else {
                entry.remove();
                continue;
            };
            self.now = at;
            self.note(&happening);
            self.count_traffic(&happening);
            self.summary.events += 1;
            self.happen(happening)?;
            self.check_reachable()?;
            self.check_stranded()?;
        }
        self.now = end;
        Ok(())
    }

    fn happen(&mut self, happening: Happening) -> Result<(), Violation> {
        match happening {
            Happening::Tick(at) => {
                self.put(Millis(250), Happening::Tick(at));
                self.expire(at)?;
                self.tend_neighbours(at);
                for offer in self.taken(at) {
                    self.step_site(at, site::Input::Taken(offer))?;
                }
                self.tend_reboots(at)?;
                self.tell_due_returns(at);
                self.hold_back_replicas(at);
                self.step_site(at, site::Input::Tick)?;
                self.run_fleet_jobs(at)?;
                self.tend_sleepers(at)?;
                self.tend_writes(at)?;
                self.failover(at, godwit_ledger::failover::Input::Tick)
            }
            Happening::Measure(at) => {
                self.put(Millis(1_000), Happening::Measure(at));
                self.close_spare_connections(at);
                self.evict_warm(at)?;
                self.tidy_stores(at)?;
                self.tend_protected(at)?;
                self.tend_constraints(at)?;
                self.tend_groups(at)?;
                self.tend_revisions(at)?;
                self.tend_alone(at)?;
                self.tend_fleets(at)?;
                self.tend_strangers(at)?;
                let load = self.hosts[at].load();
                self.step_site(at, site::Input::Load(load))
            }
            Happening::Hear(at, capacity) => self.hear_capacity(at, (*capacity).clone()),
            Happening::Summarised(at, announcement) => self.hear_summary(at, &announcement),
            Happening::Told(from, at, word) => self.told(from, at, word),
            Happening::Reported(at, report) => self.step_site(at, site::Input::Report(*report)),
            Happening::Ledger(from, at, sent) => self.heard(from, at, sent),
            Happening::Gossiped(at, record) => self.gossiped(at, (*record).clone()),
            Happening::Timer(at, life, token) => self.rang(at, life, token),
            Happening::Notice(at, other) => self.notice(at, other),
            Happening::Register(at, register) => self.register(at, register),
            Happening::Ends(at, container) => self.ends(at, container),
            Happening::Start(at) => self.start(at),
            Happening::Wished(at, wish) => self.step_site(at, site::Input::Operator(wish)),
            Happening::Press(at, base) => {
                self.hosts[at].base = base;
                Ok(())
            }
            Happening::Block(from, to, blocked) => {
                self.links.block(from, to, blocked);
                self.notice_later(from, to);
                self.notice_later(to, from);
                Ok(())
            }
            Happening::Fill(at, full) => {
                self.hosts[at].is_full = full;
                Ok(())
            }
            Happening::Clock(at, off) => self.step_clock(at, off),
            Happening::Rebuild(at) => self.rebuild(at),
            Happening::Reclaim(offer, taker) => self.reclaim(offer, taker),
            Happening::Reform(change) => self.reform(change),
            Happening::Lie(at) => self.lie(at),
            Happening::Probe(at, retire) => self.probe(at, retire),
            Happening::Fate => self.fate(),
            Happening::Announced(at, announcement) => {
                self.step_site(at, site::Input::Announcement((*announcement).clone()))
            }
            Happening::Install(at) => self.install(at),
            Happening::Amend => self.amend(),
            Happening::Completes(at, life, pending) => self.completes(at, life, *pending),
            Happening::Operate if self.plan.has_fleets() => self.operate_fleets(),
            Happening::Operate => self.operate(),
            Happening::Blackout(at) => self.black_out(at),
            Happening::Destroy(at) => {
                self.destroy(at);
                Ok(())
            }
            Happening::Drive => {
                self.drive_vehicle();
                Ok(())
            }
        }
    }

    fn others(&self, than: usize) -> Vec<usize> {
        (0..self.hosts.len()).filter(|at| *at != than).collect()
    }

    fn count(&mut self, event: &Event) {
        let summary = &mut self.summary;
        match event {
            Event::Opened { .. } => summary.offers += 1,
            Event::Received { .. } => summary.received += 1,
            Event::Closed { .. } => summary.closed += 1,
            Event::Passed { .. } => summary.passed += 1,
            Event::Ended { .. } => summary.ended += 1,
            Event::Returned { .. } => summary.returned += 1,
            _ => {}
        }
    }

    fn mark(&mut self, mark: Mark) {
        self.summary.marks.hit(mark);
    }

    // The queue and its record.

    fn put(&mut self, delay: Millis, happening: Happening) {
        self.queue.entry(self.now.after(delay)).or_default().push_back(happening);
    }

    fn note(&mut self, happening: &Happening) {
        let since = self.now.since(FOUNDED).0;
        self.hasher.update(&since.to_le_bytes());
        happening.hash(&mut self.hasher);
        if let Some(trace) = &mut self.trace {
            trace.push(match happening {
                Happening::Ledger(from, to, sent) => format!("{since} Ledger({from}, {to}, {} bytes)", sent.bytes),
                _ => format!("{since} {happening:?}"),
            });
        }
    }

    fn say(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(line());
        }
    }
}

impl Happening {
    /// What tells it from any other that could have taken its place.
    fn hash(&self, hasher: &mut blake3::Hasher) {
        let mut put = |kind: u8, places: &[usize], content: &[u8]| {
            hasher.update(&[kind]);
            for place in places {
                hasher.update(&(*place as u64).to_le_bytes());
            }
            hasher.update(content);
        };
        match self {
            Self::Tick(at) => put(0, &[*at], &[]),
            Self::Measure(at) => put(1, &[*at], &[]),
            Self::Hear(at, capacity) => put(2, &[*at], &capacity.signature.0),
            Self::Told(from, at, word) => put(3, &[*from, *at], format!("{word:?}").as_bytes()),
            Self::Reported(at, report) => put(4, &[*at], &report.signature.0),
            Self::Ledger(from, at, sent) => put(5, &[*from, *at], &sent.hash.0),
            Self::Gossiped(at, record) => put(6, &[*at], &record.signature.0),
            Self::Timer(at, life, token) => {
                put(7, &[*at], &[&life.to_le_bytes()[..], &token.0.to_le_bytes()].concat());
            }
            Self::Notice(at, other) => put(8, &[*at, *other], &[]),
            Self::Register(at, register) => put(9, &[*at], &register.container.0),
            Self::Ends(at, container) => put(10, &[*at], &container.0),
            Self::Start(at) => put(11, &[*at], &[]),
            Self::Wished(at, wish) => put(12, &[*at], format!("{wish:?}").as_bytes()),
            Self::Press(at, base) => put(13, &[*at], &base.0.to_le_bytes()),
            Self::Block(from, to, blocked) => put(14, &[*from, *to], &[u8::from(*blocked)]),
            Self::Fill(at, full) => put(15, &[*at], &[u8::from(*full)]),
            Self::Reclaim(offer, _) => put(16, &[], &offer.0),
            Self::Reform(change) => put(17, &[], format!("{change:?}").as_bytes()),
            Self::Lie(at) => put(18, &[*at], &[]),
            Self::Probe(at, retire) => put(19, &[*at], &[u8::from(*retire)]),
            Self::Fate => put(20, &[], &[]),
            Self::Clock(at, off) => put(21, &[*at], &off.to_le_bytes()),
            Self::Rebuild(at) => put(22, &[*at], &[]),
            Self::Announced(at, announcement) => put(23, &[*at], &announcement.signature.0),
            Self::Install(at) => put(24, &[*at], &[]),
            Self::Amend => put(25, &[], &[]),
            Self::Summarised(at, announcement) => put(26, &[*at], &announcement.signature.0),
            Self::Drive => put(40, &[], &[]),
            Self::Completes(at, life, _) => put(41, &[*at], &life.to_le_bytes()),
            Self::Operate => put(42, &[], &[]),
            Self::Blackout(at) => put(43, &[*at], &[]),
            Self::Destroy(at) => put(44, &[*at], &[]),
        }
    }
}

fn container(index: usize) -> ContainerId {
    let mut id = [0xc0; 16];
    id[8..].copy_from_slice(&(index as u64).to_be_bytes());
    ContainerId(id)
}
