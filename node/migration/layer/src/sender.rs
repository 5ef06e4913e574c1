//! The source's side of a layer session: sends tree deltas and serves the chunks that the target requests.

use std::collections::{HashMap, HashSet};
use std::io::{BufReader, BufWriter, Read, Write};

use godwit_protocol::Hash;

use crate::edit::Edit;
use crate::files;
use crate::pages::{PageSums, Pages};
use crate::path::LayerPath;
use crate::scan::Scanner;
use crate::stage::Plan;
use crate::tree::{ChunkIndex, Entry, Kind, Tree, UNKNOWN};
use crate::wire::{CHANGES, FromSource, FromTarget, SessionError, greet};

/// Room for a few chunks on their way.
const BUFFER: usize = 1 << 20;

/// Tells a target of trees and gives it the chunks it asks for.
pub struct Sender<R: Read, W: Write> {
    read: BufReader<R>,
    write: BufWriter<W>,
    /// What the target was told last.
    told: Option<Tree>,
    /// What it has.
    base: Option<Base>,
}

/// What a target has after a round.
#[derive(Clone, Debug, Default)]
pub struct Base {
    /// The round's tree.
    pub(crate) told: Tree,
    /// What lies at the target. It differs from `told` in the chunks that changed before they were sent.
    pub(crate) has: Tree,
    /// Whether the target takes edits and pages.
    pub(crate) takes_edits: bool,
    sums: PageSums,
}

impl Base {
    /// The pages of a chunk's `bytes` that the target lacks once it has followed `plan`.
    pub(crate) fn pages_to_send(&self, plan: &Plan, path: &LayerPath, cell: u64, bytes: &[u8]) -> Pages {
        let old = plan.old_content(&self.has, path).filter(|_| self.takes_edits);
        old.map_or(Pages::ALL, |old| self.sums.changed(old, cell, bytes))
    }

    /// Follows a round of `tree`, which sent chunks with these hashes in the place of those in the tree.
    fn advance(&mut self, tree: &Tree, mismatches: &HashMap<ChunkIndex, (Hash, Hash)>) {
        let before = std::mem::replace(&mut self.has, tree.clone());
        self.told = tree.clone();
        let lacking: HashSet<Hash> = mismatches.values().map(|(wanted, _)| *wanted).collect();
        if lacking.is_empty() {
            return;
        }
        for entry in tree.differences(&before).into_iter().filter_map(|(_, new)| new) {
            let (Some(content), Some(index)) = (entry.kind.content(), tree.index_of(&entry.path)) else { continue };
            for (at, (cell, _)) in
                content.cells().zip(&content.chunks).enumerate().filter(|it| lacking.contains(it.1.1))
            {
                if let Some(Entry { kind: Kind::File(has), .. }) = self.has.at_mut(&entry.path) {
                    has.chunks[at] = mismatches.get(&ChunkIndex::new(index, cell)).map_or(UNKNOWN, |(_, sent)| *sent);
                }
            }
        }
    }
}

/// What a round took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sent {
    /// Entries that were new or changed, and names that went.
    pub changes: u64,
    /// Chunks that the target asked for.
    pub chunks: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Chunks that changed before they were sent; the next round has them.
    pub lacking: u64,
}

impl<R: Read, W: Write> Sender<R, W> {
    /// Opens a session. `known` are trees that earlier sessions told of, the last ones at least: if the target still has one of
    /// them, only what changed since is told.
    ///
    /// # Errors
    /// [`SessionError`].
    pub fn open(read: R, write: W, known: &[Tree]) -> Result<Self, SessionError> {
        let (mut read, mut write) = (BufReader::new(read), BufWriter::with_capacity(BUFFER, write));
        greet(&mut read, &mut write)?;
        let FromTarget::Have(have) = FromTarget::read(&mut read)? else {
            return Err(SessionError::Broken("expected the root of the target's tree"));
        };
        let told = known.iter().rev().find(|tree| tree.root() == have).cloned();
        Ok(Self { read, write, told, base: None })
    }

    /// Tells the target of a tree that `scanner` found while tasks run, and gives it what it lacks.
    ///
    /// # Errors
    /// [`SessionError::Lost`]: open another session; in any other case it would end the same way.
    pub fn round(&mut self, scanner: &Scanner, tree: &Tree) -> Result<Sent, SessionError> {
        let mut base = self.base.take().unwrap_or_default();
        // From here the target may have it, as far as we know.
        let before = self.told.replace(tree.clone());
        let changes = tell(&mut self.write, before.as_ref(), tree, base.takes_edits)?;
        FromSource::End(tree.root()).write(&mut self.write)?;
        self.write.flush()?;
        let plan = Plan::from(&base.has, tree);
        let (mut sent, mut asked, mut mismatches) =
            (Sent { changes, ..Sent::default() }, HashSet::new(), HashMap::new());
        loop {
            let places = match FromTarget::read(&mut self.read)? {
                FromTarget::Want(places) => places,
                FromTarget::Staged { lacking } => {
                    base.advance(tree, &mismatches);
                    self.base = Some(base);
                    return Ok(Sent { lacking, ..sent });
                }
                FromTarget::Have(_) => return Err(SessionError::Broken("unexpected message from the target")),
            };
            base.takes_edits |= places.is_empty();
            for place in places {
                let (path, content, cell) =
                    tree.chunk(place).ok_or(SessionError::Broken("the tree has no such chunk"))?;
                let (wanted, is_first) = (content.hash(cell).unwrap_or(UNKNOWN), asked.insert(place));
                sent.chunks += 1;
                // What went meanwhile is gone in the next round.
                let Ok(bytes) = scanner.read(path, content, cell) else {
                    mismatches.insert(place, (wanted, UNKNOWN));
                    place.refuse(&mut self.write)?;
                    continue;
                };
                let hash = files::hash(&bytes);
                let pages =
                    if is_first && hash == wanted { base.pages_to_send(&plan, path, cell, &bytes) } else { Pages::ALL };
                sent.bytes += place.answer(&mut self.write, pages, &pages.gather(content, cell, &bytes))?;
                mismatches.extend((hash != wanted).then_some((place, (wanted, hash))));
                if let Some(old) = plan.old_content(&base.has, path).and_then(|old| old.hash(cell)) {
                    base.sums.remove(&old);
                }
                base.sums.add(hash, &bytes);
            }
            self.write.flush()?;
        }
    }

    /// What the target has since the last round; none if that was cut short.
    #[must_use]
    pub fn base(&self) -> Option<&Base> {
        self.base.as_ref()
    }
}

/// Says what a tree is, as changes of another one or from nothing, but for the end; how many changes that are.
pub(crate) fn tell(
    write: &mut impl Write,
    base: Option<&Tree>,
    tree: &Tree,
    with_edits: bool,
) -> Result<u64, SessionError> {
    FromSource::Round { on_yours: base.is_some() }.write(write)?;
    let (nothing, mut gone, mut new) = (Tree::default(), Vec::new(), Vec::new());
    let differences = tree.differences(base.unwrap_or(&nothing));
    for &(old, entry) in &differences {
        let Some(entry) = entry else {
            gone.extend(old.map(|old| old.path.clone()));
            continue;
        };
        match old.filter(|_| with_edits).and_then(|old| Edit::between(old, entry)) {
            Some(edit) => FromSource::Edit(edit).write(write)?,
            None => new.push(entry),
        }
    }
    for gone in batches(gone, LayerPath::weight) {
        FromSource::Changes { gone, new: Vec::new() }.write(write)?;
    }
    for new in batches(new, |entry| entry.weight()) {
        let new = new.into_iter().map(|entry| (**entry).clone()).collect();
        FromSource::Changes { gone: Vec::new(), new }.write(write)?;
    }
    Ok(differences.len() as u64)
}

/// Splits a list into batches of about [`CHANGES`] bytes.
fn batches<T>(items: Vec<T>, weight: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut batches: Vec<Vec<T>> = Vec::new();
    let mut room = 0;
    for item in items {
        let weight = weight(&item);
        match batches.last_mut() {
            Some(batch) if weight <= room => batch.push(item),
            _ => {
                batches.push(vec![item]);
                room = CHANGES;
            }
        }
        room = room.saturating_sub(weight);
    }
    batches
}
