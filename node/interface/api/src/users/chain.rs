//! Links the completed entries of the log of actions into a hash chain, drops the oldest, and exports the rest.
//!
//! Invariant: a link displaces only links of its own class, and those of the user who has the most entries.
//! Invariant: a head leaves this module only after its links are synced to disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::Write;
use std::sync::Arc;

use ed25519_dalek::SigningKey;
use godwit_protocol::record::user::LogHead;
use godwit_protocol::{Hash, MeshId};
use rocksdb::Direction;
use serde::{Deserialize, Serialize};

use super::Users;
use super::actions::{Class, key};
use super::store::{Batch, Row, Store};
use crate::error::{ApiProblem, Kind};
use crate::evidence::{FORMAT, Header, KEPT_MIN, Line, Link, LogWriter, first_head};
use crate::view::ActionView;

/// The most entries that wait for a link, and so the most in one link.
pub(super) const UNLINKED_MAX: usize = 500;
const _: () = assert!((KEPT_MIN + UNLINKED_MAX) as u64 <= Class::Refusal.room());

#[derive(Serialize, Deserialize)]
struct StoredLink {
    link: Link,
    class: Class,
    user: Option<String>,
    /// The numbers of its entries; empty once they are dropped.
    sequences: Vec<u64>,
}

impl Row for StoredLink {
    const TABLE: &'static str = "link";
}

/// The last head that the ledger has committed.
impl Row for LogHead {
    const TABLE: &'static str = "committed-head";
}

pub(super) struct Chain {
    head: LogHead,
    /// The numbers of the completed entries that have no link yet.
    pub unlinked: Vec<u64>,
    kept: BTreeMap<Class, BTreeMap<Option<String>, Kept>>,
    /// No entry is dropped while a clone exists.
    pin: Arc<()>,
}

/// One user's entries of one class.
#[derive(Default)]
struct Kept {
    entries: u64,
    /// The oldest first.
    links: VecDeque<u64>,
}

/// A head whose entries stay for as long as this value.
pub struct PinnedHead {
    pub head: LogHead,
    _pin: Arc<()>,
}

fn missing(what: &str, number: u64) -> ApiProblem {
    ApiProblem::new(Kind::Failed, format!("the log of actions lacks its {what} {number}"))
}

impl Chain {
    /// Reads the links. Any other of the `stored` entries is of an earlier process, and so complete.
    pub fn open(store: &Store, seed: Hash, mut stored: BTreeSet<u64>) -> Result<Self, ApiProblem> {
        let mut chain = Self { head: first_head(seed), unlinked: Vec::new(), kept: BTreeMap::new(), pin: Arc::new(()) };
        for row in store.scan::<StoredLink>("", Direction::Forward) {
            let (_, link) = row?;
            for sequence in &link.sequences {
                stored.remove(sequence);
            }
            chain.add(link);
        }
        chain.unlinked.extend(stored);
        Ok(chain)
    }

    fn add(&mut self, StoredLink { link, class, user, .. }: StoredLink) {
        self.head = link.after(self.head);
        if !link.dropped {
            let kept = self.kept.entry(class).or_default().entry(user).or_default();
            kept.entries += link.entries;
            kept.links.push_back(self.head.links);
        }
    }

    /// Links the entries that wait. After an error the rest is linked at the next start.
    pub fn extend(&mut self, store: &Store) -> Result<(), ApiProblem> {
        for sequences in std::mem::take(&mut self.unlinked).chunks(UNLINKED_MAX) {
            let mut groups = BTreeMap::<_, Vec<ActionView>>::new();
            for sequence in sequences {
                let Some(entry) = store.get::<ActionView>(&key(*sequence))? else { continue };
                groups.entry((Class::of(&entry), entry.user.clone())).or_default().push(entry);
            }
            for ((class, user), entries) in groups {
                let sequences = entries.iter().map(|entry| entry.sequence).collect();
                let link = StoredLink { link: Link::of(&entries), class, user, sequences };
                store.write_unsynced(Batch::default().put(&key(self.head.links + 1), &link))?;
                self.add(link);
            }
        }
        if Arc::strong_count(&self.pin) == 1 { self.displace(store) } else { Ok(()) }
    }

    fn displace(&mut self, store: &Store) -> Result<(), ApiProblem> {
        for (class, users) in &mut self.kept {
            while users.values().map(|kept| kept.entries).sum::<u64>() > class.room()
                && let Some(kept) = users.values_mut().max_by_key(|kept| kept.entries)
                && let Some(&oldest) = kept.links.front()
            {
                let mut stored: StoredLink = store.get(&key(oldest))?.ok_or_else(|| missing("link", oldest))?;
                let delete = |batch: Batch, sequence| batch.delete::<ActionView>(&key(sequence));
                let batch = stored.sequences.drain(..).fold(Batch::default(), delete);
                stored.link.dropped = true;
                store.write_unsynced(batch.put(&key(oldest), &stored))?;
                kept.links.pop_front();
                kept.entries -= stored.link.entries;
                self.head.dropped += stored.link.entries;
            }
        }
        Ok(())
    }
}

impl Users {
    /// Whether a head in the ledger covers all completed entries.
    pub fn is_log_covered(&self) -> bool {
        let chain = &self.0.actions.lock().chain;
        chain.unlinked.is_empty() && self.is_committed(&chain.head)
    }

    /// Returns once an entry has been completed since the last call.
    pub async fn log_has_grown(&self) {
        self.0.logged.notified().await;
    }

    pub fn is_committed(&self, head: &LogHead) -> bool {
        head.links == 0 || self.0.store.get("") == Ok(Some(*head))
    }

    pub fn note_committed(&self, head: &LogHead) -> Result<(), ApiProblem> {
        self.0.store.write_unsynced(Batch::default().put("", head))
    }

    /// Links all completed entries. Blocks the thread.
    pub fn log_head(&self) -> Result<PinnedHead, ApiProblem> {
        let pinned = {
            let mut tail = self.0.actions.lock();
            tail.link(&self.0.store)?;
            PinnedHead { head: tail.chain.head, _pin: Arc::clone(&tail.chain.pin) }
        };
        self.0.store.sync().map(|()| pinned)
    }

    /// Writes the log up to a head, which the ledger has at `height`. Blocks the thread.
    pub fn export_log(
        &self,
        (mesh, site_key): (MeshId, &SigningKey),
        (pinned, height): (&PinnedHead, Option<u64>),
        file: impl Write,
    ) -> Result<(), ApiProblem> {
        let (store, links) = (&self.0.store, pinned.head.links);
        let (mut file, site) = (LogWriter::new(file), site_key.verifying_key().into());
        let mut write = |line: Line| file.write(&line).map_err(|error| ApiProblem::failed(&error));
        write(Line::Log(Header { format: FORMAT, mesh, site, seed: self.0.keys.log_seed, links, height }))?;
        for number in 1..=links {
            let stored: StoredLink = store.get(&key(number))?.ok_or_else(|| missing("link", number))?;
            for sequence in stored.sequences {
                write(Line::Entry(store.get(&key(sequence))?.ok_or_else(|| missing("entry", sequence))?))?;
            }
            write(Line::Link(stored.link))?;
        }
        file.sign(&mesh, site_key).map_err(|error| ApiProblem::failed(&error))
    }
}
