//! A stream of handoffs' records between members that are only keys: offer, bid, two declines, ready, receipt and done.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use godwit_ledger::record::{SignedRecord, record_id};
use godwit_ledger::replica::MAX_RECORDS_SENT;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::container::{Image, MAX_CPU_FEATURES, Needs};
use godwit_protocol::handoff::yield_::Yield;
use godwit_protocol::policy::cpu_features;
use godwit_protocol::record::done::{Done, Spans};
use godwit_protocol::record::offer::Offer;
use godwit_protocol::record::receipt::{Ready, Receipt};
use godwit_protocol::record::register::Register;
use godwit_protocol::{Bytes, Epoch, Hash, Message, Millis, OfferId, Signed};
use godwit_tests::wait::LONG;
use tokio::time::Instant;

use crate::ledger::words;
use crate::ledger::writer::Writer;

/// The members that a handoff needs: the source, and the three that it names.
pub const PARTIES: u8 = 4;

/// The registrations that are under way at once.
const REGISTERING: usize = 512;

/// A container that can move.
#[derive(Clone, Copy, Debug)]
struct Owned {
    number: u32,
    owner: usize,
    epoch: u64,
}

/// What was committed in one run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Committed {
    pub handoffs: u32,
    pub records: u32,
    pub blocks: u32,
}

pub struct Stream {
    pub writer: Writer,
    idle: VecDeque<Owned>,
    /// With the answers that each offer has.
    moving: HashMap<OfferId, (Owned, u8)>,
    /// The CPU features that an offer of this machine needs.
    features: List<Text<24>, MAX_CPU_FEATURES>,
}

impl Stream {
    pub async fn new(writer: Writer) -> Self {
        let platform = godwit_containers::monitor::platform::platform("false".as_ref()).await;
        let is_needed = |flag: &&Text<24>| cpu_features::is_needed(platform.architecture.as_str(), flag.as_str());
        let features = List::first(platform.cpu_features.iter().filter(is_needed).cloned());
        Self { writer, idle: VecDeque::new(), moving: HashMap::new(), features }
    }

    /// Registers a vehicle's container for each number.
    pub async fn register(&mut self, mut numbers: Range<u32>) -> Result<()> {
        let (mut waiting, members) = (0, self.writer.keys().len());
        while waiting > 0 || !numbers.is_empty() {
            while waiting + MAX_RECORDS_SENT <= REGISTERING && !numbers.is_empty() {
                let mut records = Vec::new();
                for number in numbers.by_ref().take(MAX_RECORDS_SENT) {
                    let owner = number as usize % members;
                    records.push(self.writer.sign(owner, registration(number))?.into_signed());
                    self.idle.push_front(Owned { number, owner, epoch: 1 });
                }
                waiting += records.len();
                self.writer.send(&records)?;
            }
            let committed = self.writer.block_within(LONG).await?.context("the registrations are not committed")?;
            waiting -=
                committed.block.records.iter().filter(|its| matches!(its.body.message, Message::Register(_))).count();
        }
        Ok(())
    }

    /// Begins `rate` handoffs a second for a time, and waits for their ends.
    pub async fn run(&mut self, rate: u32, span: Duration) -> Result<Committed> {
        let (began, mut begun, mut all) = (Instant::now(), 0, Committed::default());
        while began.elapsed() < span || !self.moving.is_empty() {
            ensure!(began.elapsed() < span + LONG, "{} handoffs do not end", self.moving.len());
            let mut records = Vec::new();
            let due = |begun: u32| Duration::from_secs(begun.into()) / rate;
            while due(begun) <= began.elapsed().min(span)
                && let Some(container) = self.idle.pop_front()
            {
                records.extend(self.open(container)?);
                begun += 1;
            }
            self.writer.send(&records)?;
            let wait = due(begun).saturating_sub(began.elapsed()).max(Duration::from_millis(2));
            let Some(committed) = self.writer.block_within(wait).await? else { continue };
            all.blocks += 1;
            records.clear();
            for record in committed.block.records.iter() {
                all.records += 1;
                all.handoffs += u32::from(matches!(record.body.message, Message::Done(_)));
                records.extend(self.answer(&record.body.message)?);
            }
            self.writer.send(&records)?;
        }
        Ok(all)
    }

    /// The offer of a container, and its answers.
    fn open(&mut self, container: Owned) -> Result<Vec<SignedRecord>> {
        let members = self.writer.keys().len();
        let named = [1, 2, 3].map(|ahead| (container.owner + ahead) % members);
        let Message::Offer(offer) = words::offer(container.number, &named.map(|place| self.writer.author(place)))
        else {
            anyhow::bail!("not an offer");
        };
        let needs = Needs { cpu_features: self.features.clone(), ..offer.needs };
        let offer = Offer { epoch: Epoch(container.epoch), needs, ..offer };
        let offer = self.writer.sign(container.owner, Message::Offer(offer))?;
        let id = OfferId::from(record_id(&self.writer.mesh(), &offer)?);
        self.moving.insert(id, (container, 0));
        let mut records = vec![offer.into_signed()];
        for (by, answer) in named.into_iter().zip([words::bid(id), words::decline(id), words::decline(id)]) {
            records.push(self.writer.sign(by, answer)?.into_signed());
        }
        Ok(records)
    }

    /// The target's next record after one that was committed.
    fn answer(&mut self, message: &Message) -> Result<Option<SignedRecord>> {
        let Some(offer) = message.offer() else { return Ok(None) };
        let Some((container, answers)) = self.moving.get_mut(&offer) else { return Ok(None) };
        let keys = self.writer.keys();
        let (container, target) = (*container, (container.owner + 1) % keys.len());
        let next = match message {
            Message::Bid(_) | Message::Decline(_) => {
                *answers += 1;
                (*answers == PARTIES - 1).then_some(Message::Ready(Ready { offer, attempt: 1 }))
            }
            Message::Ready(_) => {
                let (target, epoch) = (self.writer.author(target), Epoch(container.epoch));
                let body = Yield {
                    offer,
                    attempt: 1,
                    target,
                    epoch,
                    root: Hash::ZERO,
                    freeze_ms: Millis(20),
                    collect_ms: Millis(5),
                };
                let yielded = Signed::sign(&self.writer.mesh(), &keys[container.owner], body)?.into_signed();
                Some(Message::Receipt(Receipt { offer, attempt: 1, yielded }))
            }
            Message::Receipt(_) => Some(Message::Done(Done {
                offer,
                spans: Spans::default(),
                bytes: Bytes(1 << 20),
                late_root: Hash::ZERO,
            })),
            _ => {
                self.moving.remove(&offer);
                self.idle.push_back(Owned { owner: target, epoch: container.epoch + 1, ..container });
                None
            }
        };
        next.map(|message| Ok(self.writer.sign(target, message)?.into_signed())).transpose()
    }
}

/// With one client, and an image name of a usual length.
fn registration(number: u32) -> Message {
    match words::register(number) {
        Message::Register(register) => Message::Register(Register {
            clients: List::first(register.clients.first().copied()),
            image: Image { reference: Text::clipped("registry.example/fleet/perception:1.4"), ..register.image },
            ..register
        }),
        other => other,
    }
}
