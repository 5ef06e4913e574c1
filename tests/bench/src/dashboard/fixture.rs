//! A real site on a generated ledger of 200 sites and 5,000 containers, with the gossip of the 199 others.
//!
//! The others exist only as keys. One endpoint relays their signed capacities and announcements, at the default interval.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ed25519_dalek::SigningKey;
use godwit_config::storage::layout::{LEDGER, WAL};
use godwit_ledger::block::{Certificate, Committed, Height, precommit_bytes};
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::record::{Record, record_id};
use godwit_ledger::replica::Commit;
use godwit_ledger::rules::build;
use godwit_ledger::state::State;
use godwit_ledger::store::Disk;
use godwit_ledger::wal::Wal;
use godwit_net::{Endpoint, MemberInfo, NetConfig};
use godwit_options::clock::now;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::capacity::{Capacity, Platform, Share};
use godwit_protocol::handoff::yield_::Yield;
use godwit_protocol::operator::Home;
use godwit_protocol::record::done::{Done, Spans};
use godwit_protocol::record::membership::Role;
use godwit_protocol::record::receipt::{Ready, Receipt};
use godwit_protocol::signed::sign_bytes;
use godwit_protocol::vehicle::{Coverage, Position};
use godwit_protocol::version::{Announcement, NEWEST_RULES, SiteStatus, Software};
use godwit_protocol::{Address, Bytes, Epoch, Hash, Message, MilliCpu, Millis, OfferId, Signed, SiteId};
use godwit_tests::Node;
use godwit_tests::genesis::{self, Settings};

use crate::ledger::{founding, words};

pub const SITES: u32 = 200;
pub const CONTAINERS: u32 = 5_000;

/// The sites beside the real one.
const OTHERS: u32 = SITES - 1;

/// Completed handoffs in the ledger.
const HANDOFFS: u32 = 500;

/// Registrations in a block.
const BLOCK: usize = 100;

/// Each site gossips once in this time.
const GOSSIP: Duration = Duration::from_secs(5);

/// One site in so many is silent.
const SILENT_EVERY: u32 = 25;

fn key(site: u32) -> SigningKey {
    SigningKey::from_bytes(&Hash::of_parts("bench/site", &[&site.to_le_bytes()]).0)
}

fn id(key: &SigningKey) -> SiteId {
    key.verifying_key().into()
}

/// Founds the mesh with the node as its only validator, and writes its ledger. The node is not started.
pub fn found(node: &Node, settings: &Settings) -> Result<VersionedGenesis> {
    let line = |n| serde_json::to_string(&words::member(id(&key(n)), Role::Member, &format!("site-{n:03}")));
    let others = (0..OTHERS).map(line).collect::<Result<Vec<_>, _>>()?;
    genesis::found_with(std::slice::from_ref(node), &others, &["--network", words::RANGE], settings)?;
    let genesis = godwit_config::storage::genesis::load(Path::new(&node.genesis()))?;
    let data = founding::data(node)?;
    std::fs::create_dir_all(&data)?;
    Wal::found(&data.join(WAL))?;
    let (store, state) = Disk::open(&data.join(LEDGER), &genesis)?;
    let mut chain = Chain { store, state, validator: founding::key(node)?, keys: (0..OTHERS).map(key).collect() };
    for first in (0..CONTAINERS).step_by(BLOCK) {
        let registrations = (first..CONTAINERS).take(BLOCK).map(|n| chain.register(n)).collect::<Result<_>>()?;
        chain.commit(registrations)?;
    }
    (0..HANDOFFS).try_for_each(|n| chain.hand_off(n))?;
    chain.store.sync()?;
    Ok(genesis)
}

struct Chain {
    store: Disk,
    state: State,
    validator: SigningKey,
    keys: Vec<SigningKey>,
}

impl Chain {
    fn key(&self, site: u32) -> &SigningKey {
        &self.keys[(site % OTHERS) as usize]
    }

    fn register(&self, n: u32) -> Result<(u32, Message)> {
        let Message::Register(mut register) = words::register(n) else { bail!("no registration") };
        let service = ["camera", "profiler", "cache", "planner", "gateway"][n as usize % 5];
        register.name = Text::clipped(&format!("{service}-{n}"));
        register.image.reference = Text::clipped(&format!("registry.example/fleet/{service}:2.4"));
        (register.profile.cpu, register.profile.memory) = (MilliCpu(250), Bytes(128 << 20));
        register.clients = List::default();
        let home = Home { site: id(self.key(n)), mandate: None, tenant: None };
        Ok((n, Message::Register(register).with_attributes(Attributes::default().with(&home))))
    }

    /// Moves container `n` from the site that registered it to one of the next three.
    fn hand_off(&mut self, n: u32) -> Result<()> {
        let bidders = [n + 1, n + 2, n + 3];
        let named = bidders.map(|site| id(self.key(site)));
        let offer = self.commit(vec![(n, words::offer(n, &named))])?;
        self.commit(bidders.map(|site| (site, words::bid(offer))).into())?;
        let target = self.state.offer(&offer).and_then(|auction| auction.winner()).context("no winner")?;
        let winner = bidders.into_iter().find(|site| id(self.key(*site)) == target).context("a stranger won")?;
        let (freeze_ms, collect_ms) = (Millis(40 + u64::from(n % 30)), Millis(5));
        let yielded = Yield { offer, attempt: 1, target, epoch: Epoch(1), root: Hash::ZERO, freeze_ms, collect_ms };
        let yielded = Signed::sign(&self.state.mesh(), self.key(n), yielded)?.into_signed();
        let (prepare_ms, commit_ms, fill_ms, total_ms) = (Millis(700), Millis(20), Millis(200), Millis(1_000));
        let spans = Spans { prepare_ms, freeze_ms, collect_ms, commit_ms, fill_ms, total_ms, ..Spans::default() };
        for message in [
            Message::Ready(Ready { offer, attempt: 1 }),
            Message::Receipt(Receipt { offer, attempt: 1, yielded }),
            Message::Done(Done { offer, spans, bytes: Bytes(64 << 20), late_root: Hash::ZERO }),
        ] {
            self.commit(vec![(winner, message)])?;
        }
        Ok(())
    }

    /// Stores a block with one record of each of some sites. Returns the id of the first.
    fn commit(&mut self, messages: Vec<(u32, Message)>) -> Result<OfferId> {
        let (mesh, time, validator) = (self.state.mesh(), self.state.time().after(Millis(1)), id(&self.validator));
        let sign = |(site, message)| {
            let (key, expires) = (self.key(site), time.after(Millis(60_000)));
            Signed::sign(&mesh, key, Record { sequence: self.state.next_sequence(&id(key)), expires, message })
        };
        let records = messages.into_iter().map(sign).collect::<Result<Vec<_>, _>>()?;
        let first = record_id(&mesh, records.first().context("no record")?)?;
        let (block, applied, refused) = build(&self.state, validator, time, records);
        ensure!(refused.is_empty(), "a generated record is refused: {refused:?}");
        let (height, hash) = (block.header.height, block.header.hash());
        let signature = sign_bytes(&self.validator, &precommit_bytes(&mesh, height, 0, hash, validator));
        let certificate =
            Certificate { height, round: 0, block: hash, signatures: List::first([(validator, signature)]) };
        self.state = applied.state.clone();
        self.store.follow(&Commit::new(Committed { block, certificate }, applied))?;
        Ok(first.into())
    }
}

/// Gossips for all other sites, until it is dropped.
pub async fn gossip(genesis: VersionedGenesis) -> Result<()> {
    let (mesh, keys): (_, Vec<SigningKey>) = (genesis.mesh(), (0..OTHERS).map(key).collect());
    let config =
        NetConfig { key: key(1), mesh, listen: Vec::new(), peers: Vec::new(), mdns: false, reach: Default::default() };
    let (net, mut events) = Endpoint::start(config)?;
    let members = genesis.body.members.iter().map(|member| {
        let addresses = member.addresses.iter().filter_map(|address| address.as_str().parse().ok()).collect();
        (member.site, MemberInfo { role: member.role, addresses })
    });
    net.admit(members.collect());
    tokio::spawn(async move { while events.recv().await.is_some() {} });
    let mut turns = tokio::time::interval(GOSSIP / OTHERS);
    turns.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    for (sequence, (site, key)) in (1..).zip((0..).zip(&keys).cycle()) {
        turns.tick().await;
        if site % SILENT_EVERY != 0 {
            // These fail until the real site is connected.
            drop(net.publish_capacity(&Signed::sign(&mesh, key, capacity(site, sequence))?).await);
            drop(net.publish_announcement(&Signed::sign(&mesh, key, announcement(site, sequence))?).await);
        }
    }
    Ok(())
}

/// A number below `below` that depends only on its arguments.
fn draw(what: &str, site: u32, sequence: u64, below: u16) -> u16 {
    let hash = Hash::of_parts("bench/draw", &[what.as_bytes(), &site.to_le_bytes(), &sequence.to_le_bytes()]);
    u16::from_le_bytes([hash.0[0], hash.0[1]]) % below
}

fn capacity(site: u32, sequence: u64) -> Capacity {
    let percent = |what| draw(what, site, 0, 50) + draw(what, site, sequence, 6);
    Capacity {
        sequence,
        at: now(),
        address: Address([127, 0, 0, 1].into()),
        network: Text::clipped("fixture"),
        cpu: Share { total: MilliCpu(16_000), used: MilliCpu(160 * u32::from(percent("cpu"))), reserved: MilliCpu(0) },
        memory: Share { total: Bytes(25 << 30), used: Bytes(u64::from(percent("memory")) << 28), reserved: Bytes(0) },
        gpu: Share::default(),
        platform: Platform {
            architecture: Text::clipped(std::env::consts::ARCH),
            cpu_features: List::first((0..100).map(|n| Text::clipped(&format!("flag{n:03}")))),
            kernel: (6, 12),
            criu: 40_100,
        },
        accepting: true,
        height: Height(0),
        relays: List::default(),
    }
}

/// The sites lie in the plain of the Po.
fn announcement(site: u32, sequence: u64) -> Announcement {
    let offset = |what, below| i32::from(draw(what, site, 0, below)) * 10_000;
    let position = Position { lat_e7: 445_000_000 + offset("lat", 1_200), lon_e7: 80_000_000 + offset("lon", 4_000) };
    let attributes = Attributes::default()
        .with(&Software { version: Text::clipped(env!("CARGO_PKG_VERSION")), newest_rules: NEWEST_RULES })
        .with(&SiteStatus { rules: NEWEST_RULES, draining: false, engine_absent: false })
        .with(&Coverage { position: Some(position), ..Coverage::default() });
    Announcement { sequence, attributes }
}
