//! A mesh of real sites around a ledger that commits each record at once and derives the real award.

use alloc::collections::VecDeque;

use super::*;
use crate::auction::close_by;
use crate::effect::Power;
use crate::parameters::{Parameters, Setting};
use crate::policy::Strategy;
use crate::policy::facts::SiteClass;
use crate::policy::score::{Bidder, OfferContext};
use crate::version::{Capabilities, RestoreHost, Software, Streams};

/// One percent of a site's CPU.
const PERCENT: u32 = 100;

/// A site of the mesh.
#[derive(Clone, Copy, Debug)]
pub(super) struct Spec {
    /// The site's CPU usage apart from its containers, in percent.
    pub base: u32,
    pub network: &'static str,
    pub class: SiteClass,
    pub role: Role,
    pub architecture: &'static str,
}

pub(super) const fn edge(base: u32) -> Spec {
    Spec { base, network: "here", class: SiteClass::Edge, role: Role::Validator, architecture: "x86_64" }
}

pub(super) const fn member(base: u32) -> Spec {
    Spec { role: Role::Member, ..edge(base) }
}

pub(super) const CLOUD: Spec = Spec { network: "cloud", class: SiteClass::Cloud, ..member(0) };

struct Auction {
    source: SiteId,
    body: Offer,
    attributes: Attributes,
    bids: Vec<(SiteId, Bid, Attributes)>,
    answered: usize,
    is_awarded: bool,
}

pub(super) struct Mesh {
    pub specs: Vec<Spec>,
    pub sites: Vec<Site>,
    pub now: Time,
    /// A suspended site gets no input.
    pub suspended: BTreeSet<usize>,
    /// The site at which each container runs.
    pub running: BTreeMap<ContainerId, usize>,
    /// The reason and target of each completed handoff.
    pub moves: Vec<(OfferReason, usize)>,
    pub power: Vec<(usize, Power)>,
    /// The most auctions that took bids at one time.
    pub most_open: usize,
    /// The GPUs of each site, and of each container that is deployed.
    pub gpus: (u16, u16),
    ids: Vec<SiteId>,
    strategy: Strategy,
    auctions: BTreeMap<OfferId, Auction>,
    opened: u64,
    effects: VecDeque<(usize, Effect)>,
}

impl Mesh {
    pub fn new(parameters: &[(&str, &str)], specs: &[Spec]) -> Self {
        let set = |(key, value): &(&str, &str)| Setting { key: Text::clipped(key), value: Some(Text::clipped(value)) };
        let parameters = Parameters::default().changed(&parameters.iter().map(set).collect::<Vec<_>>()).unwrap();
        let ids: Vec<SiteId> = (0..).zip(specs).map(|(n, _)| site(n)).collect();
        let members: BTreeMap<SiteId, Role> = ids.iter().zip(specs).map(|(id, spec)| (*id, spec.role)).collect();
        let start = |(me, spec): (&SiteId, &Spec)| {
            let platform = Platform { architecture: Text::clipped(spec.architecture), ..config().platform };
            let config =
                Config { me: *me, network: Text::clipped(spec.network), platform, gpu_state: true, ..config() };
            let software = Software { version: Text::default(), newest_rules: NEWEST_RULES };
            let host = RestoreHost { cgroup: 2, page_size: 4096, criu: 31_700 };
            let mut site = Site::new(config, 0)
                .with_capabilities(Capabilities { software, streams: Streams::default(), host })
                .with_placement(PlacementConfig { class: spec.class, ..PlacementConfig::default() });
            let (containers, offers) = Default::default();
            site.recover_extensions(Extensions {
                rules: NEWEST_RULES,
                parameters: parameters.clone(),
                containers,
                offers,
            });
            site.recover(START, members.clone(), BTreeMap::new(), vec![], &[]);
            site
        };
        Self {
            specs: specs.to_vec(),
            sites: ids.iter().zip(specs).map(start).collect(),
            now: START,
            suspended: BTreeSet::new(),
            running: BTreeMap::new(),
            moves: vec![],
            power: vec![],
            most_open: 0,
            gpus: (0, 0),
            ids,
            strategy: Strategy::of(NEWEST_RULES, &parameters),
            auctions: BTreeMap::new(),
            opened: 0,
            effects: VecDeque::new(),
        }
    }

    /// Deploys containers that take 10 % of a site's CPU each.
    pub fn deploy(&mut self, at: usize, count: usize) -> &mut Self {
        (0..count).for_each(|_| self.deploy_as(at, Kind::Stateful, Attributes::default()));
        self
    }

    pub fn deploy_as(&mut self, at: usize, kind: Kind, attributes: Attributes) {
        let mut register = register(u8::try_from(self.running.len() + 1).unwrap());
        let (container, mode) =
            (register.container, if kind == Kind::Stateless { Mode::Restart } else { Mode::Hybrid });
        let (cpu, memory) = (MilliCpu(10 * PERCENT), Bytes(1 << 20));
        register.profile = Profile { cpu, memory, gpu: self.gpus.1, kind, mode, ..register.profile };
        self.running.insert(container, at);
        self.commit(Event::ContainerTagged { container, attributes });
        self.commit(Event::Registered { owner: self.ids[at], register });
    }

    /// Lets time pass. Each second every site is measured and ticks.
    pub fn run(&mut self, seconds: u64) -> &mut Self {
        for _ in 0..seconds {
            self.now = self.now.after(Millis(1_000));
            for at in 0..self.sites.len() {
                self.input(at, Input::Load(self.load(at)));
                self.input(at, Input::Tick);
            }
            self.settle();
            // The window of every auction that still takes bids is over.
            self.auctions.keys().copied().collect::<Vec<_>>().into_iter().for_each(|offer| self.close(offer));
            self.settle();
        }
        self
    }

    /// An operator migrates a container.
    pub fn migrate(&mut self, container: u8, prefer: Option<usize>) -> &mut Self {
        let command = OperatorCommand::Migrate { container: id(container), prefer: prefer.map(|at| self.ids[at]) };
        self.input(self.running[&id(container)], Input::Operator(command));
        self.run(1)
    }

    pub fn targets(&self) -> Vec<usize> {
        self.moves.iter().map(|(_, to)| *to).collect()
    }

    pub fn asleep(&self) -> Vec<usize> {
        (0..self.sites.len()).filter(|at| self.sites[*at].is_asleep()).collect()
    }

    pub fn input(&mut self, at: usize, input: Input) {
        if !self.suspended.contains(&at) {
            let effects = self.sites[at].step(self.now, input);
            self.effects.extend(effects.into_iter().map(|effect| (at, effect)));
        }
    }

    pub fn commit(&mut self, event: Event) {
        self.broadcast(&Input::Ledger { time: self.now, event });
    }

    fn broadcast(&mut self, input: &Input) {
        (0..self.sites.len()).for_each(|at| self.input(at, input.clone()));
    }

    fn load(&self, at: usize) -> Load {
        let usage = Use { cpu: MilliCpu(10 * PERCENT), memory: Bytes(1 << 20), layer: Bytes(0) };
        let here = self.running.iter().filter(|(_, site)| **site == at);
        let containers: BTreeMap<ContainerId, Use> = here.map(|(id, _)| (*id, usage)).collect();
        let used = MilliCpu((self.specs[at].base + 10 * u32::try_from(containers.len()).unwrap()) * PERCENT);
        let cpu = Share { total: MilliCpu(100 * PERCENT), used, reserved: MilliCpu(0) };
        Load { cpu, containers, gpu: Share { total: self.gpus.0, ..Share::default() }, ..load(0, &[]) }
    }

    fn index(&self, site: &SiteId) -> usize {
        self.ids.iter().position(|id| id == site).unwrap()
    }

    fn settle(&mut self) {
        while let Some((at, effect)) = self.effects.pop_front() {
            let key = || key(u8::try_from(at).unwrap());
            match effect {
                Effect::Gossip(body) => self.broadcast(&Input::Capacity(Signed::sign(&MESH, &key(), body).unwrap())),
                Effect::Announce(body) => {
                    self.broadcast(&Input::Announcement(Signed::sign(&MESH, &key(), body).unwrap()))
                }
                Effect::Yield { to, body } => {
                    self.input(self.index(&to), Input::Yielded(Signed::sign(&MESH, &key(), body).unwrap()));
                }
                Effect::Append(message) => self.append(at, &message),
                Effect::Do(task) => self.perform(at, &task),
                Effect::Power(power) => self.power.push((at, power)),
                Effect::Summarise(..) => unreachable!("all pairs of this mesh connect"),
                _ => {}
            }
        }
    }

    fn perform(&mut self, at: usize, task: &handoff::Task) {
        let slept = self.power.iter().rev().find(|(site, power)| *site == at && !matches!(power, Power::WakePeer(_)));
        assert_ne!(slept, Some(&(at, Power::Sleep)), "site {at} works in its sleep");
        let (root, bytes) = (Hash::ZERO, Bytes(0));
        let outcome = match task.action {
            Action::Serve { .. } => Outcome::Serving,
            Action::Prepare { .. } => Outcome::Prepared,
            Action::Freeze { .. } => Outcome::Frozen { root, bytes, freeze: Millis(0), collect: Millis(0) },
            Action::Fetch { .. } => Outcome::Fetched { bytes },
            Action::Restore => Outcome::Restored,
            Action::Resume => {
                self.running.insert(task.container, at);
                let load = self.load(at);
                assert!(load.cpu.used.0 <= 50 * PERCENT, "site {at} is overcommitted: {:?}", load.cpu);
                self.input(at, Input::Load(load));
                Outcome::Resumed
            }
            Action::Fill { .. } => Outcome::Filled { bytes, late_root: root, has_lost_memory: false },
            Action::Discard | Action::Thaw | Action::Release => Outcome::Settled,
        };
        self.input(at, Input::Outcome { offer: task.offer, action: task.action, outcome });
    }

    fn append(&mut self, at: usize, message: &Message) {
        let (author, attributes) = (self.ids[at], message.attributes().clone());
        match message.untagged().clone() {
            Message::Offer(body) => {
                self.opened += 1;
                let offer = OfferId(Hash::of(&self.opened.to_be_bytes()).0);
                self.commit(Event::OfferTagged { offer, attributes: attributes.clone() });
                self.commit(Event::Opened { offer, source: author, body: body.clone(), closes: self.now });
                let auction =
                    Auction { source: author, body, attributes, bids: vec![], answered: 0, is_awarded: false };
                self.auctions.insert(offer, auction);
                self.most_open = self.most_open.max(self.auctions.values().filter(|it| !it.is_awarded).count());
            }
            Message::Bid(bid) => {
                self.auctions.get_mut(&bid.offer).unwrap().bids.push((author, bid, attributes));
                self.commit(Event::BidPlaced { bidder: author, bid });
                self.answered(bid.offer);
            }
            Message::Decline(Decline { offer, attempt: 0, reason }) => {
                self.commit(Event::Declined { offer, site: author, reason });
                self.answered(offer);
            }
            Message::Ready(ready) => self.commit(Event::Readied { offer: ready.offer, attempt: 1 }),
            Message::Receipt(receipt) => {
                let (offer, Offer { container, epoch, .. }) =
                    (receipt.offer, self.auctions[&receipt.offer].body.clone());
                self.commit(Event::Received { offer, attempt: 1, container, owner: author, epoch: epoch.next() });
            }
            Message::Done(done) => {
                self.moves.push((self.auctions.remove(&done.offer).unwrap().body.why, at));
                self.commit(Event::Closed { offer: done.offer, done });
            }
            other => panic!("site {at} appends {other:?}"),
        }
    }

    fn answered(&mut self, offer: OfferId) {
        let auction = self.auctions.get_mut(&offer).unwrap();
        auction.answered += 1;
        if auction.answered == auction.body.named.len() {
            self.close(offer);
        }
    }

    fn close(&mut self, offer: OfferId) {
        let Some(auction) = self.auctions.get_mut(&offer).filter(|auction| !auction.is_awarded) else { return };
        auction.is_awarded = true;
        if auction.bids.is_empty() {
            self.auctions.remove(&offer);
            return self.commit(Event::Ended { offer, reason: EndReason::NoBids });
        }
        let Auction { source, body, attributes, bids, .. } = &*auction;
        let bidders: Vec<_> = bids.iter().map(|(site, bid, of)| Bidder::new(*site, *bid, of, PerMille(0))).collect();
        let context = OfferContext { source: *source, body, attributes, container: Attributes::NONE };
        let (award, _) = close_by(&self.strategy, &Hash::ZERO, &offer, &context, &bidders);
        self.commit(Event::Awarded { offer, award });
    }
}
