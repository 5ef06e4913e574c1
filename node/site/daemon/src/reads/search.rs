//! Searches the stored records, from the newest back, with a bounded amount of work for each page.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;

use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{FoundRecord, RecordPage, RecordQuery};
use godwit_daemon_core::history::describe::summary;
use godwit_ledger::block::{Committed, Height};
use godwit_ledger::record::{SignedRecord, record_id};
use godwit_ledger::store::StoreError;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::client::{ClientChange, ClientRecord};
use godwit_protocol::{ContainerId, Message, OfferId, RecordId};

use super::ledger::{Stored, failed};

/// Maximum and default number of records on one page of results.
const PAGE_MAX: u16 = 200;
const PAGE_DEFAULT: u16 = 50;

/// Maximum number of blocks plus records that are decoded for one page, which takes a fraction of a second.
const WORK_MAX: usize = 20_000;

/// Maximum length of a search term in bytes. Names and summaries are shorter.
const CONDITION_MAX: usize = 256;

/// Minimum number of hex digits for a term that could also be a name or a word to match as an id prefix.
const PREFIX_MIN: usize = 4;

/// A block height and a record index. A search continues with the records before this position.
type Cursor = (u64, u32);

impl Stored<'_> {
    pub fn search(self, caller: &Caller, filter: &RecordQuery) -> Result<RecordPage, ApiProblem> {
        self.search_within(caller, filter, WORK_MAX)
    }

    /// The container that a record is about, if the caller may see it.
    pub fn subject(self, caller: &Caller, message: &Message) -> Option<ContainerId> {
        let (container, site, kind, text, names, offers, found) = Default::default();
        let (ledger, period) = (self, 0..=u64::MAX);
        let mut search =
            Search { ledger, caller, container, site, kind, text, names, period, most: 0, work: 0, offers, found };
        search.container_of(message.untagged()).ok()?.filter(|id| self.snapshot.shows(caller, id))
    }

    pub fn search_within(self, caller: &Caller, filter: &RecordQuery, work: usize) -> Result<RecordPage, ApiProblem> {
        let most = filter.most.unwrap_or(PAGE_DEFAULT);
        if !(1..=PAGE_MAX).contains(&most) {
            return Err(ApiProblem::new(Kind::Invalid, format!("`most` is 1 to {PAGE_MAX}, not {most}")));
        }
        let mut search = Search {
            ledger: self,
            caller,
            container: condition("container", filter.container.as_deref())?,
            site: condition("site", filter.site.as_deref())?,
            kind: condition("kind", filter.kind.as_deref())?,
            text: condition("text", filter.text.as_deref())?,
            names: condition("user", filter.user.as_deref())?.into_iter().chain(filter.user_hashes.clone()).collect(),
            period: filter.since_ms.unwrap_or(0)..=filter.until_ms.unwrap_or(u64::MAX),
            most: most.into(),
            work,
            offers: BTreeMap::new(),
            found: Vec::new(),
        };
        let tip = (self.snapshot.state.height().0, u32::MAX);
        let before = filter.cursor.as_deref().filter(|text| !text.is_empty()).map_or(Ok(tip), cursor)?.min(tip);
        let next = match condition("id", filter.id.as_deref())? {
            Some(prefix) => search.by_id(&prefix, before)?,
            None => search.scan(before).map_err(failed)?,
        };
        Ok(RecordPage {
            records: search.found,
            next: next.map(|(height, index)| format!("{height}.{index}")),
            searched_to: next.map_or(self.snapshot.base.0, |(height, _)| height),
        })
    }
}

/// Trims and lowercases a search term, and checks its length; `None` if it is blank.
fn condition(name: &str, text: Option<&str>) -> Result<Option<String>, ApiProblem> {
    match text.map(str::trim) {
        Some(text) if text.len() > CONDITION_MAX => {
            Err(ApiProblem::new(Kind::Invalid, format!("`{name}` has more than {CONDITION_MAX} bytes"))
                .remedy("search for a part of it"))
        }
        text => Ok(text.filter(|text| !text.is_empty()).map(str::to_lowercase)),
    }
}

fn cursor(text: &str) -> Result<Cursor, ApiProblem> {
    let parse = |(height, index): (&str, &str)| Some((height.parse().ok()?, index.parse().ok()?));
    text.split_once('.').and_then(parse).ok_or_else(|| {
        ApiProblem::new(Kind::Invalid, "`cursor` is not valid").remedy("pass the `next` of the previous page")
    })
}

struct Search<'a> {
    ledger: Stored<'a>,
    caller: &'a Caller,
    container: Option<String>,
    site: Option<String>,
    kind: Option<String>,
    text: Option<String>,
    /// The wanted user, by name and by hashes; empty for any user.
    names: Vec<String>,
    /// Of block times, in ms.
    period: RangeInclusive<u64>,
    most: usize,
    /// The number of blocks and records that may still be decoded for this page.
    work: usize,
    /// Cache of each offer's container, for the offers that were looked up in the block store.
    offers: BTreeMap<OfferId, Option<ContainerId>>,
    found: Vec<FoundRecord>,
}

impl Search<'_> {
    /// Scans the records backwards from `before`. Returns the next page's cursor, or `None` after the oldest block.
    fn scan(&mut self, before: Cursor) -> Result<Option<Cursor>, StoreError> {
        let oldest = self.ledger.snapshot.base.0.max(1);
        for height in (oldest..=before.0).rev() {
            let Some(committed) = self.block(Height(height))? else { break };
            if committed.block.header.time.0 < *self.period.start() {
                break;
            }
            let count = u32::try_from(committed.block.records.len()).unwrap_or(u32::MAX);
            for index in (0..count).rev().filter(|index| (height, *index) < before) {
                self.consider(&committed, index)?;
                if self.is_finished() && (height, index) != (oldest, 0) {
                    return Ok(Some((height, index)));
                }
            }
            // Check the work budget here too, because an empty block skips the loop above.
            if self.is_finished() && height > oldest && (height, 0) < before {
                return Ok(Some((height, 0)));
            }
        }
        Ok(None)
    }

    fn by_id(&mut self, prefix: &str, before: Cursor) -> Result<Option<Cursor>, ApiProblem> {
        let archive = self.ledger.archive;
        let ids = archive.find(prefix, usize::from(PAGE_MAX) + 1).map_err(failed)?;
        if ids.len() > usize::from(PAGE_MAX) {
            return Err(ApiProblem::new(Kind::Invalid, format!("more than {PAGE_MAX} records have this id prefix"))
                .remedy("give a longer id prefix"));
        }
        let places = ids.iter().filter_map(|id| archive.locate(id).transpose());
        let places: Result<Vec<Cursor>, _> = places.map(|place| place.map(|at| (at.height.0, at.index))).collect();
        let mut places = places.map_err(failed)?;
        places.retain(|place| *place < before);
        places.sort_unstable();
        while let Some((height, index)) = places.pop() {
            if let Some(committed) = self.block(Height(height)).map_err(failed)? {
                self.consider(&committed, index).map_err(failed)?;
            }
            if self.is_finished() && !places.is_empty() {
                return Ok(Some((height, index)));
            }
        }
        Ok(None)
    }

    fn is_finished(&self) -> bool {
        self.found.len() >= self.most || self.work == 0
    }

    fn block(&mut self, height: Height) -> Result<Option<Committed>, StoreError> {
        let committed = self.ledger.archive.block(height)?;
        self.work = self.work.saturating_sub(1 + committed.as_ref().map_or(0, |one| one.block.records.len()));
        Ok(committed)
    }

    /// Adds a record to the page if it meets all conditions. Cheap conditions are tested first.
    fn consider(&mut self, committed: &Committed, index: u32) -> Result<(), StoreError> {
        let (snapshot, header) = (self.ledger.snapshot, &committed.block.header);
        let Some(record) = committed.block.records.get(index as usize) else { return Ok(()) };
        let is_author = |wanted: &String| is_named(wanted, &record.author, &snapshot.history.site(&record.author));
        if self.kind.as_ref().is_some_and(|kind| kind != record.body.message.name()) || !self.site.iter().all(is_author)
        {
            return Ok(());
        }
        let is_by = |user: &String| snapshot.history.actor_of(&record.body.message).is_some_and(|actor| actor.is(user));
        if !self.period.contains(&header.time.0) || !(self.names.is_empty() || self.names.iter().any(is_by)) {
            return Ok(());
        }
        let container = self.container_of(record.body.message.untagged())?;
        let is_shown = self.caller.tenant.is_none() || container.is_some_and(|id| snapshot.shows(self.caller, &id));
        let name = container.map(|id| match record.body.message.untagged() {
            Message::Register(register) => register.name.to_string(),
            _ => snapshot.history.container(&id),
        });
        let is_about = |wanted: &String| match &record.body.message {
            Message::Fleet(its) => {
                snapshot.history.changed_fleet(its).is_some_and(|name| is_named(wanted, &its.fleet, &name))
            }
            _ => container.zip(name.as_ref()).is_some_and(|(id, name)| is_named(wanted, &id, name)),
        };
        if !is_shown || !self.container.iter().all(is_about) {
            return Ok(());
        }
        let Ok(id) = record_id(&header.mesh, record) else { return Ok(()) };
        if self.has_text(id, record, container, name.clone()) {
            let (height, time_ms) = (header.height.0, header.time);
            let record = snapshot.record(id, record);
            self.found.push(FoundRecord { height, time_ms, index, container, container_name: name, record });
        }
        Ok(())
    }

    fn has_text(
        &self,
        id: RecordId,
        record: &SignedRecord,
        container: Option<ContainerId>,
        name: Option<String>,
    ) -> bool {
        let Some(text) = &self.text else { return true };
        let (message, names) = (&record.body.message, &self.ledger.snapshot.history);
        let words = [message.name().to_owned(), summary(message, names), names.site(&record.author)];
        let user = names.actor_of(message).map(|actor| actor.user);
        words.into_iter().chain(name).chain(user).any(|words| words.to_lowercase().contains(text))
            || begins(&id, text)
            || message.offer().is_some_and(|offer| begins(&offer, text))
            || container.is_some_and(|container| begins(&container, text))
    }

    fn container_of(&mut self, message: &Message) -> Result<Option<ContainerId>, StoreError> {
        Ok(match message {
            Message::Register(register) => Some(register.container),
            Message::Retire(retire) => Some(retire.container),
            Message::Offer(offer) => Some(offer.container),
            Message::Failover(record) => record.change.container(),
            Message::Trust(record) => record.change.container(),
            Message::Revision(record) => Some(record.change.container()),
            Message::Amend(amendment) => match amendment.proposal.change {
                MeshChange::Reclaim { container } => Some(container),
                _ => None,
            },
            Message::Client(ClientRecord { change: ClientChange::Bind { container, .. }, .. }) => Some(*container),
            other => other.offer().map(|offer| self.offered(offer)).transpose()?.flatten(),
        })
    }

    /// The container of an offer, from the history or else from the offer's record.
    fn offered(&mut self, offer: OfferId) -> Result<Option<ContainerId>, StoreError> {
        let known = self.ledger.snapshot.history.container_of(&offer).map(Some);
        if let Some(container) = known.or_else(|| self.offers.get(&offer).copied()) {
            return Ok(container);
        }
        let mut container = None;
        if let Some(place) = self.ledger.archive.locate(&RecordId(offer.0))?
            && let Some(committed) = self.block(place.height)?
            && let Some(record) = committed.block.records.get(place.index as usize)
            && let Message::Offer(body) = record.body.message.untagged()
        {
            container = Some(body.container);
        }
        self.offers.insert(offer, container);
        Ok(container)
    }
}

fn is_named(wanted: &str, id: &impl Display, name: &str) -> bool {
    name.to_lowercase() == wanted || begins(id, wanted)
}

fn begins(id: &impl Display, prefix: &str) -> bool {
    prefix.len() >= PREFIX_MIN
        && prefix.bytes().all(|digit| digit.is_ascii_hexdigit())
        && id.to_string().starts_with(prefix)
}
