//! Writes a tree's final delta: everything that a synchronised target still lacks once the tasks are frozen.

use std::collections::HashSet;
use std::io::Write;

use godwit_protocol::Hash;

use crate::scan::Scanner;
use crate::sender::{Base, Sent, tell};
use crate::tree::{ChunkIndex, Content, Entry, Tree};
use crate::wire::{FromSource, GREETING, SessionError};

/// Writes everything that a target with `base` lacks of a tree that `scanner` found when all tasks were stopped; all of it for a
/// target with nothing, or with something else. [`Receiver::apply`](crate::Receiver::apply) reads it.
///
/// # Errors
/// When it cannot be read or written.
pub fn changes(
    base: Option<&Base>,
    scanner: &Scanner,
    tree: &Tree,
    mut write: impl Write,
) -> Result<Sent, SessionError> {
    write.write_all(&GREETING)?;
    let changes = tell(&mut write, base.map(|base| &base.tree), tree)?;
    let mut sent = Sent { changes, ..Sent::default() };
    let mut told = HashSet::new();
    for (place, hash) in lacking(base, tree) {
        if !told.insert(hash) {
            continue;
        }
        let (path, content, cell) = tree.chunk(place).ok_or(SessionError::Broken("file too large to index"))?;
        let data = scanner.read(path, content, cell)?;
        place.answer(&mut write, Some(&data))?;
        sent.chunks += 1;
        sent.bytes += data.len() as u64;
    }
    FromSource::End(tree.root()).write(&mut write)?;
    write.flush()?;
    Ok(sent)
}

/// The chunks of a tree that a target may have nowhere. A chunk that it has is where it will be needed, or in a file that is not
/// written over.
fn lacking(base: Option<&Base>, tree: &Tree) -> Vec<(ChunkIndex, Hash)> {
    let Some(base) = base else { return tree.chunks().collect() };
    let is_new = |(place, hash): &(ChunkIndex, Hash)| {
        base.lacking.contains(hash)
            || !tree.chunk(*place).is_some_and(|(path, content, cell)| {
                let had = base.tree.at(path).and_then(|entry| entry.kind.content());
                had.is_some_and(|had| std::ptr::eq(had, content) || had == content || has(had, content, cell, *hash))
            })
    };
    let new: Vec<_> = tree.chunks().filter(is_new).collect();
    if new.is_empty() {
        return new;
    }
    let stays = |old: &&Entry| {
        let now = tree.at(&old.path).and_then(|entry| entry.kind.content());
        now.is_none_or(|now| Some(now) == old.kind.content())
    };
    let contents = base.tree.entries().filter(stays).filter_map(|entry| entry.kind.content());
    let kept: HashSet<&Hash> = contents.flat_map(|content| &content.chunks).collect();
    new.into_iter().filter(|(_, hash)| base.lacking.contains(hash) || !kept.contains(hash)).collect()
}

/// Whether a file has the same chunk in the same place.
fn has(had: &Content, content: &Content, cell: u64, hash: Hash) -> bool {
    had.hash(cell) == Some(hash) && had.parts(cell).eq(content.parts(cell))
}
