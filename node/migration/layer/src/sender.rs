//! The source's side of a layer session: sends tree deltas and serves the chunks that the target requests.

use std::collections::HashSet;
use std::io::{BufReader, BufWriter, Read, Write};

use godwit_protocol::Hash;

use crate::path::LayerPath;
use crate::scan::Scanner;
use crate::tree::{ChunkIndex, Tree};
use crate::wire::{CHANGES, FromSource, FromTarget, SessionError, WANT_MAX, greet};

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

/// What a target has by its own word.
#[derive(Clone, Debug)]
pub struct Base {
    pub(crate) tree: Tree,
    /// Chunks of it that the target may lack.
    pub(crate) lacking: HashSet<Hash>,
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
        self.base = None;
        // From here the target may have it, as far as we know.
        let before = self.told.replace(tree.clone());
        let mut sent = Sent { changes: tell(&mut self.write, before.as_ref(), tree)?, ..Sent::default() };
        self.write.flush()?;
        let mut asked = HashSet::new();
        loop {
            match FromTarget::read(&mut self.read)? {
                FromTarget::Want(places) if places.len() <= WANT_MAX => {
                    for place in places {
                        sent.bytes += self.answer(scanner, tree, place)?;
                        sent.chunks += 1;
                        asked.insert(place);
                    }
                    self.write.flush()?;
                }
                FromTarget::Staged { lacking } => {
                    sent.lacking = lacking;
                    let lacking = match lacking {
                        0 => HashSet::new(),
                        // It does not say which: one of those that it asked for.
                        _ => tree.chunks().filter_map(|(at, hash)| asked.contains(&at).then_some(hash)).collect(),
                    };
                    self.base = Some(Base { tree: tree.clone(), lacking });
                    return Ok(sent);
                }
                FromTarget::Want(_) | FromTarget::Have(_) => {
                    return Err(SessionError::Broken("unexpected message from the target"));
                }
            }
        }
    }

    /// What the target has since the last round; none if that was cut short.
    #[must_use]
    pub fn base(&self) -> Option<&Base> {
        self.base.as_ref()
    }

    /// The bytes that were sent.
    fn answer(&mut self, scanner: &Scanner, tree: &Tree, place: ChunkIndex) -> Result<u64, SessionError> {
        let (path, content, cell) = tree.chunk(place).ok_or(SessionError::Broken("the tree has no such chunk"))?;
        // What went meanwhile is gone in the next round.
        let data = scanner.read(path, content, cell).ok();
        place.answer(&mut self.write, data.as_deref())?;
        Ok(data.map_or(0, |data| data.len() as u64))
    }
}

/// Says what a tree is, as changes of another one or from nothing; how many changes that are.
pub(crate) fn tell(write: &mut impl Write, base: Option<&Tree>, tree: &Tree) -> Result<u64, SessionError> {
    FromSource::Round { on_yours: base.is_some() }.write(write)?;
    let (gone, new) = tree.since(base.unwrap_or(&Tree::default()));
    let changes = (gone.len() + new.len()) as u64;
    for gone in batches(gone, LayerPath::weight) {
        FromSource::Changes { gone, new: Vec::new() }.write(write)?;
    }
    for new in batches(new, |entry| entry.weight()) {
        let new = new.iter().map(|entry| (**entry).clone()).collect();
        FromSource::Changes { gone: Vec::new(), new }.write(write)?;
    }
    FromSource::End(tree.root()).write(write)?;
    Ok(changes)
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
