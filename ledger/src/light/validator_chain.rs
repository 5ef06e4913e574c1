//! The chain of validator sets, which a light client follows from the genesis through only the blocks that changed the
//! set.
//!
//! ```text
//!  genesis ──► validators ──(they certify a block with a change)──► validators ──► ... ──► validators
//!                                                                      they certify any (header, certificate) since
//! ```
//!
//! No change can be skipped: each header carries the hash of the validator set that decides its height, and that set
//! signs it. A missing or substituted link yields a set whose hash differs from the one in the next header.
//!
//! A light client trusts:
//! - the genesis, whose hash is the mesh id. Compare the id with one from an independent source;
//! - that at most a third of any of these sets, including former ones, ever signs a false block. Keys stolen years
//!   later can still forge an alternative history (a long-range attack). So a validator destroys its key when it
//!   leaves, and a verifier pins the hash of a later block (`godwit audit --checkpoint`);
//! - that the validators checked the records against the rules. A light client replays nothing; `audit` does.
//!
//! A change that is decided at one height takes effect at the next. A [recovery](crate::recover) is a link that the former
//! validators have not signed, and the chain ends there unless the client has accepted it.

use godwit_protocol::bounded::List;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::evidence::Penalty;
use godwit_protocol::record::membership::{Change, Role};
use godwit_protocol::seats::Seating;
use godwit_protocol::version::{NEWEST_RULES, SEAT_RULES, supports};
use godwit_protocol::{Hash, MeshId, Message, SiteId, encode};
use serde::{Deserialize, Serialize};

use super::certified_record::{BadAttested, CertifiedRecord};
use crate::apply::sentence;
use crate::block::{BadCertificate, Certificate, Committed, Header, Height};
use crate::genesis::{BadGenesis, VersionedGenesis};
use crate::quorum::Quorum;
use crate::recover::{self, Accepted, Break, recovery_in, recovery_of};
use crate::state::State;

/// The bound of a [`ValidatorChain`], which no mesh reaches. The codec bounds each message, and a long chain travels in
/// [pages](first_page).
pub const MAX_LINKS: usize = u32::MAX as usize;

/// The most links in a proof of version 1, and that the releases up to 0.3.0 decode. At 4 validators a link has some 2 KB, at 31 some 8.
pub(crate) const UNPAGED_LINKS_MAX: usize = 512;

/// The bytes after which a page takes no further link.
const PAGE_BYTES: usize = 256 * 1024;

/// The links that one message carries: at most `most`, and no more than a slow connection delivers in seconds.
#[must_use]
pub fn first_page(links: &[CertifiedRecord], most: usize) -> &[CertifiedRecord] {
    let mut bytes = 0;
    let fitting = links.iter().take(most).take_while(|link| {
        let has_room = bytes < PAGE_BYTES;
        bytes += encode(*link).map_or(PAGE_BYTES, |encoded| encoded.len());
        has_room
    });
    &links[..fitting.count()]
}

/// The sorted validators after a block with this record. A block has one at most that changes them.
///
/// This is all that a light client needs to know of the rules: whatever new record changes the validators is added here,
/// and replicas and light clients both follow.
#[must_use]
pub fn after(validators: &[SiteId], message: &Message) -> Vec<SiteId> {
    match message {
        Message::Membership(membership) => elect(validators, &membership.proposal.change),
        Message::Evidence(evidence) => match sentence(validators, &evidence.culprit()) {
            Penalty::Removed => elect(validators, &Change::Remove(evidence.culprit())),
            Penalty::Suspended => validators.to_vec(),
        },
        Message::Amend(amendment) => match &amendment.proposal.change {
            MeshChange::Seats(seating) => reseat(validators, seating),
            _ => validators.to_vec(),
        },
        Message::Recover(recovery) => recovery.plan.validators.to_vec(),
        Message::Register(_)
        | Message::Retire(_)
        | Message::Offer(_)
        | Message::Bid(_)
        | Message::Decline(_)
        | Message::Ready(_)
        | Message::Receipt(_)
        | Message::Abort(_)
        | Message::Done(_)
        | Message::Reclaim(_)
        | Message::Tagged(_)
        | Message::Client(_)
        | Message::Failover(_)
        | Message::Trust(_)
        | Message::Revision(_)
        | Message::Volume(_)
        | Message::Fleet(_)
        | Message::User(_)
        | Message::Reboot(_)
        | Message::Profile(_) => validators.to_vec(),
    }
}

/// The sorted validators after a change of the membership.
#[must_use]
pub(crate) fn elect(validators: &[SiteId], change: &Change) -> Vec<SiteId> {
    let mut elected = validators.to_vec();
    let (leaves, joins) = match change {
        Change::Put(member) if member.role == Role::Validator => (None, Some(member.site)),
        Change::Put(member) => (Some(member.site), None),
        Change::Remove(site) => (Some(*site), None),
        Change::Rotate(rotation) if validators.contains(&rotation.body.old) => {
            (Some(rotation.body.old), Some(rotation.author))
        }
        Change::Rotate(_) => (None, None),
    };
    elected.retain(|site| Some(*site) != leaves);
    if let Some(site) = joins
        && let Err(seat) = elected.binary_search(&site)
    {
        elected.insert(seat, site);
    }
    elected
}

/// The sorted validators after a change of seats.
pub(crate) fn reseat(validators: &[SiteId], seating: &Seating) -> Vec<SiteId> {
    let kept = validators.iter().filter(|site| !seating.unseated.contains(site));
    let mut elected: Vec<SiteId> = kept.chain(seating.seated.iter()).copied().collect();
    elected.sort_unstable();
    elected
}

/// Whether a link is needed to verify a block of this height: it is below, or is that very block's recovery.
#[must_use]
pub fn leads_to(link: &CertifiedRecord, height: Height) -> bool {
    link.header.height < height || (link.header.height == height && recovery_of(&link.record.body.message).is_some())
}

/// The link that a block adds, if it is a recovery's, or if the validators `after` it, by their hash, are others than those who decided it.
#[must_use]
pub fn link(committed: &Committed, after: Hash) -> Option<CertifiedRecord> {
    let block = &committed.block;
    if block.header.validators == after && recovery_in(block).is_none() {
        return None;
    }
    let turns = |message: &Message| {
        matches!(message, Message::Membership(_) | Message::Evidence(_) | Message::Amend(_) | Message::Recover(_))
    };
    let index = block.records.iter().position(|record| turns(&record.body.message))?;
    CertifiedRecord::of(committed, index)
}

/// The validator set that decides the heights after a given one, until the next change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Validators {
    mesh: MeshId,
    /// The height that made them so; 0 for the genesis.
    since: Height,
    /// Sorted.
    sites: Vec<SiteId>,
    may_lower_quorum: bool,
    /// The recoveries that were followed, the oldest first.
    recoveries: Vec<Break>,
}

/// The reason why a header and its certificate are rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Undecided {
    /// What its fields mean is not known here.
    #[error("it follows rules {0}, and this godwit supports rules up to {NEWEST_RULES}: upgrade godwit")]
    Rules(u16),
    /// It is another mesh's.
    #[error("it belongs to mesh {0}")]
    Mesh(MeshId),
    /// Others decided its height.
    #[error("it has height {got}, but the known validator set decides only heights after {since}")]
    Height {
        /// The height that made the validators.
        since: Height,
        /// The header's.
        got: Height,
    },
    /// A change is missing, or is not what the mesh decided.
    #[error("it names validators {got}, those known are {want}: a change of the validators is missing or wrong")]
    Validators {
        /// The hash of those that are known.
        want: Hash,
        /// What the header carries.
        got: Hash,
    },
    /// They did not sign it.
    #[error("its certificate proves nothing")]
    Certificate(#[source] BadCertificate),
}

/// The reason why a link of a [`ValidatorChain`] is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadLink {
    /// Its record was not decided.
    #[error(transparent)]
    Record(#[from] BadAttested),
    /// Its record leaves the validators as they are.
    #[error("its record does not change the validators")]
    Idle,
    /// It is a recovery that is not accepted.
    #[error(transparent)]
    Recovery(Break),
}

/// The reason why a [`ValidatorChain`] is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadLineage {
    /// It begins with no mesh.
    #[error("the genesis founds no mesh")]
    Genesis(#[source] BadGenesis),
    /// The first link that is wrong.
    #[error("change {index} of the validators, at height {height}")]
    Link {
        /// Its place, from 1.
        index: usize,
        /// The height it claims.
        height: Height,
        /// What is wrong with it.
        #[source]
        source: BadLink,
    },
}

impl Validators {
    /// The validators of the first block.
    ///
    /// # Errors
    /// [`BadGenesis`] if the genesis founds no mesh.
    pub fn founded(genesis: &VersionedGenesis) -> Result<Self, BadGenesis> {
        genesis.check()?;
        let votes = genesis.body.members.iter().filter(|member| member.role == Role::Validator);
        let (sites, may_lower_quorum) = (votes.map(|member| member.site).collect(), genesis.rules >= SEAT_RULES);
        Ok(Self { mesh: genesis.mesh(), since: Height(0), sites, may_lower_quorum, recoveries: Vec::new() })
    }

    /// Who decides the heights after a state's, for whoever has followed the ledger to it.
    #[must_use]
    pub fn of(state: &State) -> Self {
        let (sites, may_lower_quorum) = (state.validators().to_vec(), state.may_lower_quorum());
        Self { mesh: state.mesh(), since: state.height(), sites, may_lower_quorum, recoveries: Vec::new() }
    }

    /// The mesh.
    #[must_use]
    pub const fn mesh(&self) -> MeshId {
        self.mesh
    }

    /// The height that made them so: they decide those after it.
    #[must_use]
    pub const fn since(&self) -> Height {
        self.since
    }

    /// Their keys, sorted.
    #[must_use]
    pub fn sites(&self) -> &[SiteId] {
        &self.sites
    }

    /// The recoveries on the way to these validators, the oldest first.
    #[must_use]
    pub fn recoveries(&self) -> &[Break] {
        &self.recoveries
    }

    /// Whether they decided on this header, or it is that of the recovery which made them.
    ///
    /// # Errors
    /// [`Undecided`] says what is wrong.
    pub fn check(&self, header: &Header, certificate: &Certificate) -> Result<(), Undecided> {
        if self.recoveries.last().is_some_and(|last| last.height == self.since && *last == Break::at(header)) {
            let all = Quorum::all(self.sites.len());
            return certificate.check_for(header, &self.sites, all).map_err(Undecided::Certificate);
        }
        self.check_header(header)?;
        certificate.check(header, &self.sites).map_err(Undecided::Certificate)
    }

    /// Checks that a header belongs to this mesh, and follows known rules.
    fn check_origin(&self, header: &Header) -> Result<(), Undecided> {
        if !supports(header.rules) {
            return Err(Undecided::Rules(header.rules));
        }
        if header.mesh == self.mesh { Ok(()) } else { Err(Undecided::Mesh(header.mesh)) }
    }

    /// Checks that these are the validators of a header's height.
    fn check_header(&self, header: &Header) -> Result<(), Undecided> {
        self.check_origin(header)?;
        if header.height <= self.since {
            return Err(Undecided::Height { since: self.since, got: header.height });
        }
        let usual = Quorum::above_two_thirds(self.sites.len());
        let want =
            if self.may_lower_quorum { Quorum::claimed_by(header, &self.sites) } else { usual }.hash(&self.sites);
        if header.validators == want { Ok(()) } else { Err(Undecided::Validators { want, got: header.validators }) }
    }

    /// Who decides the heights after a link, which these validators decided.
    ///
    /// # Errors
    /// [`BadLink`] says what is wrong with it.
    pub fn follow(&self, link: &CertifiedRecord) -> Result<Self, BadLink> {
        self.follow_accepting(link, &Accepted::default())
    }

    /// As [`Validators::follow`], also through an accepted recovery.
    ///
    /// # Errors
    /// [`BadLink`] says what is wrong with it.
    pub fn follow_accepting(&self, link: &CertifiedRecord, accepted: &Accepted) -> Result<Self, BadLink> {
        let (header, message) = (&link.header, &link.record.body.message);
        if recovery_of(message).is_some() {
            self.check_header(header).map_err(BadAttested::Undecided)?;
            return self.skip_to_recovery(link, accepted);
        }
        link.check(self)?;
        let next = Self { since: header.height, sites: after(&self.sites, message), ..self.clone() };
        if next.sites == self.sites { Err(BadLink::Idle) } else { Ok(next) }
    }

    /// The validators after an accepted recovery, without the links before it. Those add nothing to its proof, because the
    /// former validators have not signed it. The caller checks that it does not lead back behind another recovery.
    ///
    /// # Errors
    /// [`BadLink`] says what is wrong with it.
    pub fn skip_to_recovery(&self, link: &CertifiedRecord, accepted: &Accepted) -> Result<Self, BadLink> {
        let (header, recovery) = (&link.header, recovery_of(&link.record.body.message).ok_or(BadLink::Idle)?);
        self.check_origin(header).map_err(BadAttested::Undecided)?;
        let signed = recover::check_signed(header, &link.certificate, &recovery.plan);
        signed.map_err(|bad| BadAttested::Undecided(Undecided::Certificate(bad)))?;
        link.check_included()?;
        if !accepted.has(header, recovery) {
            return Err(BadLink::Recovery(Break::at(header)));
        }
        let mut next = Self { since: header.height, sites: recovery.plan.validators.to_vec(), ..self.clone() };
        next.recoveries.push(Break::at(header));
        Ok(next)
    }
}

/// Every change of the validators, from the genesis to some height.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ValidatorChain {
    /// One link for each, by height.
    pub links: List<CertifiedRecord, MAX_LINKS>,
}

impl ValidatorChain {
    /// The validators to which it leads.
    ///
    /// # Errors
    /// [`BadLineage`] names the first link that is wrong.
    pub fn follow(&self, genesis: &VersionedGenesis) -> Result<Validators, BadLineage> {
        self.follow_accepting(genesis, &Accepted::default())
    }

    /// As [`ValidatorChain::follow`], also through accepted recoveries.
    ///
    /// # Errors
    /// [`BadLineage`] names the first invalid link.
    pub fn follow_accepting(&self, genesis: &VersionedGenesis, accepted: &Accepted) -> Result<Validators, BadLineage> {
        let mut validators = Validators::founded(genesis).map_err(BadLineage::Genesis)?;
        for (index, link) in (1..).zip(self.links.iter()) {
            let height = link.header.height;
            let next = validators.follow_accepting(link, accepted);
            validators = next.map_err(|source| BadLineage::Link { index, height, source })?;
        }
        Ok(validators)
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::bounded::Text;
    use godwit_protocol::record::membership::Member;
    use proptest::prelude::*;

    use super::*;
    use crate::block::validators_hash;
    use crate::testing::{Mesh, member, register, site};

    /// Site 0 stays, since it builds the blocks.
    const SITES: u8 = 9;

    /// Commits a change with the approval and the votes of all validators.
    fn decide(mesh: &mut Mesh, change: Change) {
        let validators: Vec<u8> = (0..SITES).filter(|n| mesh.state.validators().contains(&site(*n))).collect();
        let record = mesh.membership(mesh.state.membership_epoch(), change, &validators);
        mesh.signers = validators;
        mesh.say(0, record);
        mesh.signers = (0..SITES).filter(|n| mesh.state.validators().contains(&site(*n))).collect();
    }

    /// All changes of the validators in a chain.
    fn lineage(mesh: &Mesh) -> Vec<CertifiedRecord> {
        let mut validators = Validators::founded(&mesh.versioned()).expect("a genesis").sites;
        let mut links = Vec::new();
        for committed in &mesh.chain {
            for record in committed.block.records.iter() {
                validators = after(&validators, &record.body.message);
            }
            links.extend(link(committed, validators_hash(&validators)));
        }
        links
    }

    fn follow(mesh: &Mesh, links: Vec<CertifiedRecord>) -> Result<Validators, BadLineage> {
        ValidatorChain { links: List::new(links).expect("few") }.follow(&mesh.versioned())
    }

    /// A site joins, a member is renamed, one leaves, one stops voting.
    fn changed() -> Mesh {
        let mut mesh = Mesh::new();
        mesh.say(0, Message::Register(register(1)));
        decide(&mut mesh, Change::Put(member(4, Role::Validator)));
        mesh.say(0, Message::Register(register(2)));
        decide(&mut mesh, Change::Put(Member { name: Text::clipped("faro"), ..member(5, Role::Observer) }));
        decide(&mut mesh, Change::Remove(site(3)));
        decide(&mut mesh, Change::Put(member(1, Role::Member)));
        mesh.say(0, Message::Register(register(3)));
        mesh
    }

    #[test]
    fn a_lineage_leads_to_the_validators_and_they_certify_what_came_since() {
        let mesh = changed();
        let links = lineage(&mesh);
        assert_eq!(links.iter().map(|link| link.header.height.0).collect::<Vec<_>>(), [2, 5, 6]);
        let validators = follow(&mesh, links.clone()).expect("a lineage");
        assert_eq!(validators.sites(), mesh.state.validators());
        assert_eq!((validators.since(), validators.mesh()), (Height(6), mesh.state.mesh()));
        for committed in &mesh.chain {
            let header = &committed.block.header;
            let until: Vec<_> = links.iter().filter(|link| link.header.height < header.height).cloned().collect();
            let validators = follow(&mesh, until).expect("a lineage");
            assert_eq!(validators.check(header, &committed.certificate), Ok(()), "block {}", header.height);
        }
    }

    #[test]
    fn a_punishment_and_a_new_key_are_links_and_a_suspension_is_none() {
        let mut mesh = Mesh::new();
        let accused = mesh.accuse(2, 1);
        mesh.say(0, accused);
        assert_eq!(lineage(&mesh), [], "one of four keeps its vote");
        decide(&mut mesh, Change::Put(member(4, Role::Validator)));
        let rotation = mesh.rotation(4, 7);
        decide(&mut mesh, rotation);
        let accused = mesh.accuse(1, 2);
        mesh.say(0, accused);
        mesh.signers = (0..SITES).filter(|n| mesh.state.validators().contains(&site(*n))).collect();
        mesh.say(0, Message::Register(register(1)));
        let links = lineage(&mesh);
        assert_eq!(
            links.iter().map(|link| link.record.body.message.name()).collect::<Vec<_>>(),
            ["membership", "membership", "evidence"]
        );
        let validators = follow(&mesh, links).expect("a lineage");
        assert_eq!(validators.sites(), mesh.state.validators());
        assert!(validators.sites().contains(&site(7)) && !validators.sites().contains(&site(1)));
    }

    #[test]
    fn a_missing_link_shows_at_the_next_one_or_at_the_header() {
        let mesh = changed();
        let links = lineage(&mesh);
        let without = |index: usize| {
            let mut links = links.clone();
            links.remove(index);
            follow(&mesh, links)
        };
        for index in 0..2 {
            let BadLineage::Link { index: at, source, .. } = without(index).expect_err("a gap") else { panic!() };
            let BadLink::Record(BadAttested::Undecided(Undecided::Validators { .. })) = source else {
                panic!("{source:?}");
            };
            assert_eq!(at, index + 1);
        }
        let last = mesh.chain.last().expect("a block");
        let behind = without(2).expect("what is there holds");
        assert!(matches!(behind.check(&last.block.header, &last.certificate), Err(Undecided::Validators { .. })));
    }

    #[test]
    fn what_is_no_change_of_the_validators_is_no_link() {
        let mesh = changed();
        let bad = |index: usize, link: CertifiedRecord| {
            let mut links = lineage(&mesh);
            links.insert(index, link);
            let Err(BadLineage::Link { index: at, source, .. }) = follow(&mesh, links) else { panic!("it passes") };
            assert_eq!(at, index + 1);
            source
        };
        let record = |height: usize| CertifiedRecord::of(&mesh.chain[height - 1], 0).expect("a record");
        assert_eq!(bad(0, record(1)), BadLink::Idle, "a container");
        assert_eq!(bad(1, record(4)), BadLink::Idle, "an observer's name");
        // Twice the same: its validators are not those any more, and its height has passed.
        let since = Height(2);
        let twice = BadAttested::Undecided(Undecided::Height { since, got: since });
        assert_eq!(bad(1, record(2)), BadLink::Record(twice));
        let mut forged = record(2);
        forged.certificate.signatures = List::first(forged.certificate.signatures.iter().take(2).copied());
        let BadLink::Record(BadAttested::Undecided(Undecided::Certificate(few))) = bad(0, forged) else { panic!() };
        assert_eq!(few, BadCertificate::TooFew { votes: 2, of: 4 });
    }

    #[test]
    fn a_header_of_another_mesh_height_or_version_is_refused() {
        let mesh = changed();
        let validators = follow(&mesh, lineage(&mesh)).expect("a lineage");
        let last = mesh.chain.last().expect("a block");
        let bent = |bend: fn(&mut Header)| {
            let mut header = last.block.header.clone();
            bend(&mut header);
            validators.check(&header, &last.certificate).expect_err("bent")
        };
        assert_eq!(bent(|header| header.rules = NEWEST_RULES + 1), Undecided::Rules(NEWEST_RULES + 1));
        assert_eq!(bent(|header| header.mesh = MeshId([9; 32])), Undecided::Mesh(MeshId([9; 32])));
        let early = Undecided::Height { since: Height(6), got: Height(6) };
        assert_eq!(bent(|header| header.height = Height(6)), early);
        assert!(matches!(bent(|header| header.records = Hash::ZERO), Undecided::Certificate(_)));
    }

    /// What one decided block does.
    fn arb_change() -> impl Strategy<Value = Change> {
        let role = prop_oneof![Just(Role::Validator), Just(Role::Member), Just(Role::Observer)];
        prop_oneof![
            3 => (1..SITES, role).prop_map(|(n, role)| Change::Put(member(n, role))),
            1 => (1..SITES).prop_map(|n| Change::Remove(site(n))),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn a_light_client_knows_the_validators_that_the_replicas_know(
            changes in prop::collection::vec(arb_change(), 1..12),
            dropped in any::<prop::sample::Index>(),
        ) {
            let mut mesh = Mesh::new();
            for change in changes {
                // What the rules refuse changes nothing, and is not decided.
                let known = |site: &SiteId| mesh.state.member(site);
                let idle = match &change {
                    Change::Put(member) => known(&member.site) == Some(member),
                    Change::Remove(site) => known(site).is_none(),
                    Change::Rotate(_) => false,
                };
                if !idle {
                    decide(&mut mesh, change);
                }
            }
            mesh.say(0, Message::Register(register(1)));
            let links = lineage(&mesh);
            let validators = follow(&mesh, links.clone()).expect("a lineage");
            prop_assert_eq!(validators.sites(), mesh.state.validators());
            let last = mesh.chain.last().expect("a block");
            prop_assert_eq!(validators.check(&last.block.header, &last.certificate), Ok(()));
            if !links.is_empty() {
                let mut short = links;
                short.remove(dropped.index(short.len()));
                let fooled = follow(&mesh, short).is_ok_and(|validators| {
                    validators.sites() != mesh.state.validators()
                        && validators.check(&last.block.header, &last.certificate).is_ok()
                });
                prop_assert!(!fooled);
            }
        }
    }
}
