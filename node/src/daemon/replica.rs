//! Hosts the replica: its write-ahead log, its store, its timers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::task;
use std::time::Duration;

use anyhow::Context;
use ed25519_dalek::SigningKey;
use futures::ready;
use godwit_access::directory::Proof;
use godwit_ledger::block::{Committed, Height};
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::record::SignedRecord;
use godwit_ledger::replica::{
    self, Adopted, Commit, Effect, Input, LedgerMessage, NotAppended, Offence, Replica, TimerToken,
};
use godwit_ledger::rules::BadBlock;
use godwit_ledger::state::State;
use godwit_ledger::store::{Archive, Disk, Store, StoreError};
use godwit_ledger::wal::{Wal, WalError};
use godwit_net::identity::site_of;
use godwit_net::{Endpoint, MemberInfo, MemberSet};
use godwit_protocol::bounded::List;
use godwit_protocol::record::evidence::Evidence;
use godwit_protocol::record::membership::Role;
use godwit_protocol::record::register::Register;
use godwit_protocol::{ClientId, ContainerId, Malformed, Millis, RecordId, SiteId, Time};
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
use tokio_util::time::DelayQueue;
use tracing::{debug, error, info, warn};

use super::clients::Clients;
use super::history::History;
use crate::clock::now;
use crate::config::Config;
use crate::error::chain;
use crate::storage::{key, rebuild};

/// How many blocks are read again at the start for what the history remembers: its offers' and more.
const PAST_MAX: u64 = 10_000;

/// How long a site may still connect under a key that it has given up: until it has heard so itself, even if it was down for
/// a restart of its machine.
const FAREWELL: Millis = Millis(600_000);
/// Told to the operator of a site that does not vote.
pub const ABSTAINS: &str = "this site follows the ledger and does not vote: its ledger was rebuilt, and it may have voted on \
     the height that is being decided. It votes again by itself after the next block that is built and committed without it";

/// Told to the operator of a site that takes no part in handoffs.
pub const UNAWARE: &str = "this site may have missed what the others decided: its containers keep running, but it \
     takes no part in handoffs until the others have reported their height and it has caught up";

/// Why the replica must not go on.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the fields are what the messages say
pub enum Error {
    #[error("the ledger's write-ahead log")]
    Wal(#[from] WalError),
    #[error("the ledger's store")]
    Store(#[from] StoreError),
    #[error("the ledger halted: {0}")]
    Halted(String),
    #[error("encode a ledger message")]
    Encode(#[from] Malformed),
}

/// What a replica wants of its host.
pub enum Left {
    /// A block was decided, and is stored.
    Committed(Box<Commit>),
    /// A state that was fetched has taken the place of all blocks up to it.
    Adopted,
    /// A record of this site will not be committed.
    Refused { id: RecordId, why: NotAppended },
    /// A record of this site is to be gossiped.
    Gossip(Box<SignedRecord>),
    /// A site did what a correct one does not: what, for metrics.
    Misbehaved(&'static str),
    /// A validator contradicted itself.
    Accuse(Box<Evidence>),
}

/// The replica with what it writes to.
pub struct Ledger {
    replica: Replica,
    wal: Wal,
    store: Disk,
    /// How many blocks to keep; none: all.
    retain: Option<u64>,
    timers: DelayQueue<TimerToken>,
    /// Keys that were given up lately, and until when they may connect.
    given_up: BTreeMap<SiteId, Time>,
    clients: Clients,
    /// Sites that have left the mesh, and are parties of handoffs that they may finish.
    guests: BTreeSet<SiteId>,
    /// The sites that the setting `peers` names by key. A new site catches up from them, since the founders may have left.
    introducers: Vec<SiteId>,
}

impl Ledger {
    /// Opens what a data folder holds, or founds the ledger there; with the key that the ledger knows the site by.
    pub fn open(config: &Config, founding: &VersionedGenesis) -> anyhow::Result<(Self, SigningKey)> {
        let data = &config.data_dir;
        std::fs::create_dir_all(data).with_context(|| format!("create the data directory {}", data.display()))?;
        let (ledger, wal) = (data.join(crate::storage::layout::LEDGER), data.join(crate::storage::layout::WAL));
        // The log is made before the ledger: a ledger without one has lost it.
        if !ledger.exists() {
            Wal::found(&wal)?;
        }
        let (store, state) = Disk::open_versioned(&ledger, founding)?;
        let key = current_key(&config.key, &state)?;
        let log = Wal::open(&wal, |entry| replica::is_over(entry, state.height()))?;
        if log.torn > 0 {
            info!(bytes = log.torn, "truncated an entry that a crash tore at the end of the write-ahead log");
        }
        let archives = config.retain.is_none();
        let kept = if archives { None } else { store.fetched()? };
        let trusts = replica::Config { key: key.clone(), forgot: rebuild::forgot(data)?, archives, kept };
        let replica = Replica::new(trusts, state, &log.entries)?;
        if replica.abstains() {
            warn!("{ABSTAINS}");
        }
        let (timers, given_up, clients) = (DelayQueue::new(), BTreeMap::new(), Clients::default());
        let named = |address: &Multiaddr| match address.iter().last()? {
            Protocol::P2p(peer) => site_of(&peer).ok(),
            _ => None,
        };
        let (guests, introducers) = (BTreeSet::new(), config.net.peers.iter().filter_map(named).collect());
        let (wal, retain) = (log.wal, config.retain);
        Ok((Self { replica, wal, store, retain, timers, given_up, clients, guests, introducers }, key))
    }

    /// Whether all that this site can have acted on is known here.
    pub fn is_current(&self) -> bool {
        self.replica.is_current()
    }

    /// Whether this site does not vote because it may have forgotten what it said.
    pub fn abstains(&self) -> bool {
        self.replica.abstains()
    }

    /// The first block that is kept here.
    pub fn base(&self) -> Height {
        self.store.base()
    }

    /// Stores a block that was decided; the write-ahead log is of no use then.
    fn commit(&mut self, commit: &Commit) -> Result<(), Error> {
        self.store.commit(commit)?;
        self.wal.reset()?;
        self.prune()
    }

    /// Stores one of many blocks that were decided long ago.
    fn follow(&mut self, commit: &Commit) -> Result<(), Error> {
        self.store.follow(commit)?;
        self.prune()
    }

    fn prune(&mut self) -> Result<(), Error> {
        let Some(retain) = self.retain else { return Ok(()) };
        Ok(self.store.prune(self.replica.state().mesh(), retain)?)
    }

    fn sync(&mut self) -> Result<(), Error> {
        self.store.sync()?;
        Ok(self.wal.reset()?)
    }

    fn adopt(&mut self, adopted: &Adopted) -> Result<(), Error> {
        self.store.adopt(adopted)?;
        Ok(self.wal.reset()?)
    }

    pub fn state(&self) -> &State {
        self.replica.state()
    }

    pub fn step(&mut self, now: Time, input: Input) -> Vec<Effect> {
        self.replica.step(now, input)
    }

    /// Whether a record waits for a block here.
    pub fn knows(&self, record: &SignedRecord) -> bool {
        self.replica.knows(record)
    }

    pub fn poll_timer(&mut self, context: &mut task::Context<'_>) -> task::Poll<Option<TimerToken>> {
        task::Poll::Ready(
            ready!(self.timers.poll_expired(context)).map(tokio_util::time::delay_queue::Expired::into_inner),
        )
    }

    /// The store, for readers on other threads.
    pub fn archive(&self) -> Archive {
        self.store.archive()
    }

    /// The proof of the present state. None while its last block is not stored, as after a fetched snapshot.
    pub fn proof(&self) -> Result<Option<Proof>, StoreError> {
        let height = self.state().height();
        let Some(Committed { certificate, .. }) = self.store.block(height)? else { return Ok(None) };
        Ok(Some(Proof { chain: self.store.lineage(height)?, certificate }))
    }

    /// Tells what has happened so far, as far as it is remembered.
    pub fn tell_past(&self, history: &mut History) -> Result<(), StoreError> {
        let tip = self.state().height().0;
        for height in tip.saturating_sub(PAST_MAX) + 1..=tip {
            let Some(committed) = self.store.block(Height(height))? else { continue };
            for event in self.store.events(Height(height))? {
                history.committed(committed.block.header.time, &event);
            }
        }
        for (id, auction) in self.state().offers() {
            history.stands(*id, auction);
        }
        for (id, known) in self.state().containers() {
            history.name_container(*id, known.register.name.as_str());
        }
        Ok(())
    }

    /// Lets the ledger's members connect, and remembers their names.
    pub fn admit(&mut self, net: &Endpoint, history: &mut History) {
        let mut members = MemberSet::new();
        for member in self.state().members() {
            history.name_site(member.site, member.name.as_str());
            let addresses = member.addresses.iter().filter_map(|text| match text.as_str().parse() {
                Ok(address) => Some(address),
                Err(error) => {
                    warn!(member = %member.name, address = %text, %error, "ignoring a member's invalid address");
                    None
                }
            });
            members.insert(member.site, MemberInfo { role: member.role, addresses: addresses.collect() });
        }
        let parties = self.state().offers().flat_map(|(_, auction)| [Some(auction.source), auction.winner()]).flatten();
        self.guests = parties.filter(|site| !members.contains_key(site)).collect();
        let introducers = if members.contains_key(&net.site()) { &[][..] } else { &self.introducers };
        for guest in self.guests.iter().chain(self.given_up.keys()).chain(introducers) {
            members.entry(*guest).or_insert(MemberInfo { role: Role::Observer, addresses: Vec::new() });
        }
        net.admit(members);
    }

    /// An offer has ended. Who has left the mesh and was a party of one hears so before it is cut off; whether there is any.
    pub fn dismiss_guests(&mut self, now: Time) -> bool {
        let guests = std::mem::take(&mut self.guests);
        let any = !guests.is_empty();
        guests.into_iter().for_each(|guest| self.give_up(now, guest));
        any
    }

    /// A site has given a key up. It may follow under it until it knows so.
    pub fn give_up(&mut self, now: Time, key: SiteId) {
        self.given_up.insert(key, now.after(FAREWELL));
    }

    /// Whether the time of a key that was given up is over, so that others are admitted than before.
    pub fn has_ended(&mut self, now: Time) -> bool {
        let before = self.given_up.len();
        self.given_up.retain(|_, until| now < *until);
        self.given_up.len() < before
    }

    /// Lets the clients of all live containers report.
    pub fn admit_clients(&mut self, net: &Endpoint) {
        for (container, known) in self.replica.state().containers() {
            net.admit_clients(self.clients.came(*container, &known.register.clients));
        }
    }

    /// Lets the clients of a container that was registered report.
    pub fn container_came(&mut self, net: &Endpoint, register: &Register) {
        net.admit_clients(self.clients.came(register.container, &register.clients));
    }

    /// Lets a container's new clients report in place of its former ones. Those that stay keep their connections.
    pub fn bind_clients(&mut self, net: &Endpoint, container: ContainerId, clients: &[ClientId]) {
        let mut former = self.clients.went(&container);
        former.retain(|client| !clients.contains(client));
        net.admit_clients(self.clients.came(container, clients));
        net.dismiss_clients(former);
    }

    /// Lets the clients of a container that was retired report no more, unless another one names them.
    pub fn container_went(&mut self, net: &Endpoint, container: &ContainerId) {
        net.dismiss_clients(self.clients.went(container));
    }
}

impl Ledger {
    /// Does what the replica wants, as far as log, store, timers and network go; what is left is its host's.
    pub fn perform(&mut self, net: &Endpoint, effect: Effect) -> Result<Option<Left>, Error> {
        match effect {
            Effect::WalAppend(entry) => self.wal.append(&entry)?,
            Effect::WalSync => self.wal.sync()?,
            Effect::Send { to, message } => post(net, &[to], &message)?,
            Effect::Announce { to, message } => post(net, &to, &message)?,
            Effect::Broadcast(message) => {
                let validators = self.state().validators().iter().copied();
                let others: Vec<SiteId> = validators.filter(|site| *site != net.site()).collect();
                post(net, &others, &message)?;
            }
            Effect::SetTimer { token, after } => {
                self.timers.insert(token, Duration::from_millis(after.0));
            }
            Effect::CancelTimers => self.timers.clear(),
            Effect::Commit(commit) => {
                self.commit(&commit)?;
                return Ok(Some(Left::Committed(commit)));
            }
            Effect::Follow(commit) => {
                self.follow(&commit)?;
                return Ok(Some(Left::Committed(commit)));
            }
            Effect::StoreSync => self.sync()?,
            Effect::Adopt(adopted) => {
                self.adopt(&adopted)?;
                return Ok(Some(Left::Adopted));
            }
            Effect::KeepOffer(offer) => self.store.keep_offer(&offer)?,
            Effect::KeepChunk { index, bytes } => self.store.keep_chunk(index, &bytes)?,
            Effect::DropDownload => self.store.drop_download()?,
            Effect::ServeBlocks { to, from, most } => post(net, &[to], &self.store.answer(from, most)?)?,
            Effect::ServeSnapshot { to, trusted } => {
                let offer = self.store.offer(trusted)?;
                post(net, &[to], &LedgerMessage::Snapshot(offer.map(Box::new)))?;
            }
            Effect::ServeChunk { to, height, index } => {
                let bytes = List::first(self.store.chunk(height, index)?.unwrap_or_default());
                post(net, &[to], &LedgerMessage::Chunk { height, index, bytes })?;
            }
            Effect::Refused { id, why } => return Ok(why.is_final(now()).then_some(Left::Refused { id, why })),
            Effect::Gossip(record) => return Ok(Some(Left::Gossip(Box::new(record)))),
            Effect::Misbehaved { what: Offence::BadCommitted { source: source @ BadBlock::Rules(_), .. }, .. } => {
                warn!(why = %source, "this site cannot follow the next block");
            }
            Effect::Misbehaved { site, what } => {
                warn!(site = %site.short(), what = chain(&what), "{}", offence_message(&what));
                return Ok(Some(Left::Misbehaved(what.name())));
            }
            Effect::Accuse(evidence) => return Ok(Some(Left::Accuse(evidence))),
            Effect::Halt { why } => {
                error!(%why, "the ledger halted");
                return Err(Error::Halted(why));
            }
        }
        Ok(None)
    }
}

/// The site's key, or the one that waits beside it if the ledger has put that in its place.
fn current_key(path: &Path, state: &State) -> anyhow::Result<SigningKey> {
    let is_member = |key: &SigningKey| state.member(&key.verifying_key().into()).is_some();
    let (key, next) = (key::read(path)?, key::next_of(path));
    if is_member(&key) || !next.exists() || !is_member(&key::read(&next)?) {
        return Ok(key);
    }
    info!(key = %path.display(), "installed the new key; the old one is kept beside it");
    Ok(key::succeed(path)?)
}

fn post(net: &Endpoint, to: &[SiteId], message: &LedgerMessage) -> Result<(), Error> {
    let bytes = message.encode()?.into();
    // Before it is handed over: a trace of system calls shows by this line that what it rests on was synced.
    debug!(message = message.name(), sites = to.len(), "ledger.publish");
    for site in to {
        if let Err(error) = net.send_ledger(*site, &bytes) {
            debug!(to = %site.short(), message = message.name(), %error, "cannot send a ledger message");
        }
    }
    Ok(())
}

/// A clock that differs may be this site's own, and shows no bad intent.
fn offence_message(offence: &Offence) -> &'static str {
    match offence {
        Offence::Clock { .. } => "the clocks of this site and of a validator differ; run a time service on both",
        _ => "misbehaviour",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_validator_whose_clock_differs_is_not_accused() {
        let clock = Offence::Clock { got: Time(0), now: Time(520) };
        assert!(offence_message(&clock).contains("time service"));
        assert_eq!(offence_message(&Offence::OtherBlock), "misbehaviour");
    }
}
