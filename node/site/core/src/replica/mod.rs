//! Hosts the replica: its write-ahead log, its store, its timers.

mod damage;
mod provisional;
mod recovering;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::task;
use std::time::{Duration, Instant};

use anyhow::Context;
use damage::Integrity;
use ed25519_dalek::SigningKey;
use futures::ready;
use godwit_access::directory::Proof;
use godwit_config::Config;
use godwit_config::storage::layout::UNVERIFIED;
use godwit_config::storage::rebuild::UsedMark;
use godwit_config::storage::{key, rebuild};
use godwit_ledger::block::{Committed, Height};
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::record::SignedRecord;
use godwit_ledger::recover::Accepted;
use godwit_ledger::replica::{
    self, Adopted, Commit, Effect, Input, LedgerMessage, NotAppended, Offence, Replica, TimerToken,
};
use godwit_ledger::rules::BadBlock;
use godwit_ledger::state::State;
use godwit_ledger::store::{Archive, Disk, Store, StoreError};
use godwit_ledger::wal::{Wal, WalError};
use godwit_net::identity::site_of;
use godwit_net::{Endpoint, MemberInfo, MemberSet};
use godwit_options::clock::now;
use godwit_options::error::chain;
use godwit_protocol::bounded::List;
use godwit_protocol::record::evidence::Evidence;
use godwit_protocol::record::membership::Role;
use godwit_protocol::record::register::Register;
use godwit_protocol::{ClientId, ContainerId, Malformed, Millis, RecordId, SiteId, Time};
use godwit_space::retention::Retention;
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
pub use provisional::{Clash, Outcome, Provisional};
pub use recovering::Pledge;
use recovering::PledgeFile;
use tokio_util::time::DelayQueue;
use tracing::{debug, error, info, warn};

use super::clients::Clients;
use super::history::History;

/// The most blocks that are replayed at startup to rebuild the history: more than its offers span.
const PAST_MAX: u64 = 4_096;

/// The grace period in which a site may still connect under a retired key. It must suffice for the site to learn of the change,
/// even across a reboot.
const FAREWELL: Millis = Millis(600_000);

/// The most other archives to which an archive in a large mesh stays connected.
const ARCHIVES_KEPT: usize = 3;

/// The most members that [`UsedMark`] names.
const MARKED_MAX: usize = 16;

/// The warning for the operator of a validator that abstains from voting.
pub const ABSTAINS: &str = "this site follows the ledger and does not vote: its ledger was rebuilt, and it may have voted on \
     the height that is being decided. It votes again by itself after the next block that is built and committed without it";

/// A fatal error, after which the replica must stop.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the ledger's write-ahead log")]
    Wal(#[from] WalError),
    #[error("the ledger's store")]
    Store(#[from] StoreError),
    #[error("the ledger halted: {0}")]
    Halted(String),
    #[error("store the pending changes")]
    Pending(#[source] std::io::Error),
    #[error("set this archive's blocks aside before it takes a snapshot")]
    Archive(#[source] godwit_space::retention::Error),
    #[error("encode a ledger message")]
    Encode(#[from] Malformed),
}

/// The part of a replica's effect that `Ledger::perform` leaves to its caller.
pub enum Left {
    /// A block was decided, and is stored.
    Committed(Box<Commit>),
    /// A fetched snapshot has replaced the state and all blocks up to its height.
    Adopted,
    /// A record of this site will not be committed.
    Refused { id: RecordId, why: NotAppended },
    /// A record of this site is to be gossiped.
    Gossip(Box<SignedRecord>),
    /// A site violated the protocol. Holds the offence's name, as a metrics label.
    Misbehaved(&'static str),
    /// A validator equivocated. Holds the evidence to submit.
    Accuse(Box<Evidence>),
}

/// The consensus replica with its write-ahead log, block store and timers.
pub struct Ledger {
    replica: Replica,
    wal: Wal,
    store: Disk,
    integrity: Integrity,
    pub retention: Arc<Retention>,
    /// The path of [`UNVERIFIED`], until that file exists.
    unverified: Option<PathBuf>,
    timers: DelayQueue<TimerToken>,
    /// Recently retired site keys, each with the time until which it may still connect.
    given_up: BTreeMap<SiteId, Time>,
    clients: Clients,
    /// Sites that have left the mesh, and are parties of handoffs that they may finish.
    guests: BTreeSet<SiteId>,
    /// The sites that the setting `peers` names by key. A new site catches up from them, since the founders may have left.
    /// So does a site that has lost its ledger, which also knows some former members.
    introducers: Vec<SiteId>,
    provisional: Provisional,
    accepted: Accepted,
    pledge: PledgeFile,
    /// The path of [`rebuild::FORGOT`], while that file exists.
    forgot: Option<PathBuf>,
    used: UsedMark,
    /// The ledger has just been rebuilt, so the introducers are to be dismissed.
    has_caught_up: bool,
    /// Since when this archive has waited for blocks that no connected site has.
    lacks_since: Option<Instant>,
}

impl Ledger {
    /// Opens the ledger in the data directory, or creates it from the genesis. Also returns the site's current key.
    pub fn open(config: &Config, founding: &VersionedGenesis) -> anyhow::Result<(Self, SigningKey)> {
        let data = &config.data_dir;
        std::fs::create_dir_all(data).with_context(|| format!("create the data directory {}", data.display()))?;
        let (ledger, wal) =
            (data.join(godwit_config::storage::layout::LEDGER), data.join(godwit_config::storage::layout::WAL));
        let used = UsedMark::of(&config.key, &founding.mesh());
        used.notice_loss(data, now())?;
        // Create the WAL before the store, so that a store without a WAL always means that the WAL was lost.
        if !ledger.exists() {
            Wal::found(&wal)?;
        }
        let (store, state) = Disk::open(&ledger, founding)?;
        let integrity = Integrity::check(data, state.height())?;
        let key = current_key(&config.key, &state)?;
        let log = Wal::open(&wal, |entry| replica::is_over(entry, state.height()))?;
        if log.torn > 0 {
            info!(bytes = log.torn, "truncated an entry that a crash tore at the end of the write-ahead log");
        }
        let retention = Arc::new(Retention::open(config, store.pruner(state.mesh())));
        let unverified = Some(ledger.join(UNVERIFIED)).filter(|path| !path.exists());
        let archives = retention.has_duty();
        let kept = if archives { None } else { store.fetched()? };
        let trusts = replica::Config { key: key.clone(), forgot: rebuild::forgot(data)?, archives, kept };
        let replica = Replica::new(trusts, state, &log.entries)?;
        let forgot = replica.has_forgotten().then(|| data.join(rebuild::FORGOT));
        let (timers, given_up, clients) = (DelayQueue::new(), BTreeMap::new(), Clients::default());
        let named = |address: &Multiaddr| match address.iter().last()? {
            Protocol::P2p(peer) => site_of(&peer).ok(),
            _ => None,
        };
        let former_members =
            used.members().into_iter().flatten().chain(retention.others()).filter(|_| forgot.is_some());
        let introducers = config.net.peers.iter().filter_map(named).chain(former_members).collect();
        let guests = BTreeSet::new();
        let mut this = Self {
            replica,
            wal: log.wal,
            store,
            integrity,
            retention,
            unverified,
            timers,
            given_up,
            clients,
            guests,
            introducers,
            provisional: Provisional::open(data)?,
            accepted: Accepted::default(),
            pledge: PledgeFile::open(data)?,
            forgot,
            used,
            has_caught_up: false,
            lacks_since: None,
        };
        this.keep_duty();
        this.resume_recoveries(&config.key)?;
        if this.forgot.is_none() {
            this.begin_projecting();
        }
        Ok((this, key))
    }

    /// Whether this site abstains from voting, because it may have lost the record of its earlier votes.
    pub fn abstains(&self) -> bool {
        self.replica.abstains()
    }

    /// The height of the oldest block in the store.
    pub fn base(&self) -> Height {
        self.store.base()
    }

    /// Stores a decided block, then resets the write-ahead log, whose height is over.
    fn commit(&mut self, commit: &Commit) -> Result<(), Error> {
        if !self.replica.verifies_all()
            && let Some(path) = &self.unverified
        {
            match godwit_os::file::write(path, b"", godwit_os::file::WriteOptions::DURABLE) {
                Ok(()) => self.unverified = None,
                Err(error) => warn!(%error, "cannot write {}", path.display()),
            }
        }
        self.store.commit(commit)?;
        self.end_height()?;
        self.keep_duty();
        Ok(())
    }

    /// Stores a block during catch-up. A later `sync` makes the batch durable.
    fn follow(&mut self, commit: &Commit) -> Result<(), Error> {
        self.store.follow(commit)?;
        self.keep_duty();
        Ok(())
    }

    /// Makes a validator that has all blocks an archive. An archive that has taken a snapshot fetches every later block.
    fn keep_duty(&mut self) {
        let is_fit = self.unverified.is_some() && self.committed().validators().contains(&self.replica.site());
        if self.retention.has_duty() || is_fit && self.retention.take_seat(self.replica.has_forgotten()) {
            self.replica.become_archive();
        }
    }

    fn sync(&mut self) -> Result<(), Error> {
        self.store.sync()?;
        self.end_height()
    }

    fn adopt(&mut self, adopted: &Adopted) -> Result<(), Error> {
        self.retention.skip_to(adopted.state.height(), || self.store.adopt(adopted)).map_err(Error::Archive)??;
        self.keep_duty();
        self.end_height()
    }

    /// The state that this site acts on: the committed one with its pending changes.
    pub fn state(&self) -> &State {
        self.provisional.state().unwrap_or(self.replica.state())
    }

    /// The state after the last block. Handoffs, leases and proofs go by it.
    pub fn committed(&self) -> &State {
        self.replica.state()
    }

    pub const fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Whether this site has all blocks, has verified them, and keeps them.
    pub fn is_archive(&self) -> bool {
        self.unverified.is_some() && self.retention.is_whole() && self.replica.has_its_past()
    }

    fn patience(&self) -> Option<Duration> {
        self.retention.patience(self.committed().height(), self.replica.lost_at() == Some(rebuild::UNDATED))
    }

    pub fn step(&mut self, now: Time, input: Input) -> Vec<Effect> {
        if let Input::Message { from, message: LedgerMessage::Pruned { base } } = &input {
            self.retention.hear_base(*from, *base);
        }
        self.lacks_since = self.replica.lacks_archive().then(|| self.lacks_since.unwrap_or_else(Instant::now));
        if self.lacks_since.is_some_and(|since| self.patience().is_some_and(|wait| since.elapsed() > wait)) {
            info!("no connected site has the old blocks: fetching a snapshot");
            self.replica.give_up_archive();
        }
        let height = self.committed().height();
        let effects = self.replica.step(now, input);
        if self.committed().height() != height {
            self.provisional.project(self.replica.state(), self.replica.site());
        }
        effects
    }

    /// Brings the files beside the store up to date with the replica. Call it once a step's effects are performed.
    pub fn save(&mut self) -> Result<(), Error> {
        let forgot = self.forgot.take_if(|_| !self.replica.has_forgotten());
        let has_recovered = self.pledge.get().is_some() && !self.replica.is_pledged();
        if forgot.is_none() && !has_recovered && !self.provisional.is_unsaved() {
            return Ok(());
        }
        // Each of these files may lose an entry only once the block that ends it is durable.
        self.store.sync()?;
        self.has_caught_up |= forgot.is_some();
        drop(forgot.map(std::fs::remove_file));
        if has_recovered {
            drop(self.pledge.set(None));
        }
        self.provisional.save().map_err(Error::Pending)
    }

    /// Whether the record is pending in this replica's mempool.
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

    /// The proof of a stored state. None if its last block is not stored, as after a fetched snapshot.
    pub fn proof(&self, state: &State) -> Result<Option<Proof>, StoreError> {
        let Some(Committed { certificate, .. }) = self.store.block(state.height())? else { return Ok(None) };
        Ok(Some(Proof { chain: self.store.lineage(state.height())?, certificate }))
    }

    /// Rebuilds the history at startup, from the most recent stored blocks and the current state.
    pub fn tell_past(&self, history: &mut History) {
        let tip = self.state().height().0;
        for height in tip.saturating_sub(PAST_MAX) + 1..=tip {
            let Some(committed) = self.integrity.tolerate(self.store.block(Height(height))).flatten() else { continue };
            history.note_records(&committed.block);
            for event in self.integrity.tolerate(self.store.events(Height(height))).unwrap_or_default() {
                history.committed(committed.block.header.time, &event);
            }
        }
        for (id, auction) in self.committed().offers() {
            history.stands(*id, auction);
        }
        for (id, known) in self.state().containers() {
            history.name_container(*id, known.register.name.as_str());
        }
    }

    /// Stays connected to these sites of a large mesh, and to the introducers until this site is a member.
    pub fn keep(&self, net: &Endpoint, mut sites: Option<BTreeSet<SiteId>>) {
        if let Some(sites) = sites.as_mut().filter(|_| self.needs_introducers()) {
            sites.extend(&self.introducers);
        }
        // An archive without a seat need not be a neighbour, and only archives have old blocks.
        if let Some(sites) = sites.as_mut().filter(|_| self.retention.has_duty() && self.patience().is_some()) {
            let serves = |site: &SiteId| self.state().member(site).is_some_and(|it| it.role != Role::Observer);
            sites.extend(self.retention.others().into_iter().filter(serves).take(ARCHIVES_KEPT));
        }
        net.keep(sites);
    }

    fn needs_introducers(&self) -> bool {
        self.replica.has_forgotten() || self.state().member(&self.replica.site()).is_none()
    }

    /// As [`Self::keep`], for the sites that the replica needs.
    pub fn keep_needed(&self, net: &Endpoint) {
        self.keep(net, self.state().neighbourhood_bound().map(|_| self.replica.needed_sites(now())));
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
        let parties =
            self.committed().offers().flat_map(|(_, auction)| [Some(auction.source), auction.winner()]).flatten();
        self.guests = parties.filter(|site| !members.contains_key(site)).collect();
        let introducers = if self.needs_introducers() { &self.introducers[..] } else { &[] };
        if !self.replica.has_forgotten() {
            let others = members.keys().filter(|site| !self.state().validators().contains(site));
            let known = self.state().validators().iter().chain(others).copied();
            self.used.write(
                known.filter(|site| *site != net.site() && !self.state().is_banned(site)).take(MARKED_MAX).collect(),
            );
        }
        for guest in self.guests.iter().chain(self.given_up.keys()).chain(introducers) {
            members.entry(*guest).or_insert(MemberInfo { role: Role::Observer, addresses: Vec::new() });
        }
        members.retain(|site, _| !self.state().is_banned(site));
        net.admit(members);
    }

    /// Starts the grace period of former members that were parties to a handoff, so that they learn of an offer's end before they
    /// are disconnected. Returns whether there were any.
    pub fn dismiss_guests(&mut self, now: Time) -> bool {
        let guests = std::mem::take(&mut self.guests);
        let any = !guests.is_empty();
        guests.into_iter().for_each(|guest| self.give_up(now, guest));
        any
    }

    /// Starts the grace period of a retired key, in which its site can still follow the ledger and learn of the change.
    pub fn give_up(&mut self, now: Time, key: SiteId) {
        self.given_up.insert(key, now.after(FAREWELL));
    }

    /// Drops the retired keys whose grace period is over. Returns whether `admit` must run again.
    pub fn has_ended(&mut self, now: Time) -> bool {
        let before = self.given_up.len();
        self.given_up.retain(|_, until| now < *until);
        std::mem::take(&mut self.has_caught_up) || self.given_up.len() < before
    }

    /// Admits signal reports from the clients of all registered containers.
    pub fn admit_clients(&mut self, net: &Endpoint) {
        for (container, known) in self.state().clone().containers() {
            net.admit_clients(self.clients.came(*container, &known.register.clients));
        }
    }

    /// Admits signal reports from the clients of a newly registered container.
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

    /// Stops admitting the clients of a retired container, unless another container names them.
    pub fn container_went(&mut self, net: &Endpoint, container: &ContainerId) {
        net.dismiss_clients(self.clients.went(container));
    }
}

impl Ledger {
    /// Performs a replica's effect on the WAL, store, timers and network. Returns the part that the caller must handle.
    pub fn perform(&mut self, net: &Endpoint, effect: Effect) -> Result<Option<Left>, Error> {
        if let Effect::ServeBlocks { to, .. } | Effect::ServeSnapshot { to, .. } | Effect::ServeChunk { to, .. } =
            &effect
        {
            net.keep_briefly(to);
        }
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
            Effect::ServeBlocks { to, from, most } => {
                // The peer asks another site for a rotten block. After any other failure it gets no answer, and asks again.
                let read = self.store.answer(from, most);
                let rotten = read.as_ref().is_err_and(StoreError::is_loss);
                let pruned = rotten.then(|| LedgerMessage::Pruned { base: from.max(Height(1)).next() });
                if let Some(answer) = self.integrity.tolerate(read).or(pruned) {
                    post(net, &[to], &answer)?;
                }
            }
            Effect::ServeSnapshot { to, trusted } => {
                let offer = self.integrity.tolerate(self.store.offer(trusted)).flatten();
                post(net, &[to], &LedgerMessage::Snapshot(offer.map(Box::new)))?;
            }
            Effect::ServeChunk { to, height, index } => {
                let bytes =
                    List::first(self.integrity.tolerate(self.store.chunk(height, index)).flatten().unwrap_or_default());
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

/// Whether an effect writes to the WAL or the store.
pub const fn takes_disk_space(effect: &Effect) -> bool {
    use Effect::{Adopt, Commit, DropDownload, Follow, KeepChunk, KeepOffer, WalAppend};
    matches!(effect, WalAppend(_) | Commit(_) | Follow(_) | Adopt(_) | KeepOffer(_) | KeepChunk { .. } | DropDownload)
}

/// Reads the site's key. If the ledger has committed a rotation to the pending key, installs and returns that one.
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
    // Log before sending: in a system call trace, this line shows that the WAL was synced before the message left.
    debug!(message = message.name(), sites = to.len(), "ledger.publish");
    for site in to {
        if let Err(error) = net.send_ledger(*site, &bytes) {
            debug!(to = %site.short(), message = message.name(), %error, "cannot send a ledger message");
        }
    }
    Ok(())
}

/// The log message for an offence. Clock skew is not called misbehaviour, because this site's own clock may be wrong.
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
