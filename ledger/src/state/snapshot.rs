//! Encodes the whole state as a snapshot, and decodes it.
//!
//! A snapshot is the last header and the entries of all tables in key order, in chunks that each fit the codec. Its
//! content is untrusted: the decoded state must have the root in the header, and the caller must check the header
//! against a certificate.

use std::sync::Arc;

use godwit_protocol::attributes::Attributes;
use godwit_protocol::parameters::Parameters;
use godwit_protocol::policy::track_record::TrackRecord;
use godwit_protocol::record::membership::Member;
use godwit_protocol::version::{NEWEST_RULES, supports};
use godwit_protocol::{
    ClientId, ContainerId, Hash, Malformed, MeshId, OfferId, OperatorId, ProfileId, SiteId, decode, encode,
};
use serde::{Deserialize, Serialize};

use super::revisions::RevisionHistory;
use super::volumes::KeptVolume;
use super::{Auction, Author, Charter, Container, Enrollment, OfferAttributes, Phase, Seat, State, StoredProfile};
use super::{DeclaredSite, FormerValidators, Leftover, Protected, Standing, Succession, TakenOver, VoidMandates};
use crate::block::Header;
use crate::genesis::{Genesis, VersionedGenesis};

/// A chunk ends after the entry that brings it here: far below the codec's limit, since an entry is bounded by a record's
/// size and the number of bids.
const CHUNK: usize = 256 * 1024;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Head {
    mesh: MeshId,
    header: Option<Header>,
    membership_epoch: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Entry {
    Member(Member),
    Author(SiteId, Author),
    Container(Container),
    Auction(OfferId, Box<Auction>),
    Seat(SiteId, Seat),
    Rules(u16, Parameters),
    ContainerAttributes(ContainerId, Attributes),
    OfferAttributes(OfferId, OfferAttributes),
    Client(ClientId, Enrollment),
    Profile(ProfileId, Box<StoredProfile>),
    TrackRecord(SiteId, TrackRecord),
    Protected(ContainerId, Box<Protected>),
    Standing(SiteId, Standing),
    TakenOver(ContainerId, Box<TakenOver>),
    Leftover(Leftover),
    FormerValidators(FormerValidators),
    Succession(ContainerId, Box<Succession>),
    DeclaredSite(SiteId, Box<DeclaredSite>),
    VoidMandates(VoidMandates),
    FirstOperator(ContainerId, OperatorId),
    Revisions(ContainerId, RevisionHistory),
    Charter(Box<Charter>),
    Volume(Box<KeptVolume>),
    UndeclaredVolumes(SiteId),
    Fleet(Box<crate::fleet::Fleet>),
    Provider(Hash, godwit_protocol::record::user::ProviderChoice),
    Reboots(Hash, crate::reboot::Round),
    FirstSite(ContainerId, SiteId),
    Agreements(Hash, godwit_protocol::hosting::Agreements),
    InStep(ContainerId, super::InStep),
}

/// The reason why bytes are not a valid snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadSnapshot {
    /// It ends within a chunk.
    #[error("the snapshot is truncated in chunk {chunk}")]
    Cut {
        /// Counted from 0, the head.
        chunk: usize,
    },
    /// A chunk's bytes are not canonical.
    #[error("cannot decode chunk {chunk}")]
    Chunk {
        /// Counted from 0, the head.
        chunk: usize,
        /// What is wrong with it.
        #[source]
        source: Malformed,
    },
    /// It belongs to another mesh.
    #[error("the snapshot belongs to mesh {0}")]
    Mesh(MeshId),
    /// What it holds is not what its header says.
    #[error("the snapshot has state root {got}, but its header says {want}")]
    Root {
        /// The header's; the genesis state's without a header.
        want: Hash,
        /// Of what it holds.
        got: Hash,
    },
    /// It says the same in another way.
    #[error("the snapshot is not in canonical form")]
    NotCanonical,
    /// A later release wrote it.
    #[error("it follows rules {0}, and this godwit supports rules up to {NEWEST_RULES}: upgrade godwit")]
    Rules(u16),
}

impl State {
    /// The whole state in canonical chunks, each within the codec's limit: one state has one snapshot.
    ///
    /// # Panics
    /// Never: entries are bounded below the codec's limit.
    #[must_use]
    pub fn chunks(&self) -> Vec<Vec<u8>> {
        self.try_chunks().expect("entries that blocks lead to are bounded far below the codec's limit")
    }

    /// As [`State::chunks`], of a state that somebody may have made up.
    fn try_chunks(&self) -> Result<Vec<Vec<u8>>, Malformed> {
        let head =
            Head { mesh: self.mesh, header: self.header.as_deref().cloned(), membership_epoch: self.membership_epoch };
        let mut chunks = vec![encode(&head)?];
        let (mut chunk, mut size) = (Vec::new(), 0);
        for entry in self.entries() {
            size += encode(&entry)?.len();
            chunk.push(entry);
            if size >= CHUNK {
                chunks.push(encode(&chunk)?);
                (chunk, size) = (Vec::new(), 0);
            }
        }
        if !chunk.is_empty() {
            chunks.push(encode(&chunk)?);
        }
        Ok(chunks)
    }

    /// The state of a snapshot's chunks. Its header is not checked against a certificate here.
    ///
    /// # Errors
    /// [`BadSnapshot`] says what is wrong with it.
    pub fn from_chunks<T: AsRef<[u8]>>(genesis: &Genesis, chunks: &[T]) -> Result<Self, BadSnapshot> {
        let (first, rest) = chunks.split_first().ok_or(BadSnapshot::Cut { chunk: 0 })?;
        let head: Head = decode(first.as_ref()).map_err(|source| BadSnapshot::Chunk { chunk: 0, source })?;
        let versioned = VersionedGenesis::of_mesh(genesis, &head.mesh).ok_or(BadSnapshot::Mesh(head.mesh))?;
        if let Some(header) = head.header.as_ref().filter(|header| !supports(header.rules)) {
            return Err(BadSnapshot::Rules(header.rules));
        }
        let mut state = Self::founded(&versioned);
        let founding = state.root;
        for member in genesis.members.iter() {
            state.members.remove(&member.site);
            state.seats.remove(&member.site);
        }
        state.membership_epoch = head.membership_epoch;
        for (chunk, bytes) in (1..).zip(rest) {
            let entries: Vec<Entry> = decode(bytes.as_ref()).map_err(|source| BadSnapshot::Chunk { chunk, source })?;
            entries.into_iter().for_each(|entry| state.put(entry));
        }
        if !supports(state.rules()) {
            return Err(BadSnapshot::Rules(state.rules()));
        }
        state.index();
        state.seal();
        let want = head.header.as_ref().map_or(founding, |header| header.state);
        if state.root != want {
            return Err(BadSnapshot::Root { want, got: state.root });
        }
        if let Some(header) = &head.header {
            state.advance(header);
        }
        let canonical = state.try_chunks().map_err(|_| BadSnapshot::NotCanonical)?;
        let same = canonical.iter().map(Vec::as_slice).eq(chunks.iter().map(AsRef::as_ref));
        if same { Ok(state) } else { Err(BadSnapshot::NotCanonical) }
    }

    /// The whole state in canonical bytes: its chunks, each behind its length.
    ///
    /// # Panics
    /// Never: a chunk is bounded below the codec's limit.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        Self::join_chunks(&self.chunks())
    }

    /// The result of [`State::encode`], from that of [`State::chunks`].
    pub(crate) fn join_chunks(chunks: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for chunk in chunks {
            let length = u32::try_from(chunk.len()).expect("a chunk is bounded below the codec's limit");
            bytes.extend_from_slice(&length.to_le_bytes());
            bytes.extend_from_slice(chunk);
        }
        bytes
    }

    /// The state of a snapshot. Its header is not checked against a certificate here.
    ///
    /// # Errors
    /// [`BadSnapshot`] says what is wrong with it.
    pub fn decode(genesis: &Genesis, bytes: &[u8]) -> Result<Self, BadSnapshot> {
        Self::from_chunks(genesis, &split(bytes)?)
    }

    fn entries(&self) -> impl Iterator<Item = Entry> {
        let members = self.members.iter().map(|(_, member)| Entry::Member(member.clone()));
        let authors = self.authors.iter().map(|(site, author)| Entry::Author(*site, author.clone()));
        let containers = self.containers.iter().map(|(_, container)| Entry::Container(container.clone()));
        let auctions = self.auctions.iter().map(|(id, auction)| Entry::Auction(*id, Box::new(auction.clone())));
        let seats = self.seats.iter().map(|(site, seat)| Entry::Seat(*site, *seat));
        let extensions = self.extensions.is_in_force().then(|| self.extension_entries());
        members.chain(authors).chain(containers).chain(auctions).chain(seats).chain(extensions.into_iter().flatten())
    }

    fn extension_entries(&self) -> impl Iterator<Item = Entry> {
        let containers = self.extensions.containers.iter().map(|(id, of)| Entry::ContainerAttributes(*id, of.clone()));
        let offers = self.extensions.offers.iter().map(|(id, of)| Entry::OfferAttributes(*id, of.clone()));
        let clients = self.clients().map(|(id, client)| Entry::Client(*id, client.clone()));
        let (failover, trust) = (&self.extensions.failover, &self.extensions.trust);
        [Entry::Rules(self.rules(), self.parameters().clone())]
            .into_iter()
            .chain(containers)
            .chain(offers)
            .chain(clients)
            .chain(self.profiles().map(|(id, stored)| Entry::Profile(*id, Box::new(stored.clone()))))
            .chain(self.extensions.track_records.iter().map(|(site, record)| Entry::TrackRecord(*site, *record)))
            .chain(failover.protected.iter().map(|(id, protected)| Entry::Protected(*id, Box::new(protected.clone()))))
            .chain(failover.standings.iter().map(|(site, standing)| Entry::Standing(*site, standing.clone())))
            .chain(self.takeovers().map(|(id, takeover)| Entry::TakenOver(*id, Box::new(*takeover))))
            .chain(self.leftovers().copied().map(Entry::Leftover))
            .chain(self.former_validators().iter().cloned().map(Entry::FormerValidators))
            .chain(self.successions().map(|(id, succession)| Entry::Succession(*id, Box::new(succession.clone()))))
            .chain(trust.sites.iter().map(|(site, declared)| Entry::DeclaredSite(*site, Box::new(declared.clone()))))
            .chain(trust.void.iter().map(|(_, void)| Entry::VoidMandates(*void)))
            .chain(trust.first_operators.iter().map(|(id, operator)| Entry::FirstOperator(*id, *operator)))
            .chain(self.extensions.revisions.iter().map(|(id, history)| Entry::Revisions(*id, history.clone())))
            .chain((*self.charter() != Charter::default()).then(|| Entry::Charter(Box::new(self.charter().clone()))))
            .chain(self.extensions.volumes.kept.iter().map(|(_, kept)| Entry::Volume(Box::new(kept.clone()))))
            .chain(self.extensions.volumes.undeclared.iter().map(|(site, ())| Entry::UndeclaredVolumes(*site)))
            .chain(self.fleets().map(|fleet| Entry::Fleet(Box::new(fleet.clone()))))
            .chain(self.extensions.providers.iter().map(|(key, choice)| Entry::Provider(*key, choice.clone())))
            .chain(self.extensions.reboots.iter().map(|(key, round)| Entry::Reboots(*key, round.clone())))
            .chain(self.extensions.first_sites.iter().map(|(id, site)| Entry::FirstSite(*id, *site)))
            .chain(self.extensions.agreements.iter().map(|(key, all)| Entry::Agreements(*key, all.clone())))
            .chain(failover.in_step.iter().map(|(id, entry)| Entry::InStep(*id, *entry)))
    }

    fn put(&mut self, entry: Entry) {
        match entry {
            Entry::Member(member) => self.members.insert(member.site, member),
            Entry::Author(site, author) => self.authors.insert(site, author),
            Entry::Container(container) => self.containers.insert(container.register.container, container),
            Entry::Auction(id, auction) => self.auctions.insert(id, *auction),
            Entry::Seat(site, seat) => self.seats.insert(site, seat),
            Entry::Rules(rules, parameters) => {
                (self.extensions.rules, self.extensions.parameters) = (rules, Arc::new(parameters));
            }
            Entry::ContainerAttributes(id, attributes) => self.extensions.containers.insert(id, attributes),
            Entry::OfferAttributes(id, attributes) => self.extensions.offers.insert(id, attributes),
            Entry::Client(id, client) => self.extensions.clients.insert(id, client),
            Entry::Profile(id, stored) => self.extensions.profiles.insert(id, *stored),
            Entry::TrackRecord(site, record) => self.extensions.track_records.insert(site, record),
            Entry::Protected(id, protected) => self.extensions.failover.protected.insert(id, *protected),
            Entry::Standing(site, standing) => self.extensions.failover.standings.insert(site, standing),
            Entry::TakenOver(id, takeover) => self.extensions.failover.takeovers.insert(id, *takeover),
            Entry::Leftover(leftover) => self.extensions.failover.leftovers.insert(leftover.key(), leftover),
            Entry::FormerValidators(set) => Arc::make_mut(&mut self.extensions.failover.former_validators).push(set),
            Entry::Succession(id, succession) => self.extensions.failover.successions.insert(id, *succession),
            Entry::DeclaredSite(site, declared) => self.extensions.trust.sites.insert(site, *declared),
            Entry::VoidMandates(void) => self.extensions.trust.void.insert(void.key(), void),
            Entry::FirstOperator(id, operator) => self.extensions.trust.first_operators.insert(id, operator),
            Entry::Revisions(id, history) => self.extensions.revisions.insert(id, history),
            Entry::Charter(charter) => *self.charter_mut() = *charter,
            Entry::Volume(kept) => self.extensions.volumes.put(*kept),
            Entry::UndeclaredVolumes(site) => self.extensions.volumes.undeclared.insert(site, ()),
            Entry::Fleet(fleet) => self.extensions.fleets.insert(fleet.id, *fleet),
            Entry::Agreements(key, all) => self.extensions.agreements.insert(key, all),
            Entry::Provider(key, choice) => self.extensions.providers.insert(key, choice),
            Entry::Reboots(key, round) => self.extensions.reboots.insert(key, round),
            Entry::InStep(id, entry) => self.extensions.failover.in_step.insert(id, entry),
            Entry::FirstSite(id, site) => self.extensions.first_sites.insert(id, site),
        }
    }

    /// Derives the indexes. Last, from the tables: an entry that occurs twice must not leave its first form behind.
    fn index(&mut self) {
        for (id, address) in self.containers.iter().map(|(id, its)| (*id, its.register.address)).collect::<Vec<_>>() {
            if self.network_provider(&id).is_none() {
                self.addresses.insert(address, id);
            }
            self.index_name(&id);
            self.index_group(&id);
            let volumes = self.named_by(&id);
            self.extensions.volumes.index(id, &volumes);
        }
        for (id, client) in self.extensions.clients.iter() {
            self.extensions.client_addresses.insert(client.address, *id);
        }
        let bidding = self.auctions.iter().filter(|(_, auction)| auction.phase == Phase::Bidding);
        self.closing = Arc::new(bidding.map(|(id, auction)| (auction.closes, *id)).collect());
        self.elect();
    }
}

/// The chunks of a snapshot that is in one piece.
fn split(mut bytes: &[u8]) -> Result<Vec<&[u8]>, BadSnapshot> {
    let mut chunks = Vec::new();
    while !bytes.is_empty() {
        let (chunk, rest) = bytes
            .split_first_chunk::<4>()
            .and_then(|(length, rest)| rest.split_at_checked(usize::try_from(u32::from_le_bytes(*length)).ok()?))
            .ok_or(BadSnapshot::Cut { chunk: chunks.len() })?;
        chunks.push(chunk);
        bytes = rest;
    }
    Ok(chunks)
}

#[cfg(test)]
mod tests {
    use godwit_protocol::Message;
    use godwit_protocol::auction::award::{Award, Ranked};
    use godwit_protocol::codec::LIMIT;

    use super::*;
    use crate::block::Height;
    use crate::testing::{Mesh, register, site};

    fn busy() -> Mesh {
        let mut mesh = Mesh::new();
        mesh.received(1);
        mesh.awarded(2);
        mesh.offered(3);
        mesh.say(4, Message::Register(register(4)));
        mesh
    }

    fn head(snapshot: &[u8]) -> usize {
        4 + snapshot[0] as usize + 256 * snapshot[1] as usize
    }

    #[test]
    fn a_snapshot_brings_back_all_that_a_state_tells() {
        let state = busy().state;
        let back = State::decode(state.founding(), &state.encode()).expect("a snapshot");
        assert_eq!((back.root(), back.tip(), back.height()), (state.root(), state.tip(), state.height()));
        assert_eq!((back.time(), back.due(), back.mesh()), (state.time(), state.due(), state.mesh()));
        assert_eq!((back.validators(), back.validators_hash()), (state.validators(), state.validators_hash()));
        assert!(back.members().eq(state.members()));
        assert!(back.containers().eq(state.containers()));
        assert!(back.offers().eq(state.offers()));
        let genesis = Mesh::new().state;
        let again = State::decode(state.founding(), &genesis.encode()).expect("before the first block");
        assert_eq!((again.tip(), again.height()), (genesis.tip(), Height(0)));
    }

    #[test]
    fn a_snapshot_that_is_cut_or_bent_is_refused() {
        let state = busy().state;
        let snapshot = state.encode();
        let read = |bytes: &[u8]| State::decode(state.founding(), bytes);
        for end in 0..snapshot.len() {
            assert!(read(&snapshot[..end]).is_err(), "cut at {end}");
        }
        assert!(read(&[&snapshot[..], &[0]].concat()).is_err());
        for place in head(&snapshot)..snapshot.len() {
            let mut bent = snapshot.clone();
            bent[place] ^= 1 << (place % 8);
            assert!(read(&bent).is_err(), "byte {place}");
        }
    }

    #[test]
    fn a_snapshot_of_another_mesh_or_with_another_order_is_refused() {
        let state = busy().state;
        let snapshot = state.encode();
        let other = Genesis { prefix: 20, ..state.founding().clone() };
        assert_eq!(State::decode(&other, &snapshot).err(), Some(BadSnapshot::Mesh(state.mesh())));
        let entries: Vec<Entry> = state.entries().collect();
        for turned in [entries.iter().rev().cloned().collect(), [&entries[..], &entries[..1]].concat()] {
            let chunks = [state.chunks()[0].clone(), encode(&turned).expect("small")];
            assert_eq!(State::from_chunks(state.founding(), &chunks).err(), Some(BadSnapshot::NotCanonical));
        }
        let chunks = [state.chunks()[0].clone(), encode(&entries[1..].to_vec()).expect("small")];
        assert!(matches!(State::from_chunks(state.founding(), &chunks), Err(BadSnapshot::Root { .. })));
    }

    #[test]
    fn a_snapshot_of_entries_larger_than_blocks_lead_to_is_refused() {
        let mut state = busy().state;
        let auction = state.offers().next().expect("one").1.clone();
        let ranked = Ranked { site: site(1), score: i64::MAX };
        let size = encode(&ranked).expect("small").len();
        // Either fits a chunk. The first does not fill one, so the canonical form has both together.
        for (n, bytes) in [(0, CHUNK / 4 * 3), (1, LIMIT - CHUNK / 8)] {
            let award = Some(Award { ranking: vec![ranked; bytes / size] });
            state.auctions.insert(OfferId([n; 32]), Auction { award, ..auction.clone() });
        }
        state.seal();
        let header = Header { state: state.root(), ..state.header().expect("blocks").clone() };
        let head = Head { mesh: state.mesh, header: Some(header), membership_epoch: state.membership_epoch };
        let entries = state.entries().map(|entry| encode(&Vec::from([entry])).expect("fits"));
        let chunks: Vec<Vec<u8>> = std::iter::once(encode(&head).expect("small")).chain(entries).collect();
        assert_eq!(State::from_chunks(state.founding(), &chunks).err(), Some(BadSnapshot::NotCanonical));
    }

    #[test]
    fn a_large_state_travels_in_several_chunks() {
        let mut state = busy().state;
        let held = state.containers().next().expect("one").1.clone();
        for n in 0..4_000_u16 {
            let [high, low] = n.to_be_bytes();
            let mut held = held.clone();
            held.register.container.0[..2].copy_from_slice(&[low, high]);
            held.register.address.0 = [10, 77, high + 100, low].into();
            state.containers.insert(held.register.container, held);
        }
        state.index();
        state.seal();
        let header = Header { state: state.root(), ..state.header().expect("blocks").clone() };
        state.advance(&header);
        let snapshot = state.encode();
        assert!(snapshot.len() > 2 * CHUNK);
        let back = State::decode(state.founding(), &snapshot).expect("a snapshot");
        assert!(back.containers().eq(state.containers()));
        assert_eq!(back.tip(), state.tip());
    }
}
