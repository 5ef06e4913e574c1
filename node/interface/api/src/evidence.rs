//! The hashes and the file format of an exported log of actions, and of hashed names. `docs/action-log-format.md` specifies them.
//!
//! ```text
//!  seed ─► link 1 ─► link 2 ─► … ─► the head in the ledger
//!            ▲         ▲
//!         entries   (dropped: only their number and digest remain)
//! ```
//!
//! A link holds entries of one user and class, so that a flood can be dropped without another user's entries, and leaves few links.

use std::io::{self, Write};

use ed25519_dalek::SigningKey;
use godwit_protocol::actor::Actor;
use godwit_protocol::record::user::LogHead;
use godwit_protocol::{Hash, MeshId, Signable, Signed, SiteId};
use serde::{Deserialize, Serialize};

use super::view::{ActionView, via_parts};

/// The version of the file's format.
pub const FORMAT: u32 = 1;

/// The fewest entries that a log keeps after it has dropped any: the smallest class, less the largest link.
pub const KEPT_MIN: usize = 9_500;

/// One line of the file.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Line {
    Log(Header),
    Entry(ActionView),
    /// Ends the entries since the last link.
    Link(Link),
    /// The last line. Without it anyone could cut the file at an earlier head.
    Signature(Signed<FileHash>),
}

/// The hash of a file's lines so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileHash(Hash);

impl Signable for FileHash {
    const DOMAIN: &'static str = "godwit/log-file";
    type Author = SiteId;
}

impl FileHash {
    pub fn after(self, line: &str) -> Self {
        Self(Hash::of_parts("godwit/log-line", &[&self.0.0, line.as_bytes()]))
    }
}

pub struct LogWriter<W>(W, FileHash);

impl<W: Write> LogWriter<W> {
    pub fn new(file: W) -> Self {
        Self(file, FileHash::default())
    }

    pub fn write(&mut self, line: &Line) -> io::Result<()> {
        let text = serde_json::to_string(line)?;
        self.1 = self.1.after(&text);
        writeln!(self.0, "{text}")
    }

    pub fn sign(mut self, mesh: &MeshId, key: &SigningKey) -> io::Result<()> {
        let signed = Signed::sign(mesh, key, self.1).map_err(io::Error::other)?;
        self.write(&Line::Signature(signed.into_signed()))?;
        self.0.flush()
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Header {
    pub format: u32,
    pub mesh: MeshId,
    pub site: SiteId,
    /// The secret beginning of the chain, without which nobody can test guesses against a head in the ledger.
    pub seed: Hash,
    pub links: u64,
    /// A height at which the ledger has the head; none if the site could not append it.
    pub height: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    pub entries: u64,
    pub digest: Hash,
    pub dropped: bool,
}

/// The head of an empty log.
pub fn first_head(seed: Hash) -> LogHead {
    LogHead { log: Hash::of_parts("godwit/log-id", &[&seed.0]), links: 0, dropped: 0, hash: seed }
}

impl Link {
    /// The digest leaves out an entry's `records`, which can grow later. Each of those names its entry.
    pub fn of(entries: &[ActionView]) -> Self {
        let text = |ActionView {
                        sequence,
                        time_ms,
                        user,
                        from,
                        method,
                        path,
                        detail,
                        status,
                        times,
                        via,
                        uid,
                        ledger_name,
                        records: _,
                    }: &ActionView| {
            serde_json::json!([
                sequence,
                time_ms,
                user,
                from,
                method,
                path,
                detail,
                status,
                times,
                via,
                uid,
                ledger_name
            ])
            .to_string()
        };
        let texts: Vec<String> = entries.iter().map(text).collect();
        let digest = Hash::of_parts("godwit/log-entries", &texts.iter().map(String::as_bytes).collect::<Vec<_>>());
        Self { entries: entries.len() as u64, digest, dropped: false }
    }

    /// The head after this link.
    pub fn after(&self, head: LogHead) -> LogHead {
        let hash = Hash::of_parts("godwit/log-link", &[&head.hash.0, &self.entries.to_le_bytes(), &self.digest.0]);
        let dropped = head.dropped.saturating_add(if self.dropped { self.entries } else { 0 });
        LogHead { log: head.log, links: head.links + 1, dropped, hash }
    }
}

/// Whether an entry is the request that a record's actor names.
pub fn confirms(entry: &ActionView, actor: &Actor) -> bool {
    let (via, uid) = via_parts(actor.via);
    actor.entry.is_some_and(|named| (named.sequence, named.time) == (entry.sequence, entry.time_ms))
        && (entry.ledger_name.as_deref(), entry.via.as_deref(), entry.uid)
            == (Some(actor.name.as_str()), Some(via), uid)
}

/// The name that the ledger has in place of a user's.
pub fn hashed_name(user: &str, key: &Hash) -> String {
    format!("hash:{}", &blake3::keyed_hash(&key.0, user.as_bytes()).to_hex()[..32])
}
