//! Flattens blocks into rows, and writes rows as JSON Lines or CSV.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};
use std::ops::RangeInclusive;

use godwit_api::csv::defuse;
use godwit_api::view::ActorView;
use godwit_daemon_core::history::History;
use godwit_daemon_core::history::describe::summary;
use godwit_ledger::block::{Committed, Header};
use godwit_ledger::record::record_id;
use godwit_ledger::recover::{Accepted, Break, recovery_in};
use godwit_project::terminal::error::CliError;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::register::ActedAt;
use godwit_protocol::{ContainerId, Message, OfferId, RecordId, SiteId, Time, decode};
use serde::Serialize;

use crate::cli::ledger_source::{BoxError, recoveries};

/// Offers whose container is remembered, the oldest forgotten first: so many later it has ended long ago.
const OFFERS_MAX: usize = 65_536;

/// One record.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// The block.
    pub height: u64,
    /// The block's time, in ms since the Unix epoch.
    pub time: Time,
    /// Its place in the block, from 0.
    pub index: u32,
    /// Its id.
    pub record: RecordId,
    /// Who appended it.
    pub author: SiteId,
    /// Its kind.
    pub kind: &'static str,
    /// The offer that it makes or is about.
    pub offer: Option<OfferId>,
    /// The container that it is about.
    pub container: Option<ContainerId>,
    /// All that it says.
    pub message: Message,
    /// The time at which its site made the change while cut off, in ms since the Unix epoch.
    pub acted_at: Option<Time>,
    /// A recovery, a change of seats or time, or a reclaim after a recovery, in words. It holds no member's text.
    pub note: Option<String>,
    /// The user or Kubernetes object that caused it.
    pub user: Option<String>,
    /// That user's way in, such as `oidc` or `socket:0`.
    pub via: Option<String>,
    /// The site that vouches for that user.
    pub user_site: Option<SiteId>,
}

impl Row {
    /// The message as JSON.
    pub fn json(&self) -> Result<String, BoxError> {
        Ok(serde_json::to_string(&self.message)?)
    }
}

/// The heading of the columns.
pub const COLUMNS: [&str; 14] = [
    "height",
    "time",
    "index",
    "record",
    "author",
    "kind",
    "offer",
    "container",
    "message",
    "acted_at",
    "note",
    "user",
    "via",
    "user_site",
];

/// Where rows go.
pub trait Sink {
    /// One more row.
    fn row(&mut self, row: Row) -> Result<(), BoxError>;
    /// No more.
    fn finish(self: Box<Self>) -> Result<(), BoxError>;
}

/// Flattens blocks.
pub struct RowExporter {
    wanted: RangeInclusive<u64>,
    sink: Box<dyn Sink>,
    containers: BTreeMap<OfferId, ContainerId>,
    order: VecDeque<OfferId>,
    accepted: Accepted,
    /// The height that is due, if gaps are refused.
    next: Option<u64>,
}

impl RowExporter {
    pub fn new(wanted: RangeInclusive<u64>, sink: Box<dyn Sink>) -> Self {
        Self {
            wanted,
            sink,
            containers: BTreeMap::new(),
            order: VecDeque::new(),
            accepted: Accepted::default(),
            next: None,
        }
    }

    /// Continues through these recoveries. Any other ends the export.
    pub fn accepting(self, accepted: Accepted) -> Self {
        Self { accepted, ..self }
    }

    /// Ends the export at any block from `base` on that is missing.
    pub fn beginning_at(self, base: u64) -> Self {
        Self { next: Some(base), ..self }
    }

    /// Writes the records of the wanted blocks. Returns their number, and the recoveries up to the last of them.
    pub fn write(
        mut self,
        blocks: &mut dyn Iterator<Item = Result<Vec<u8>, BoxError>>,
        progress: &mut dyn FnMut(&Header),
    ) -> Result<(u64, Vec<Break>), CliError> {
        let (mut count, mut passed) = (0, Vec::new());
        for block in blocks {
            let committed: Committed = block.and_then(|bytes| Ok(decode(&bytes)?)).map_err(read_error)?;
            let height = committed.block.header.height.0;
            if let Some(due) = self.next.filter(|due| height > *due && due <= self.wanted.end()) {
                return Err(read_error(format!("block {due} is missing").into()));
            }
            self.next = self.next.map(|_| height.saturating_add(1));
            if height > *self.wanted.end() {
                break;
            }
            progress(&committed.block.header);
            if let Some(recovery) = recovery_in(&committed.block) {
                let at = Break::at(&committed.block.header);
                if !self.accepted.has(&committed.block.header, recovery) {
                    // The rows before it stay readable.
                    self.sink.finish().map_err(write_error)?;
                    return Err(recoveries::stopped("export", at));
                }
                passed.push(at);
            }
            for row in self.rows(&committed).map_err(read_error)? {
                if self.wanted.contains(&height) {
                    self.sink.row(row).map_err(write_error)?;
                    count += 1;
                }
            }
        }
        self.sink.finish().map_err(write_error)?;
        Ok((count, passed))
    }

    fn rows(&mut self, committed: &Committed) -> Result<Vec<Row>, BoxError> {
        let (header, names) = (&committed.block.header, History::default());
        let mut rows = Vec::with_capacity(committed.block.records.len());
        for (index, record) in (0..).zip(committed.block.records.iter()) {
            let message = record.body.message.untagged().clone();
            let id = record_id(&header.mesh, record)?;
            let offer = match &message {
                Message::Offer(offer) => {
                    self.remember(id.into(), offer.container);
                    Some(id.into())
                }
                other => other.offer(),
            };
            let container = match &message {
                Message::Register(register) => Some(register.container),
                Message::Retire(retire) => Some(retire.container),
                Message::Trust(record) => record.change.container(),
                Message::Revision(record) => Some(record.change.container()),
                Message::Failover(record) => record.change.container(),
                Message::Amend(amendment) => match amendment.proposal.change {
                    MeshChange::Reclaim { container } => Some(container),
                    _ => None,
                },
                _ => offer.and_then(|offer| self.containers.get(&offer).copied()),
            };
            let (author, kind) = (record.author, message.name());
            let (height, time) = (header.height.0, header.time);
            let (acted_at, note) = (record.body.message.attributes().get::<ActedAt>().map(|at| at.0), note(&message));
            let actor = names.actor_of(&record.body.message);
            let via = actor.as_ref().map(ActorView::via_with_uid);
            let (user, user_site) = actor.map(|its| (its.user, its.site)).unzip();
            rows.push(Row {
                height,
                time,
                index,
                record: id,
                author,
                kind,
                offer,
                container,
                message,
                acted_at,
                note,
                user,
                via,
                user_site,
            });
        }
        Ok(rows)
    }

    fn remember(&mut self, offer: OfferId, container: ContainerId) {
        if self.order.len() == OFFERS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.containers.remove(&oldest);
        }
        self.order.push_back(offer);
        self.containers.insert(offer, container);
    }
}

fn note(message: &Message) -> Option<String> {
    let has_note = match message {
        Message::Recover(_) | Message::Volume(_) | Message::Fleet(_) | Message::Reboot(_) => true,
        Message::Amend(amendment) => matches!(
            amendment.proposal.change,
            MeshChange::Seats(_) | MeshChange::SetTimeBack | MeshChange::Reclaim { .. }
        ),
        _ => false,
    };
    has_note.then(|| summary(message, &History::default()))
}

fn read_error(source: BoxError) -> CliError {
    let remedy = Some("`godwit audit` names the first damaged block".to_owned());
    CliError::Part { what: "read the ledger", source, remedy }
}

/// The target's disk is full, or its reader has gone.
pub fn write_error(source: BoxError) -> CliError {
    match source.downcast::<io::Error>() {
        Ok(source) => CliError::Io { what: "write the export".to_owned(), source: *source },
        Err(source) => CliError::Part { what: "write the export", source, remedy: None },
    }
}

/// JSON Lines.
pub struct JsonLinesSink<W>(W);

impl<W: Write> JsonLinesSink<W> {
    pub fn new(target: W) -> Self {
        Self(target)
    }
}

impl<W: Write> Sink for JsonLinesSink<W> {
    fn row(&mut self, row: Row) -> Result<(), BoxError> {
        let mut line = serde_json::to_vec(&row)?;
        line.push(b'\n');
        Ok(self.0.write_all(&line)?)
    }

    fn finish(mut self: Box<Self>) -> Result<(), BoxError> {
        Ok(self.0.flush()?)
    }
}

/// CSV as RFC 4180 has it, but for the ends of its lines.
pub struct CsvSink<W: Write>(csv::Writer<W>);

impl<W: Write> CsvSink<W> {
    pub fn new(target: W) -> Result<Self, CliError> {
        let mut writer = csv::Writer::from_writer(target);
        writer.write_record(COLUMNS).map_err(|error| write_error(cause(error)))?;
        Ok(Self(writer))
    }
}

impl<W: Write> Sink for CsvSink<W> {
    fn row(&mut self, row: Row) -> Result<(), BoxError> {
        // A spreadsheet that is set to semicolons would begin a cell, and so perhaps a formula, inside a member's text.
        let message = row.json()?.replace(';', "\\u003b");
        let optional = |id: Option<String>| id.unwrap_or_default();
        let written = self.0.write_record([
            row.height.to_string(),
            row.time.0.to_string(),
            row.index.to_string(),
            row.record.to_string(),
            row.author.to_string(),
            row.kind.to_owned(),
            optional(row.offer.map(|id| id.to_string())),
            optional(row.container.map(|id| id.to_string())),
            message,
            optional(row.acted_at.map(|at| at.0.to_string())),
            optional(row.note),
            defuse(&optional(row.user)),
            optional(row.via),
            optional(row.user_site.map(|id| id.to_string())),
        ]);
        written.map_err(cause)
    }

    fn finish(mut self: Box<Self>) -> Result<(), BoxError> {
        Ok(self.0.flush()?)
    }
}

/// A reader that has gone is told by the kind of the error, which `csv` drops when it makes one of `io` of its own.
fn cause(error: csv::Error) -> BoxError {
    match error.kind() {
        csv::ErrorKind::Io(source) => io::Error::new(source.kind(), error).into(),
        _ => error.into(),
    }
}
