//! Follows the validators from view to view, so that neither a response nor the saved file grows with their changes.
//!
//! ```text
//!  the query's last transmitter:  "godwit/RULES/SINCE/RECOVERY"
//!  response:                      a view with only the links after SINCE, or "link" │ a page of them, or the mesh's rules
//!  saved file:                    "kept" │ hash of the rest (32) │ anchor, view
//! ```
//!
//! The client states its knowledge as a transmitter, because a site refuses a query with a further field.
//!
//! Invariant: an anchor moves only by verified links. A saved one is believed, so no response is ever read as a saved file.

use godwit_ledger::block::Height;
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::light::certified_record::CertifiedRecord;
use godwit_ledger::light::validator_chain::{BadLineage, Undecided, ValidatorChain, Validators, first_page};
use godwit_ledger::recover::{Accepted, recovery_of};
use godwit_ledger::state::State;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::version::{NEWEST_RULES, OLDEST_PEER_RULES};
use godwit_protocol::{ClientId, Hash, Malformed, decode, encode};
use serde::{Deserialize, Serialize};

use super::{Answer, Query, TRANSMITTERS_MAX, View};
use crate::directory::{BadDirectory, Directory};

/// The beginning of a response that is no view.
pub(super) const INSTEAD: &[u8] = b"link";

/// The beginning of a saved file.
const SAVED: &[u8] = b"kept";

/// The beginning of the transmitter that holds a client's [`Knowledge`].
const KNOWLEDGE: &str = "godwit/";

/// The most links in one response: some 30 KB at four validators.
const PAGE_LINKS: usize = 16;

/// The rules that count for a client which states none, and so is older than 0.4.0.
pub(crate) const UNSTATED_RULES: u16 = OLDEST_PEER_RULES - 1;

/// What a client has verified of the validator chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anchor {
    validators: Validators,
    /// The membership epoch that the last recovery has ended.
    recovered_epoch: Option<u64>,
    /// The least height of a view that does not lead back.
    floor: Height,
}

/// The result of a response.
#[derive(Debug)]
pub enum Progress {
    /// The site is behind the client.
    None,
    /// The site has sent only a page of the validator chain, and is to be asked again from this anchor.
    Page(Anchor),
    /// A view, and the anchor after it. The view has no chain of its own: only [`Anchor::update`] continues it.
    View(Anchor, Box<View>),
}

/// What a client tells a site with each query.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Knowledge {
    /// The newest rules that it supports.
    pub rules: u16,
    /// The height of the last link that it has followed.
    since: Height,
    /// The height of the last recovery that it has followed; 0 without one.
    recovery: Height,
}

/// A site's response in place of a view.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Instead {
    /// The mesh's rules, which the client does not support. It might not even decode a view.
    Rules(u16),
    /// The first links that the client lacks.
    Page(ValidatorChain),
}

impl Instead {
    pub(super) fn to_bytes(&self) -> Result<Vec<u8>, Malformed> {
        Ok([INSTEAD, &encode(self)?].concat())
    }
}

impl Knowledge {
    /// The knowledge in a query. Later releases may append fields.
    pub(crate) fn of(query: &Query) -> Option<Self> {
        let mut fields = query.transmitters.last()?.as_str().strip_prefix(KNOWLEDGE)?.split('/');
        let mut number = || fields.next()?.parse::<u64>().ok();
        Some(Self { rules: number()?.try_into().ok()?, since: Height(number()?), recovery: Height(number()?) })
    }

    /// The links that a view for this client needs, or the response that it gets instead.
    pub(super) fn lacks(self, directory: &Directory) -> Result<&[CertifiedRecord], Instead> {
        if self.rules < directory.state().rules() {
            return Err(Instead::Rules(directory.state().rules()));
        }
        let links = self.news(directory.links());
        let page = first_page(links, PAGE_LINKS);
        if page.len() == links.len() {
            return Ok(links);
        }
        Err(Instead::Page(ValidatorChain { links: List::first(page.iter().cloned()) }))
    }

    /// The links from the first recovery that the client has not followed, which may replace links that it has. Without such a
    /// recovery, those after its last link.
    fn news(self, links: &[CertifiedRecord]) -> &[CertifiedRecord] {
        let is_new = |link: &CertifiedRecord| {
            link.header.height > self.recovery && recovery_of(&link.record.body.message).is_some()
        };
        let after = || links.partition_point(|link| link.header.height <= self.since);
        &links[links.iter().position(is_new).unwrap_or_else(after)..]
    }
}

impl Anchor {
    /// The anchor of a client that knows only the genesis.
    #[must_use]
    pub fn founded(genesis: &VersionedGenesis) -> Self {
        Self { validators: Validators::of(&State::founded(genesis)), recovered_epoch: None, floor: Height(0) }
    }

    /// The hashes of the recoveries that it has followed.
    pub fn recoveries(&self) -> impl Iterator<Item = Hash> {
        self.validators.recoveries().iter().map(|at| at.block)
    }

    fn knowledge(&self) -> Knowledge {
        let recovery = self.validators.recoveries().last().map_or(Height(0), |at| at.height);
        Knowledge { rules: NEWEST_RULES, since: self.validators.since(), recovery }
    }

    /// The query to send, which also says what the client knows.
    #[must_use]
    pub fn query(&self, query: &Query) -> Query {
        let Knowledge { rules, since, recovery } = self.knowledge();
        let stated = Text::clipped(&format!("{KNOWLEDGE}{rules}/{}/{}", since.0, recovery.0));
        let heard = query.transmitters.iter().take(TRANSMITTERS_MAX - 1).cloned();
        Query { transmitters: List::first(heard.chain([stated])), ..query.clone() }
    }

    /// Verifies any release's response to [`Anchor::query`]. `view` is the client's last one.
    ///
    /// # Errors
    /// [`BadDirectory`] if any part of it is not proved, or the mesh's rules are too new.
    pub fn update(
        &self,
        view: &View,
        genesis: &VersionedGenesis,
        query: &Query,
        response: &[u8],
        accepted: &Accepted,
    ) -> Result<Progress, BadDirectory> {
        let mut accepted = accepted.clone();
        accepted.hashes.extend(self.recoveries());
        if let Some(instead) = response.strip_prefix(INSTEAD) {
            let next = match decode::<Instead>(instead)? {
                Instead::Rules(rules) if rules > NEWEST_RULES => return Err(Undecided::Rules(rules).into()),
                Instead::Rules(_) => return Ok(Progress::None),
                Instead::Page(page) => self.follow(&page.links, view, accepted)?,
            };
            return Ok(if next == *self { Progress::None } else { Progress::Page(next) });
        }
        let Some(mut answer) = view.answer_in(genesis, query, response, &accepted)? else {
            return Ok(Progress::View(self.clone(), Box::new(view.clone())));
        };
        let mut next = self.clone();
        match &mut answer.certified {
            Some((header, proof)) => {
                next = self.follow(&std::mem::take(&mut proof.chain).links, view, accepted)?;
                if header.height < next.floor {
                    return Ok(Progress::None);
                }
                next.validators.check(header, &proof.certificate)?;
                next.floor = header.height;
            }
            None if self.floor > Height(0) => return Ok(Progress::None),
            None => {}
        }
        Ok(Progress::View(next, Box::new(view.with(genesis, answer)?)))
    }

    /// The anchor after those of these links that are new to it.
    fn follow(&self, links: &[CertifiedRecord], view: &View, accepted: Accepted) -> Result<Self, BadLineage> {
        let links = self.knowledge().news(links);
        let (accepted, mut next) = (view.narrowed(accepted, links), self.clone());
        for (index, link) in (1..).zip(links) {
            let (height, known) = (link.header.height, next.knowledge());
            let epoch = recovery_of(&link.record.body.message).map(|recovery| recovery.plan.epoch);
            // A recovery may take the place of known changes, but not of another recovery.
            let followed = if epoch > next.recovered_epoch && height > known.recovery {
                next.validators.skip_to_recovery(link, &accepted)
            } else {
                next.validators.follow_accepting(link, &accepted)
            };
            next.validators = followed.map_err(|source| BadLineage::Link { index, height, source })?;
            next.floor = if epoch.is_some() { height } else { next.floor.max(height.next()) };
            next.recovered_epoch = next.recovered_epoch.max(epoch);
        }
        Ok(next)
    }

    /// The content of the client's file.
    ///
    /// # Errors
    /// [`Malformed`] if it exceeds the codec's limit.
    pub fn save(&self, view: &View) -> Result<Vec<u8>, Malformed> {
        let body = encode(&(self, view.to_answer()))?;
        Ok([SAVED, &Hash::of(&body).0, &body].concat())
    }

    /// Reads the client's own file. That of an earlier release is a response, whose recoveries the client has accepted.
    ///
    /// # Errors
    /// [`BadDirectory`] if it is damaged, or another mesh's.
    pub fn load(genesis: &VersionedGenesis, client: ClientId, bytes: &[u8]) -> Result<(Self, View), BadDirectory> {
        let (founded, view) = (Self::founded(genesis), View::founded(genesis, client));
        if let Some(saved) = bytes.strip_prefix(SAVED) {
            let intact = saved.split_first_chunk::<32>().filter(|(hash, body)| Hash::of(body).0 == **hash);
            let (_, body) = intact.ok_or_else(|| Malformed::Invalid("its checksum is wrong".to_owned()))?;
            let (anchor, answer): (Self, Answer) = decode(body)?;
            if anchor.validators.mesh() != genesis.mesh() {
                return Err(Undecided::Mesh(anchor.validators.mesh()).into());
            }
            return Ok((anchor, view.with(genesis, answer)?));
        }
        let mut accepted = Accepted::default();
        loop {
            match founded.update(&view, genesis, &Query::default(), bytes, &accepted) {
                Ok(Progress::View(anchor, view)) => return Ok((anchor, *view)),
                Ok(_) => return Ok((founded, view)),
                Err(bad) if bad.recovery().is_none_or(|at| accepted.hashes.contains(&at.block)) => return Err(bad),
                Err(bad) => accepted.hashes.extend(bad.recovery().map(|at| at.block)),
            }
        }
    }
}

#[cfg(test)]
mod tests;
