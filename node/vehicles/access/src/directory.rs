//! The directory: the certified ledger state and the members' signed coverage, as a site has them. A client learns its
//! [view](crate::view) of it. No site sends it whole, but the file that a client of 0.1.0 has saved holds it:
//!
//! ```text
//!  length (4) │ announcements, validator chain, certificate │ snapshot of the state, if it is newer
//! ```
//!
//! Invariant: a site can withhold news from a client, but cannot forge any or take the client back to an older state. Only a recovery
//! that the client accepts does, because the lost validators may have had later blocks.

use std::collections::BTreeMap;
use std::sync::Arc;

use godwit_ledger::block::{Certificate, Header};
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::light::certified_record::CertifiedRecord;
use godwit_ledger::light::validator_chain::{BadLineage, BadLink, Undecided, ValidatorChain};
use godwit_ledger::recover::{Accepted, Break, recovery_of};
use godwit_ledger::state::{BadSnapshot, State};
use godwit_protocol::bounded::List;
use godwit_protocol::record::quorum_recovery::QuorumRecovery;
use godwit_protocol::vehicle::Coverage;
use godwit_protocol::version::Announcement;
use godwit_protocol::{Forged, Hash, Malformed, Signed, SiteId, Verified, decode, encode};
use serde::{Deserialize, Serialize};

/// The largest response or saved file: the state of some 50,000 containers.
pub const RESPONSE_MAX: usize = 16 * 1024 * 1024;

/// The sites whose coverage one response holds.
const ANNOUNCEMENTS_MAX: usize = 1024;

/// The proof that the validators decided a state's last block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// The changes of the validators before that block, and its recovery if it is one.
    pub chain: ValidatorChain,
    /// The block's certificate.
    pub certificate: Certificate,
}

impl Proof {
    /// Checks that the validators decided a header, and that the chain continues the one that is `known`. An accepted
    /// recovery may take the place of known changes, but not of another recovery.
    pub(crate) fn check(
        &self,
        genesis: &VersionedGenesis,
        header: &Header,
        known: &[CertifiedRecord],
        accepted: &Accepted,
    ) -> Result<(), BadDirectory> {
        // Former validators could otherwise certify a state at any height.
        let links = &self.chain.links[..];
        let shared = links.iter().zip(known).take_while(|(one, other)| one.header == other.header).count();
        let is_recovery = |link: &CertifiedRecord| recovery_of(&link.record.body.message).is_some();
        let may_drop = links.get(shared).is_some_and(is_recovery) && !known[shared..].iter().any(is_recovery);
        if shared < known.len() && !may_drop {
            return Err(BadDirectory::Fork);
        }
        Ok(self.chain.follow_accepting(genesis, accepted)?.check(header, &self.certificate)?)
    }

    /// The recoveries in the chain, each with its block's hash.
    pub(crate) fn recoveries(&self) -> impl Iterator<Item = (Hash, &QuorumRecovery)> {
        let links = self.chain.links.iter();
        links.filter_map(|link| recovery_of(&link.record.body.message).map(|recovery| (link.header.hash(), recovery)))
    }
}

#[derive(Serialize, Deserialize)]
struct Head {
    announcements: List<Signed<Announcement>, ANNOUNCEMENTS_MAX>,
    proof: Option<Proof>,
}

/// The reason why a response is rejected.
#[derive(Debug, thiserror::Error)]
pub enum BadDirectory {
    #[error("it is truncated")]
    Truncated,
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error(transparent)]
    Snapshot(#[from] BadSnapshot),
    #[error(transparent)]
    Chain(#[from] BadLineage),
    #[error("it omits a change of the validators that this client knows")]
    Fork,
    #[error(transparent)]
    Undecided(#[from] Undecided),
    #[error(transparent)]
    Announcement(#[from] Forged),
    #[error("it has an entry that is not in the certified state")]
    Unproved,
}

impl BadDirectory {
    /// The recovery that the client has not accepted, if that is the reason.
    #[must_use]
    pub const fn recovery(&self) -> Option<Break> {
        match self {
            Self::Chain(BadLineage::Link { source: BadLink::Recovery(at), .. }) => Some(*at),
            _ => None,
        }
    }

    /// The rules that the client is too old for, if that is the reason.
    #[must_use]
    pub const fn unsupported_rules(&self) -> Option<u16> {
        match self {
            Self::Undecided(Undecided::Rules(rules)) => Some(*rules),
            _ => None,
        }
    }
}

/// A state with its proof, and the announcements of its members. Clones share the state and the validator chain.
#[derive(Clone, Debug)]
pub struct Directory {
    state: State,
    chain: Arc<ValidatorChain>,
    /// None for the state of the genesis.
    certificate: Option<Certificate>,
    announcements: BTreeMap<SiteId, Arc<Announced>>,
}

#[derive(Debug)]
struct Announced {
    announcement: Verified<Announcement>,
    coverage: Option<Coverage>,
}

impl Directory {
    /// A directory without announcements. The caller vouches for the state.
    #[must_use]
    pub fn new(state: State, proof: Option<Proof>) -> Self {
        let (chain, certificate) = proof.map(|proof| (Arc::new(proof.chain), proof.certificate)).unzip();
        Self { state, chain: chain.unwrap_or_default(), certificate, announcements: BTreeMap::new() }
    }

    /// The ledger's state.
    #[must_use]
    pub const fn state(&self) -> &State {
        &self.state
    }

    /// The coverage that a member has announced.
    #[must_use]
    pub fn coverage(&self, site: &SiteId) -> Option<Coverage> {
        self.coverage_of(site).cloned()
    }

    pub(crate) fn coverage_of(&self, site: &SiteId) -> Option<&Coverage> {
        self.announcements.get(site)?.coverage.as_ref()
    }

    pub(crate) fn announcement(&self, site: &SiteId) -> Option<&Verified<Announcement>> {
        Some(&self.announcements.get(site)?.announcement)
    }

    pub(crate) fn links(&self) -> &[CertifiedRecord] {
        &self.chain.links
    }

    /// The state's proof with these of its links.
    pub(crate) fn proof(&self, links: &[CertifiedRecord]) -> Option<Proof> {
        let certificate = self.certificate.clone()?;
        Some(Proof { chain: ValidatorChain { links: List::first(links.iter().cloned()) }, certificate })
    }

    pub(crate) fn advance(&mut self, state: State, proof: Proof) {
        self.chain = Arc::new(proof.chain);
        self.advance_on_chain(state, proof.certificate);
    }

    /// Advances to a state that has the same validator chain.
    pub(crate) fn advance_on_chain(&mut self, state: State, certificate: Certificate) {
        if state.membership_epoch() != self.state.membership_epoch() {
            self.announcements.retain(|site, _| state.member(site).is_some());
        }
        (self.state, self.certificate) = (state, Some(certificate));
    }

    /// Keeps an announcement if it is the newest of its site. Returns whether the site's coverage has changed.
    pub(crate) fn announce(&mut self, announcement: Verified<Announcement>) -> bool {
        let site = announcement.author;
        if self.announcement(&site).is_some_and(|known| known.body.sequence >= announcement.body.sequence) {
            return false;
        }
        let coverage = announcement.body.attributes.get();
        let has_changed = self.coverage_of(&site) != coverage.as_ref();
        self.announcements.insert(site, Arc::new(Announced { announcement, coverage }));
        has_changed
    }

    /// The whole directory as such a file has it, without the state unless that is beyond the height `known`. Tests make samples so.
    ///
    /// # Errors
    /// [`Malformed`] if announcements and validator chain exceed the codec's limit.
    pub fn response(&self, known: u64) -> Result<Vec<u8>, Malformed> {
        let proof = (self.state.height().0 > known).then(|| self.proof(self.links())).flatten();
        let snapshot = if proof.is_some() { self.state.encode() } else { Vec::new() };
        let announcements =
            List::first(self.announcements.values().map(|known| known.announcement.clone().into_signed()));
        let head = encode(&Head { announcements, proof })?;
        let length = u32::try_from(head.len()).map_err(|_| Malformed::TooLong(head.len()))?;
        Ok([&length.to_be_bytes()[..], &head, &snapshot].concat())
    }

    /// Verifies a response, and returns this directory with the news in it.
    ///
    /// # Errors
    /// [`BadDirectory`] if any part of it is not proved.
    pub fn updated(&self, genesis: &VersionedGenesis, response: &[u8]) -> Result<Self, BadDirectory> {
        self.updated_accepting(genesis, response, &Accepted::default())
    }

    pub(crate) fn updated_accepting(
        &self,
        genesis: &VersionedGenesis,
        response: &[u8],
        accepted: &Accepted,
    ) -> Result<Self, BadDirectory> {
        let (head, snapshot) = response
            .split_first_chunk()
            .and_then(|(length, rest)| rest.split_at_checked(u32::from_be_bytes(*length) as usize))
            .ok_or(BadDirectory::Truncated)?;
        let head: Head = decode(head)?;
        let mut updated = self.clone();
        if let Some(proof) = head.proof.filter(|proof| proof.certificate.height > self.state.height()) {
            let state = State::decode(&genesis.body, snapshot)?;
            proof.check(genesis, state.header().ok_or(BadDirectory::Truncated)?, self.links(), accepted)?;
            updated.advance(state, proof);
        }
        for announcement in head.announcements.into_inner() {
            if updated.state.member(&announcement.author).is_some() {
                updated.announce(announcement.verify(&self.state.mesh())?);
            }
        }
        Ok(updated)
    }
}
