//! Downloads a snapshot, the state after a certified block, in chunks from several sites.
//!
//! ```text
//!   lagging site                              others
//!     |-- SnapshotWanted { trusted } ----------->|
//!     |<- Snapshot(Offer) -----------------------|   header, certificate, changes of the validators, hashes of the chunks
//!     |-- ChunkWanted { height, index } -------->|   one at a time from each peer with the most common offer
//!     |<- Chunk { height, index, bytes } --------|   verified by its hash, kept on disk
//!     adopts the state if its root is the header's
//! ```
//!
//! If the changes of the validators are too many for a message, the answer is an offer without chunks that has the first of
//! them. The site verifies that page, and asks again from its last height.
//!
//! The header is trusted because its signers are reached by a validator chain from the site's own state. The chunk
//! hashes are not signed, but the chunks together must be the canonical encoding of the state that the header names.
//! Chunks stay on disk until then, so a download can continue after a restart and from another site.
//!
//! Invariant: pure, like all of [`crate::sync`].

use std::collections::{BTreeMap, BTreeSet};

use godwit_protocol::bounded::List;
use godwit_protocol::{Hash, SiteId, Time, codec, encode};
use serde::{Deserialize, Serialize};

use super::ANSWER;
use crate::block::{Certificate, Header, Height};
use crate::light::certified_record::CertifiedRecord;
use crate::light::validator_chain::{BadLink, UNPAGED_LINKS_MAX, Undecided, ValidatorChain, Validators, first_page};
use crate::recover::Accepted;
use crate::state::State;

/// Chunks of one snapshot: 8 GiB of state. Their hashes take 1 MiB of a message.
pub const MAX_CHUNKS: usize = 32_768;

/// The largest chunk: what a message carries, with room for what is around it.
pub const MAX_CHUNK: usize = codec::LIMIT - 1024;

/// The most changes of the validators in a page.
const PAGE_LINKS: usize = 128;

/// Sites that are asked for a snapshot at once: enough that one which lies, or is slow, does not matter.
const MAX_SOURCES: usize = 4;

/// How long to do without when nobody has a snapshot.
const RETRY: godwit_protocol::Millis = godwit_protocol::Millis(30_000);

/// The description of a snapshot, with the proofs and chunk hashes needed to download and verify it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// Of the block after which the state is.
    pub header: Header,
    /// That the block was decided.
    pub certificate: Certificate,
    /// Every change of the validators from the height that the asker trusts to the block.
    pub lineage: ValidatorChain,
    /// The hash of each chunk, as [`chunk_hash`] has it.
    pub chunks: List<Hash, MAX_CHUNKS>,
}

/// The reason why a snapshot offer is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadOffer {
    /// There is no state without a chunk.
    #[error("it has no chunks")]
    Empty,
    /// It leads back.
    #[error("its height {0} is not beyond this site's")]
    Behind(Height),
    /// A change of the validators was not decided.
    #[error("validator change at height {height}")]
    Link {
        /// Where it is said to be.
        height: Height,
        /// What is wrong with it.
        #[source]
        source: BadLink,
    },
    /// The validators did not decide its block.
    #[error("cannot verify the block")]
    Undecided(#[from] Undecided),
}

/// The part of a snapshot download that is on disk.
#[derive(Clone, Debug)]
pub struct Kept {
    /// What is being fetched.
    pub offer: Offer,
    /// What is here of it, by place.
    pub chunks: BTreeMap<u32, Vec<u8>>,
}

/// The hash of a chunk.
#[must_use]
pub fn chunk_hash(chunk: &[u8]) -> Hash {
    Hash::of_parts("godwit/chunk", &[chunk])
}

impl Offer {
    /// Whether the block that it names was decided by validators to whom a state leads.
    ///
    /// # Errors
    /// [`BadOffer`] says what is wrong.
    pub fn check(&self, state: &State) -> Result<(), BadOffer> {
        self.check_from(state, Validators::of(state), &Accepted::default())
    }

    /// Whether it has only the first changes of the validators, and so no chunks.
    #[must_use]
    pub fn is_page(&self) -> bool {
        self.chunks.is_empty() && !self.lineage.links.is_empty()
    }

    /// Whether every release can decode it as one message.
    pub(crate) fn fits_a_message(&self) -> bool {
        self.lineage.links.len() <= UNPAGED_LINKS_MAX && encode(self).is_ok_and(|bytes| bytes.len() <= MAX_CHUNK)
    }

    /// The offer if it fits a message, and else its first page.
    pub(crate) fn or_first_page(self) -> Self {
        if self.fits_a_message() {
            return self;
        }
        let links = List::first(first_page(&self.lineage.links, PAGE_LINKS).iter().cloned());
        Self { lineage: ValidatorChain { links }, chunks: List::default(), ..self }
    }

    /// `validators` are those that decide its first link.
    fn check_from(&self, state: &State, validators: Validators, accepted: &Accepted) -> Result<(), BadOffer> {
        if self.chunks.is_empty() {
            return Err(BadOffer::Empty);
        }
        if self.header.height <= state.height() {
            return Err(BadOffer::Behind(self.header.height));
        }
        Ok(self.follow(validators, accepted)?.check(&self.header, &self.certificate)?)
    }

    fn follow(&self, mut validators: Validators, accepted: &Accepted) -> Result<Validators, BadOffer> {
        for link in self.lineage.links.iter() {
            let height = link.header.height;
            validators =
                validators.follow_accepting(link, accepted).map_err(|source| BadOffer::Link { height, source })?;
        }
        Ok(validators)
    }

    /// What is offered, whoever offers it and however it is certified.
    #[must_use]
    pub fn content(&self) -> Hash {
        let hashes: Vec<&[u8]> = self.chunks.iter().map(|hash| hash.0.as_slice()).collect();
        let header = self.header.hash();
        Hash::of_parts("godwit/snapshot", &[&[header.0.as_slice()], &hashes[..]].concat())
    }
}

/// What came of a chunk.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Arrived {
    /// It is one of those that are fetched.
    Here(Vec<u8>),
    /// The site has it no more.
    Gone,
    /// Nobody asked for it, and it is of no use.
    Unasked,
    /// Its hash is another.
    Rubbish,
}

/// A snapshot whose chunks are all here.
#[derive(Debug)]
pub(crate) struct Whole {
    pub offer: Offer,
    pub chunks: Vec<Vec<u8>>,
    /// Who vouched for the hashes.
    pub sources: Vec<SiteId>,
}

/// The search for a snapshot, and its download.
#[derive(Debug, Default)]
pub(crate) struct Download {
    /// Who was asked for an offer, and until when it is awaited.
    asked: BTreeMap<SiteId, Time>,
    /// What they have answered. Nobody signs a list of chunks: it counts how many offer the same.
    offers: BTreeMap<SiteId, Offer>,
    /// The verified changes of the validators that each site has sent ahead of its offer, and the validators after them.
    pages: BTreeMap<SiteId, (Vec<CertifiedRecord>, Validators)>,
    loading: Option<Loading>,
    /// Nobody had one: blocks are fetched until then.
    without: Time,
}

#[derive(Debug)]
struct Loading {
    offer: Offer,
    content: Hash,
    chunks: BTreeMap<u32, Vec<u8>>,
    /// Those who offer it, and what each is asked for at present.
    sources: BTreeMap<SiteId, Option<(u32, Time)>>,
    /// Those who have offered it so far.
    vouched: BTreeSet<SiteId>,
}

impl Loading {
    fn new(offer: Offer, chunks: BTreeMap<u32, Vec<u8>>) -> Self {
        let content = offer.content();
        Self { offer, content, chunks, sources: BTreeMap::new(), vouched: BTreeSet::new() }
    }

    fn is_awaited(&self, index: u32) -> bool {
        self.sources.values().flatten().any(|(asked, _)| *asked == index)
    }

    fn missing(&self) -> Option<u32> {
        let all = 0..u32::try_from(self.offer.chunks.len()).unwrap_or(u32::MAX);
        all.into_iter().find(|index| !self.chunks.contains_key(index) && !self.is_awaited(*index))
    }
}

impl Download {
    /// Goes on with what is on disk. Chunks that are not what they should be are fetched again.
    pub fn resume(kept: Kept) -> Self {
        let Kept { offer, mut chunks } = kept;
        chunks.retain(|index, chunk| {
            let want = usize::try_from(*index).ok().and_then(|index| offer.chunks.get(index));
            want == Some(&chunk_hash(chunk))
        });
        Self { loading: Some(Loading::new(offer, chunks)), ..Self::default() }
    }

    /// Whether a snapshot is on its way, or may be.
    pub fn is_under_way(&self) -> bool {
        let is_searched = !self.asked.is_empty() || !self.offers.is_empty();
        is_searched || self.loading.as_ref().is_some_and(|loading| !loading.sources.is_empty())
    }

    /// When to search again.
    pub fn again_at(&self, now: Time) -> Time {
        self.without.max(now)
    }

    /// Whom to ask for an offer now, of those who are further.
    pub fn search(&mut self, further: &[SiteId], now: Time) -> Vec<SiteId> {
        if self.is_under_way() || self.without > now {
            return Vec::new();
        }
        if further.is_empty() {
            self.give_up(now);
        }
        let asked: Vec<SiteId> = further.iter().copied().take(MAX_SOURCES).collect();
        self.asked.extend(asked.iter().map(|site| (*site, now.after(ANSWER))));
        self.pages.retain(|site, _| asked.contains(site));
        asked
    }

    /// The changes of the validators that a site has sent ahead of its offer.
    pub fn paged(&self, site: &SiteId) -> &[CertifiedRecord] {
        self.pages.get(site).map_or(&[][..], |(links, _)| links)
    }

    /// The height from which to ask a site for an offer, if this site has reached `own`.
    pub fn trusted(&mut self, site: &SiteId, own: Height) -> Height {
        self.pages.retain(|_, (_, validators)| validators.since() > own);
        self.pages.get(site).map_or(own, |(_, validators)| validators.since())
    }

    fn take_pages(&mut self, site: &SiteId, state: &State) -> (Vec<CertifiedRecord>, Validators) {
        self.pages.remove(site).unwrap_or_else(|| (Vec::new(), Validators::of(state)))
    }

    /// A site answers with a page. Returns the height from which to ask it again, if its answer was awaited.
    ///
    /// # Errors
    /// [`BadOffer`] if a link proves nothing.
    pub fn add_page(
        &mut self,
        site: SiteId,
        page: Offer,
        (state, accepted): (&State, &Accepted),
        now: Time,
    ) -> Result<Option<Height>, BadOffer> {
        let Some(until) = self.asked.remove(&site) else { return Ok(None) };
        let (mut links, validators) = self.take_pages(&site, state);
        let validators = page.follow(validators, accepted).inspect_err(|_| self.give_up(now))?;
        let trusted = validators.since();
        links.extend(page.lineage.links.into_inner());
        self.pages.insert(site, (links, validators));
        // A site that sends link by link must not delay another's offer.
        self.asked.insert(site, if self.offers.is_empty() { now.after(ANSWER) } else { until });
        Ok(Some(trusted))
    }

    /// A site answers what it has.
    ///
    /// # Errors
    /// [`BadOffer`] if its offer proves nothing.
    pub fn offered(
        &mut self,
        site: SiteId,
        offer: Option<Offer>,
        (state, accepted): (&State, &Accepted),
        now: Time,
    ) -> Result<(), BadOffer> {
        if self.asked.remove(&site).is_none() {
            return Ok(());
        }
        let (earlier, validators) = self.take_pages(&site, state);
        let checked = offer.map(|offer| offer.check_from(state, validators, accepted).map(|()| offer)).transpose();
        if let Ok(Some(mut offer)) = checked {
            offer.lineage.links = List::first(earlier.into_iter().chain(offer.lineage.links.into_inner()));
            self.offers.insert(site, offer);
            return Ok(());
        }
        self.give_up(now);
        checked.map(drop)
    }

    /// Once all who were asked have answered, or are late: begins with what most of them offer, or goes on with it. What is new is
    /// to be kept on disk.
    pub fn begin(&mut self, now: Time) -> Option<Box<Offer>> {
        self.lapse(now);
        if !self.asked.is_empty() {
            return None;
        }
        let mut same: BTreeMap<Hash, (Offer, BTreeSet<SiteId>)> = BTreeMap::new();
        for (site, offer) in std::mem::take(&mut self.offers) {
            same.entry(offer.content()).or_insert_with(|| (offer, BTreeSet::new())).1.insert(site);
        }
        let most = same.into_iter().max_by_key(|(_, (offer, sites))| (sites.len(), offer.header.height));
        let (content, (offer, sites)) = most?;
        let is_new = self.loading.as_ref().is_none_or(|loading| loading.content != content);
        if is_new {
            // What is here of an older one may be part of this, too.
            let before = self.loading.take().map(|loading| loading.chunks).unwrap_or_default();
            let by_hash: BTreeMap<Hash, Vec<u8>> =
                before.into_values().map(|chunk| (chunk_hash(&chunk), chunk)).collect();
            let known = (0_u32..).zip(offer.chunks.iter());
            let chunks = known.filter_map(|(index, hash)| Some((index, by_hash.get(hash)?.clone()))).collect();
            self.loading = Some(Loading::new(offer.clone(), chunks));
        }
        if let Some(loading) = &mut self.loading {
            loading.sources.extend(sites.iter().map(|site| (*site, None)));
            loading.vouched.extend(sites);
        }
        is_new.then(|| Box::new(offer))
    }

    /// What is here already of the download that was just begun.
    pub fn known(&self) -> impl Iterator<Item = (u32, &Vec<u8>)> {
        self.loading.iter().flat_map(|loading| loading.chunks.iter().map(|(index, chunk)| (*index, chunk)))
    }

    /// Which chunks to ask of whom now.
    pub fn ask(&mut self, now: Time) -> Vec<(SiteId, Height, u32)> {
        self.lapse(now);
        let Some(loading) = &mut self.loading else { return Vec::new() };
        let free: Vec<SiteId> =
            loading.sources.iter().filter(|(_, asked)| asked.is_none()).map(|(site, _)| *site).collect();
        let mut asks = Vec::new();
        for site in free {
            let Some(index) = loading.missing() else { break };
            loading.sources.insert(site, Some((index, now.after(ANSWER))));
            asks.push((site, loading.offer.header.height, index));
        }
        asks
    }

    /// A chunk came, or none if it is empty.
    pub fn arrived(&mut self, site: &SiteId, height: Height, index: u32, chunk: Vec<u8>) -> Arrived {
        let Some(loading) = self.loading.as_mut().filter(|loading| loading.offer.header.height == height) else {
            return Arrived::Unasked;
        };
        let want = usize::try_from(index).ok().and_then(|index| loading.offer.chunks.get(index));
        let is_right = want == Some(&chunk_hash(&chunk));
        let slot = loading.sources.get_mut(site);
        let is_awaited = slot.is_some_and(|asked| asked.take_if(|(asked, _)| *asked == index).is_some());
        // Over a slow link every chunk comes after its sender was given up.
        if !is_awaited && (!is_right || loading.chunks.contains_key(&index)) {
            return Arrived::Unasked;
        }
        if chunk.is_empty() {
            loading.sources.remove(site);
            return Arrived::Gone;
        }
        if !is_right {
            loading.sources.remove(site);
            return Arrived::Rubbish;
        }
        loading.chunks.insert(index, chunk.clone());
        Arrived::Here(chunk)
    }

    /// The whole snapshot, once it is here.
    pub fn whole(&mut self) -> Option<Whole> {
        let loading = self.loading.take_if(|loading| loading.chunks.len() == loading.offer.chunks.len())?;
        self.asked.clear();
        self.offers.clear();
        self.pages.clear();
        let (chunks, sources) = (loading.chunks.into_values().collect(), loading.vouched.into_iter().collect());
        Some(Whole { offer: loading.offer, chunks, sources })
    }

    /// A site is gone, or not to be believed.
    pub fn forget(&mut self, site: &SiteId) {
        self.asked.remove(site);
        self.offers.remove(site);
        self.pages.remove(site);
        if let Some(loading) = &mut self.loading {
            loading.sources.remove(site);
        }
    }

    /// When to look again.
    pub fn next_at(&self) -> Option<Time> {
        let chunks = self.loading.iter().flat_map(|loading| loading.sources.values().flatten().map(|(_, until)| until));
        self.asked.values().chain(chunks).min().copied()
    }

    /// Who did not answer in time is no source any more.
    fn lapse(&mut self, now: Time) {
        let before = self.asked.len();
        self.asked.retain(|_, until| *until > now);
        if self.asked.len() < before {
            self.give_up(now);
        }
        if let Some(loading) = &mut self.loading {
            loading.sources.retain(|_, asked| asked.is_none_or(|(_, until)| until > now));
        }
    }

    /// Does without a snapshot for a while, if nobody is left who may have one.
    fn give_up(&mut self, now: Time) {
        if !self.is_under_way() {
            self.without = now.after(RETRY);
        }
    }
}

#[cfg(test)]
mod tests;
