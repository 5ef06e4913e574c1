//! A client's view of the mesh: its own containers and the sites near it, with proofs against a certified state root.
//!
//! ```text
//!  request:   eight bytes 0xff │ query
//!  response:  "view" │ answer; nothing after the word if the query finds nothing new
//! ```
//!
//! A plain query gets the whole validator chain. One from an [`Anchor`] gets only the links that the client lacks.
//!
//! Invariant: a site can withhold entries from a client, but cannot forge any or take the client back to an older state. Only a
//! recovery that the client accepts does.

pub(crate) mod anchor;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;

use godwit_ledger::block::{Header, Height};
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::light::certified_record::CertifiedRecord;
use godwit_ledger::light::excerpt::{Excerpt, MEMBERS_MAX};
use godwit_ledger::recover::{Accepted, recovery_of};
use godwit_ledger::state::State;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::policy::facts::{RoundTrips, SitePrefix};
use godwit_protocol::record::membership::{Member, Role};
use godwit_protocol::vehicle::{Coverage, Position};
use godwit_protocol::version::Announcement;
use godwit_protocol::{ClientId, ContainerId, Hash, Malformed, OperatorId, Signed, SiteId, Verified, decode, encode};
use quinn::Connection;
use serde::{Deserialize, Serialize};

use self::anchor::Knowledge;
pub use self::anchor::{Anchor, Progress};
use crate::directory::{BadDirectory, Directory, Proof, RESPONSE_MAX};
use crate::enrolment::EnrolledBy;

/// The beginning of a request. As a height it is beyond any ledger's.
pub(crate) const MARK: [u8; 8] = [0xff; 8];

/// The beginning of a response. That of a directory is a length, whose first byte is 0.
const MAGIC: &[u8] = b"view";

/// The most sites in a site's answer, at a kilobyte each.
pub const SITES_MAX: usize = 17;

/// The most transmitters in a query.
pub const TRANSMITTERS_MAX: usize = 32;

/// The most bytes of a query.
pub(crate) const QUERY_MAX: usize = 4096;

/// The facts from which a site chooses the sites of a view.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// The site at which the client is attached.
    pub serving: Option<SiteId>,
    /// The transmitters that it hears, in lower case, the strongest first: cells, BSSIDs, or the names or ids of sites.
    pub transmitters: List<Text<64>, TRANSMITTERS_MAX>,
    /// Its position.
    pub position: Option<Position>,
    /// The sites that it knows, if it wants an answer only in case a transmitter is another's.
    pub known: Option<List<SitePrefix, { 2 * SITES_MAX }>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Answer {
    /// None for the state of the genesis.
    certified: Option<(Header, Proof)>,
    excerpt: Excerpt,
    announcements: List<Signed<Announcement>, MEMBERS_MAX>,
    /// Whether the mesh has no other sites that serve vehicles. A false claim only withholds them.
    is_whole: bool,
}

/// A verified view.
#[derive(Clone, Debug)]
pub struct View {
    client: ClientId,
    certified: Option<(Header, Proof)>,
    excerpt: Excerpt,
    announcements: BTreeMap<SiteId, Verified<Announcement>>,
    is_whole: bool,
}

impl View {
    /// The view of a client that knows only the founders.
    #[must_use]
    pub fn founded(genesis: &VersionedGenesis, client: ClientId) -> Self {
        let founders: Vec<SiteId> = genesis.body.members.iter().map(|member| member.site).collect();
        let excerpt = State::founded(genesis).excerpt(&founders, client, &[]);
        Self { client, certified: None, excerpt, announcements: BTreeMap::new(), is_whole: false }
    }

    /// The height of its state.
    #[must_use]
    pub fn height(&self) -> Height {
        self.certified.as_ref().map_or(Height(0), |(header, _)| header.height)
    }

    /// Its entries of the state.
    #[must_use]
    pub const fn excerpt(&self) -> &Excerpt {
        &self.excerpt
    }

    /// Whether it has all sites of the mesh that serve vehicles.
    #[must_use]
    pub const fn is_whole(&self) -> bool {
        self.is_whole
    }

    /// The operator that has enrolled the client, if the enrolment names one.
    #[must_use]
    pub fn operator(&self) -> Option<OperatorId> {
        self.excerpt.enrollment(&self.client)?.attributes.get::<EnrolledBy>().map(|by| by.0)
    }

    /// The hashes of the recoveries that lead to its state.
    pub fn recoveries(&self) -> impl Iterator<Item = Hash> {
        self.certified.iter().flat_map(|(_, proof)| proof.recoveries()).map(|(hash, _)| hash)
    }

    /// The coverage that a member has announced.
    #[must_use]
    pub fn coverage(&self, site: &SiteId) -> Option<Coverage> {
        self.announcements.get(site)?.body.attributes.get()
    }

    /// The view as a response, for [`View::updated`].
    ///
    /// # Errors
    /// [`Malformed`] if it exceeds the codec's limit.
    pub fn to_bytes(&self) -> Result<Vec<u8>, Malformed> {
        self.to_answer().to_bytes()
    }

    fn to_answer(&self) -> Answer {
        let announcements = List::first(self.announcements.values().map(|known| known.clone().into_signed()));
        let (certified, excerpt) = (self.certified.clone(), self.excerpt.clone());
        Answer { certified, excerpt, announcements, is_whole: self.is_whole }
    }

    /// Verifies the response to a query, or a whole directory, and returns the view in it. None if it is older than this one.
    ///
    /// # Errors
    /// [`BadDirectory`] if any part of it is not proved.
    pub fn updated(
        &self,
        genesis: &VersionedGenesis,
        query: &Query,
        response: &[u8],
    ) -> Result<Option<Self>, BadDirectory> {
        self.updated_accepting(genesis, query, response, &Accepted::default())
    }

    /// As [`View::updated`], also through accepted recoveries. The view after a new one may have a lower height.
    ///
    /// An operator's consent does not count for a recovery from an earlier membership than this view's: it may be that of an
    /// attempt which was given up.
    ///
    /// # Errors
    /// [`BadDirectory`] if any part of it is not proved.
    pub fn updated_accepting(
        &self,
        genesis: &VersionedGenesis,
        query: &Query,
        response: &[u8],
        accepted: &Accepted,
    ) -> Result<Option<Self>, BadDirectory> {
        let (followed, mut accepted): (Vec<Hash>, _) = (self.recoveries().collect(), accepted.clone());
        accepted.hashes.extend(followed.iter().copied());
        let Some(answer) = self.answer_in(genesis, query, response, &accepted)? else { return Ok(Some(self.clone())) };
        let Some((header, proof)) = &answer.certified else {
            return self.certified.is_none().then(|| self.with(genesis, answer)).transpose();
        };
        if header.height < self.height() && proof.recoveries().all(|(hash, _)| followed.contains(&hash)) {
            return Ok(None);
        }
        let known = self.certified.as_ref().map_or(&[][..], |(_, known)| &known.chain.links[..]);
        proof.check(genesis, header, known, &self.narrowed(accepted, &proof.chain.links))?;
        self.with(genesis, answer).map(Some)
    }

    /// The accepted recoveries without the operators, if one among these links is from an earlier membership than this view's.
    fn narrowed(&self, mut accepted: Accepted, links: &[CertifiedRecord]) -> Accepted {
        let is_earlier = |link: &CertifiedRecord| {
            recovery_of(&link.record.body.message).is_some_and(|its| its.plan.epoch < self.excerpt.membership_epoch())
        };
        if links.iter().any(|link| is_earlier(link) && !accepted.hashes.contains(&link.header.hash())) {
            accepted.operators.clear();
        }
        accepted
    }

    /// The answer in a response, or the one that a saved whole directory gives. None if the query has found nothing new.
    fn answer_in(
        &self,
        genesis: &VersionedGenesis,
        query: &Query,
        response: &[u8],
        accepted: &Accepted,
    ) -> Result<Option<Answer>, BadDirectory> {
        Ok(match response.strip_prefix(MAGIC) {
            Some([]) => None,
            Some(answer) => Some(decode(answer)?),
            None => {
                let directory =
                    Directory::new(State::founded(genesis), None).updated_accepting(genesis, response, accepted)?;
                let own = directory.state().containers().filter(|(_, its)| its.register.clients.contains(&self.client));
                let own: Vec<_> = own.map(|(id, _)| *id).collect();
                Some(directory.answer(None, self.client, &own, query, directory.proof(directory.links())))
            }
        })
    }

    /// The view in an answer whose header the caller has verified, with this one's announcements where those are newer.
    fn with(&self, genesis: &VersionedGenesis, answer: Answer) -> Result<Self, BadDirectory> {
        let Answer { certified, excerpt, announcements, is_whole } = answer;
        let root = certified.as_ref().map_or_else(|| State::founded(genesis).root(), |(header, _)| header.state);
        let mut view = Self { client: self.client, certified, excerpt, announcements: BTreeMap::new(), is_whole };
        if !view.excerpt.is_of(root) || view.excerpt.members().all(|member| member.role == Role::Observer) {
            return Err(BadDirectory::Unproved);
        }
        let sites: Vec<SiteId> = view.excerpt.members().map(|member| member.site).collect();
        view.announcements.extend(sites.iter().filter_map(|site| Some((*site, self.announcements.get(site)?.clone()))));
        for announcement in announcements.into_inner().into_iter().filter(|its| sites.contains(&its.author)) {
            let known = view.announcements.get(&announcement.author);
            if known.is_none_or(|known| known.body.sequence < announcement.body.sequence) {
                view.announcements.insert(announcement.author, announcement.verify(&genesis.mesh())?);
            }
        }
        Ok(view)
    }
}

impl Answer {
    fn to_bytes(&self) -> Result<Vec<u8>, Malformed> {
        Ok([MAGIC, &encode(self)?].concat())
    }
}

impl Directory {
    /// The response of the site `me` to a client that has these containers.
    pub(crate) fn view_response(
        &self,
        me: SiteId,
        client: ClientId,
        containers: &[ContainerId],
        query: &Query,
    ) -> Result<Vec<u8>, Malformed> {
        let links = match Knowledge::of(query).map(|known| known.lacks(self)).transpose() {
            Ok(lacking) => lacking.unwrap_or_else(|| self.links()),
            Err(instead) => return instead.to_bytes(),
        };
        let proof = self.proof(links);
        // Without a proof, only the state of the genesis can be shown.
        let is_proved = proof.is_some() || self.state().header().is_none();
        let is_new = |known: &[SitePrefix]| {
            self.serving_sites()
                .any(|its| self.heard_rank(its, query).is_some() && !known.contains(&SitePrefix::of(&its.site)))
        };
        if !is_proved || query.known.as_ref().is_some_and(|known| !is_new(known)) {
            return Ok(MAGIC.to_vec());
        }
        self.answer(Some(me), client, containers, query, proof).to_bytes()
    }

    fn answer(
        &self,
        me: Option<SiteId>,
        client: ClientId,
        containers: &[ContainerId],
        query: &Query,
        proof: Option<Proof>,
    ) -> Answer {
        let state = self.state();
        let owners: Vec<SiteId> = containers.iter().filter_map(|id| Some(state.container(id)?.owner)).collect();
        let centre = query.serving.or(me);
        let here = query.position.or_else(|| self.coverage_of(&centre?)?.position);
        let round_trips: RoundTrips =
            centre.and_then(|site| self.announcement(&site)?.body.attributes.get()).unwrap_or_default();
        // The sites in use come first, then those that the client hears, then the nearest.
        let rank = |member: &Member| {
            let site = member.site;
            let is_in_use = [me, query.serving].contains(&Some(site));
            let heard = self.heard_rank(member, query).unwrap_or(usize::MAX);
            let distance = here
                .zip(self.coverage_of(&site).and_then(|its| its.position))
                .map(|(here, there)| here.rough_distance(there));
            let round_trip = round_trips.to(&site).unwrap_or(u32::MAX);
            (Reverse(is_in_use), heard, Reverse(owners.contains(&site)), distance.unwrap_or(u64::MAX), round_trip, site)
        };
        let mut ranked: Vec<_> = self.serving_sites().map(rank).collect();
        // A client that has had to fetch the whole directory keeps its sites, or it would fetch it again at each handover.
        let most = if me.is_some() { SITES_MAX } else { MEMBERS_MAX };
        let is_whole = ranked.len() <= most;
        if !is_whole {
            ranked.select_nth_unstable(most);
            ranked.truncate(most);
        }
        let sites: Vec<SiteId> = ranked.into_iter().map(|(.., site)| site).collect();
        Answer {
            certified: state.header().cloned().zip(proof),
            excerpt: state.excerpt(&sites, client, containers),
            announcements: List::first(
                sites.iter().filter_map(|site| Some(self.announcement(site)?.clone().into_signed())),
            ),
            is_whole,
        }
    }

    fn serving_sites(&self) -> impl Iterator<Item = &Member> {
        self.state().members().filter(|member| member.role != Role::Observer)
    }

    /// The place of a site's strongest transmitter among those that a client hears.
    fn heard_rank(&self, member: &Member, query: &Query) -> Option<usize> {
        let cells = self.coverage_of(&member.site).map_or(&[][..], |coverage| &coverage.cells);
        let is_id = |name: &str| matches!(name.len(), 8 | 64) && member.site.to_string().starts_with(name);
        query.transmitters.iter().map(Text::as_str).position(|name| {
            let mut names = cells.iter().map(Text::as_str).chain([member.name.as_str()]);
            names.any(|its| its.eq_ignore_ascii_case(name) || (!name.is_ascii() && its.to_lowercase() == name))
                || is_id(name)
        })
    }
}

/// Asks a site for a view. The response is not yet verified.
///
/// # Errors
/// If the connection ends, or the response exceeds [`RESPONSE_MAX`].
pub async fn request(connection: &Connection, query: &Query) -> io::Result<Vec<u8>> {
    let (mut send, mut receive) = connection.open_bi().await?;
    send.write_all(&[&MARK[..], &encode(query).map_err(io::Error::other)?].concat()).await?;
    send.finish()?;
    let response = receive.read_to_end(RESPONSE_MAX).await.map_err(io::Error::other)?;
    match [MAGIC, anchor::INSTEAD].iter().any(|magic| response.starts_with(magic)) {
        true => Ok(response),
        false if response.is_empty() => Err(io::Error::other("the site limits the rate of requests")),
        false => Err(io::Error::other("the site sends no view: upgrade godwit there")),
    }
}

#[cfg(test)]
mod recovery_tests;
#[cfg(test)]
mod tests;
