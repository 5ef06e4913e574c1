//! The replicated state: members, containers with their owners and epochs, open offers.
//!
//! Invariant: two states with the same root behave the same. The indexes are outside the root and derived from it.
//! Invariant: a [`State`] is always sealed: its root is that of its content. Only one with [pending changes](crate::pending) keeps
//! the root of its last block.
//! Invariant: a block's work does not grow with the state.

mod agreements;
mod auction;
mod author;
mod by_site;
mod charter;
mod extensions;
mod failover;
mod fleets;
mod groups;
mod homes;
mod in_step;
mod providers;
mod recovery;
mod returns;
mod revisions;
mod roll;
mod roots;
mod seat;
mod snapshot;
mod succession;
mod table;
mod trie;
mod trust;
mod volumes;
mod work;

use std::collections::BTreeSet;
use std::sync::Arc;

use godwit_protocol::bounded::Text;
use godwit_protocol::parameters::Setting;
use godwit_protocol::record::membership::{Member, Role};
use godwit_protocol::seats::VALIDATORS;
use godwit_protocol::version::SEAT_RULES;
use godwit_protocol::{Address, ContainerId, Hash, MeshId, Millis, OfferId, SiteId, Time};

use crate::apply::Work;
use crate::block::{Header, Height};
use crate::genesis::{Genesis, VersionedGenesis};
use crate::record::{MAX_RECORD, VerifiedRecord, measure};
use crate::refusal::Refusal;

pub use auction::{Auction, Container, Phase};
pub use author::Author;
use by_site::SiteIndexes;
pub(crate) use charter::{Charter, Doubtful, PastRecovery};
pub(crate) use extensions::Extensions;
pub use extensions::{Enrollment, OfferAttributes, StoredProfile};
pub use failover::{FormerValidators, Leftover, Protected, Standby, StandbyAuction, Standing, TakenOver};
pub use in_step::InStep;
pub(crate) use revisions::RevisionHistory;
pub use revisions::StoredRevision;
pub(crate) use roots::Roots;
pub use seat::Seat;
pub use snapshot::BadSnapshot;
pub use succession::{Holder, MemoryLoss, OpenRecovery, Succession, Tried};
pub(crate) use table::{EntryPath, Table};
use trie::Trie;
pub(crate) use trust::{DeclaredSite, VoidMandates};
pub use volumes::{KeptVolume, VolumeOrigin, VolumeStatus, VolumeUser};
pub use work::operations;

/// The ledger's state after a block. A clone costs microseconds, because it shares unchanged data.
#[derive(Clone, Debug)]
pub struct State {
    genesis: Arc<Genesis>,
    founding_rules: u16,
    mesh: MeshId,
    /// Of the last applied block.
    header: Option<Arc<Header>>,
    tip: Hash,
    root: Hash,
    pub(crate) membership_epoch: u64,
    pub(crate) members: Table<SiteId, Member>,
    pub(crate) authors: Table<SiteId, Author>,
    pub(crate) containers: Table<ContainerId, Container>,
    pub(crate) auctions: Table<OfferId, Auction>,
    /// Of validators, and of members that were validators lately.
    pub(crate) seats: Table<SiteId, Seat>,
    pub(crate) extensions: Extensions,
    /// Index: whose address it is.
    pub(crate) addresses: Trie<Address, ContainerId>,
    /// Index: when bidding ends.
    pub(crate) closing: Arc<BTreeSet<(Time, OfferId)>>,
    by_site: Arc<SiteIndexes>,
    validators: Arc<[SiteId]>,
    validators_hash: Hash,
}

impl State {
    /// The state before the first block. The genesis is one that [`VersionedGenesis::check`] accepts.
    #[must_use]
    pub fn founded(versioned: &VersionedGenesis) -> Self {
        let genesis = &versioned.body;
        let mut members = Table::new();
        for member in genesis.members.iter() {
            members.insert(member.site, member.clone());
        }
        let mut state = Self {
            mesh: versioned.mesh(),
            genesis: Arc::new(genesis.clone()),
            founding_rules: versioned.rules,
            header: None,
            tip: Hash::ZERO,
            root: Hash::ZERO,
            membership_epoch: 0,
            members,
            authors: Table::new(),
            containers: Table::new(),
            auctions: Table::new(),
            seats: Table::new(),
            extensions: Extensions::new(versioned.rules),
            addresses: Trie::new(),
            by_site: Arc::new(SiteIndexes::new()),
            closing: Arc::default(),
            validators: Arc::default(),
            validators_hash: Hash::ZERO,
        };
        if versioned.rules >= SEAT_RULES && genesis.members.len() == 1 {
            let setting = Setting { key: Text::clipped(VALIDATORS.key), value: Some(Text::clipped("4")) };
            state.extensions.parameters = Arc::new(state.parameters().changed(&[setting]).expect("a valid setting"));
        }
        state.elect();
        state.assign_seats(Height(0));
        state.seal();
        state.tip = state.root;
        state
    }

    /// The mesh.
    #[must_use]
    pub const fn mesh(&self) -> MeshId {
        self.mesh
    }

    /// The document that founded it.
    #[must_use]
    pub fn founding(&self) -> &Genesis {
        &self.genesis
    }

    /// Of the last applied block; 0 before the first.
    #[must_use]
    pub fn height(&self) -> Height {
        self.header.as_ref().map_or(Height(0), |header| header.height)
    }

    /// Of the last applied block; before the first when the mesh was founded.
    #[must_use]
    pub fn time(&self) -> Time {
        self.header.as_ref().map_or(self.genesis.founded, |header| header.time)
    }

    /// The header of the last applied block.
    #[must_use]
    pub fn header(&self) -> Option<&Header> {
        self.header.as_deref()
    }

    /// The hash of the last header; before the first block the genesis' state root.
    #[must_use]
    pub const fn tip(&self) -> Hash {
        self.tip
    }

    /// The Merkle root of all content.
    #[must_use]
    pub const fn root(&self) -> Hash {
        self.root
    }

    /// Who decides the next height, sorted.
    #[must_use]
    pub fn validators(&self) -> &[SiteId] {
        &self.validators
    }

    /// What the next header carries for them.
    #[must_use]
    pub const fn validators_hash(&self) -> Hash {
        self.validators_hash
    }

    /// The number of changes to the membership so far: what the next [`Proposal`] must carry.
    ///
    /// [`Proposal`]: godwit_protocol::record::membership::Proposal
    #[must_use]
    pub const fn membership_epoch(&self) -> u64 {
        self.membership_epoch
    }

    /// All members, sorted by key.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().map(|(_, member)| member)
    }

    /// The number of members.
    #[must_use]
    pub fn member_count(&self) -> usize {
        self.members.len()
    }

    /// A member.
    #[must_use]
    pub fn member(&self, site: &SiteId) -> Option<&Member> {
        self.members.get(site)
    }

    /// Whether a site may offer and bid.
    #[must_use]
    pub fn is_eligible(&self, site: &SiteId) -> bool {
        self.member(site).is_some_and(|member| member.role != Role::Observer) && !self.is_suspended(site)
    }

    /// All live containers, sorted by id.
    pub fn containers(&self) -> impl Iterator<Item = (&ContainerId, &Container)> {
        self.containers.iter()
    }

    /// The number of containers, without a scan.
    #[must_use]
    pub fn container_count(&self) -> usize {
        self.containers.len()
    }

    /// The containers that were registered, changed or retired since an earlier state, each as it was and as it is. The cost grows
    /// with their number, not with the state.
    #[must_use]
    pub fn changed_containers<'a>(
        &'a self,
        before: &'a Self,
    ) -> Vec<(ContainerId, Option<&'a Container>, Option<&'a Container>)> {
        self.containers.changes_since(&before.containers)
    }

    /// Whether an earlier state has the same members and operators, and the same containers with the same names, addresses and attributes. Owners
    /// and open offers may differ. It costs no scan, and so may miss that changes have cancelled each other.
    #[must_use]
    pub fn has_registry_of(&self, before: &Self) -> bool {
        let (new, old) = (&self.extensions, &before.extensions);
        self.membership_epoch == before.membership_epoch
            && self.containers.len() == before.containers.len()
            && self.addresses.is_shared_with(&before.addresses)
            && new.names.is_shared_with(&old.names)
            && new.containers.is_shared_with(&old.containers)
            && new.trust.sites.is_shared_with(&old.trust.sites)
            && new.trust.void.is_shared_with(&old.trust.void)
    }

    /// A live container.
    #[must_use]
    pub fn container(&self, id: &ContainerId) -> Option<&Container> {
        self.containers.get(id)
    }

    /// The live container that has an address, and not the members that share it.
    #[must_use]
    pub fn container_at(&self, address: &Address) -> Option<ContainerId> {
        self.addresses.get(address).copied()
    }

    /// An address of the mesh's range that no container and no client has, and that `is_reserved` does not hold back. The search
    /// begins at a place that `seed` gives, so two sites that choose at the same moment rarely choose the same.
    #[must_use]
    pub fn free_address(&self, seed: &[u8], is_reserved: impl Fn(&Address) -> bool) -> Option<Address> {
        let size = 1_u32 << (32 - u32::from(self.genesis.prefix));
        let [a, b, c, d, ..] = Hash::of_parts("godwit/address", &[seed]).0;
        let start = u32::from_le_bytes([a, b, c, d]) % size;
        let is_free = |it: &Address| {
            self.container_at(it).is_none()
                && self.client_at(it).is_none()
                && self.spare_at(it).is_none()
                && !is_reserved(it)
        };
        (0..size)
            .map(|step| Address((self.genesis.network.0.to_bits() + (start + step) % size).into()))
            .find(|address| self.genesis.admits(*address) && is_free(address))
    }

    /// All offers that have not ended, sorted by id.
    pub fn offers(&self) -> impl Iterator<Item = (&OfferId, &Auction)> {
        self.auctions.iter()
    }

    /// The number of offers that have not ended.
    #[must_use]
    pub fn offer_count(&self) -> usize {
        self.auctions.len()
    }

    /// An offer that has not ended.
    #[must_use]
    pub fn offer(&self, id: &OfferId) -> Option<&Auction> {
        self.auctions.get(id)
    }

    /// A sequence number that the site may use: one above the highest that was committed.
    #[must_use]
    pub fn next_sequence(&self, site: &SiteId) -> u64 {
        self.authors.get(site).map_or(1, Author::next)
    }

    /// The shortest time for bidding that an offer may ask for.
    #[must_use]
    pub fn min_window(&self) -> Millis {
        self.genesis.min_window()
    }

    /// The earliest time at which a block without records is valid, because it ends an auction's bidding.
    #[must_use]
    pub fn due(&self) -> Option<Time> {
        self.closing.first().map(|(closes, _)| *closes)
    }

    /// Whether a record would be accepted if it were the first of a block with this time.
    ///
    /// # Errors
    /// The [`Refusal`]; [`Refusal::may_pass_later`] says whether keeping the record is worth while.
    pub fn check(&self, record: &VerifiedRecord, at: Time) -> Result<(), Refusal> {
        let (_, size) = measure(&self.mesh, record).map_err(|_| Refusal::TooLarge { size: usize::MAX })?;
        self.check_of_size(record, size, at)
    }

    /// As [`State::check`], of a record whose size is known.
    pub(crate) fn check_of_size(&self, record: &VerifiedRecord, size: usize, at: Time) -> Result<(), Refusal> {
        if size > MAX_RECORD {
            return Err(Refusal::TooLarge { size });
        }
        self.judge_at(at).check(record)
    }

    /// Begins a block of no records with this time, or just after the last block's: to judge records by.
    pub(crate) fn judge_at(&self, at: Time) -> Work {
        Work::begin(self, at.max(Time(self.time().0.saturating_add(1))))
    }

    /// The entries of the largest tables, as a measure of a snapshot's size.
    pub(crate) fn size(&self) -> usize {
        self.members.len() + self.containers.len() + self.extensions.clients.len()
    }

    /// Brings the indexes up to date with changes that are in no block.
    pub(crate) fn seal_provisionally(&mut self) {
        let root = self.root;
        self.seal();
        self.root = root;
    }

    /// Makes a block's header the last one.
    pub(crate) fn advance(&mut self, header: &Header) {
        self.tip = header.hash();
        self.header = Some(Arc::new(header.clone()));
    }
}
