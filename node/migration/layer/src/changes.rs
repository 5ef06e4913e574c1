//! Writes a tree's final delta: everything that a synchronised target still lacks once the tasks are frozen.

use std::collections::HashSet;
use std::io::Write;

use godwit_protocol::Hash;

use crate::pages::Pages;
use crate::scan::Scanner;
use crate::sender::{Base, Sent, tell};
use crate::stage::Plan;
use crate::tree::{ChunkIndex, Tree};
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
    let takes_edits = base.is_some_and(|base| base.takes_edits);
    let changes = tell(&mut write, base.map(|base| &base.told), tree, takes_edits)?;
    let end = match base.filter(|_| takes_edits) {
        Some(base) => FromSource::EndOn(base.told.root()),
        None => FromSource::End(tree.root()),
    };
    end.write(&mut write)?;
    let (mut sent, nothing) = (Sent { changes, ..Sent::default() }, Tree::default());
    let has = base.map_or(&nothing, |base| &base.has);
    let plan = Plan::from(has, tree);
    for place in lacking(has, &plan, tree) {
        let (path, content, cell) = tree.chunk(place).ok_or(SessionError::Broken("file too large to index"))?;
        let bytes = scanner.read(path, content, cell)?;
        let pages = base.map_or(Pages::ALL, |base| base.pages_to_send(&plan, path, cell, &bytes));
        sent.bytes += place.answer(&mut write, pages, &pages.gather(content, cell, &bytes))?;
        sent.chunks += 1;
    }
    end.write(&mut write)?;
    write.flush()?;
    Ok(sent)
}

/// One place for each chunk that the target will not find. It finds a chunk that stays in its place, one in a file that is removed,
/// and in a [small](Tree::is_small) tree one in any file that is not written over.
fn lacking(has: &Tree, plan: &Plan, tree: &Tree) -> Vec<ChunkIndex> {
    let removed = plan.gone.iter().filter_map(|path| has.at(path)).map(AsRef::as_ref);
    let unchanged = has.is_small().then(|| has.entries().filter(|entry| !plan.changed.contains_key(&entry.path)));
    let contents = removed.chain(unchanged.into_iter().flatten()).filter_map(|entry| entry.kind.content());
    let mut found: HashSet<Hash> = contents.flat_map(|content| &content.chunks).copied().collect();
    let mut places = Vec::new();
    for entry in plan.new.values().chain(plan.changed.values()) {
        let (Some(content), Some(index)) = (entry.kind.content(), tree.index_of(&entry.path)) else { continue };
        for ((cell, old), &hash) in content.cells_in(plan.old_content(has, &entry.path)).zip(&content.chunks) {
            if old != Some(hash) && found.insert(hash) {
                places.push(ChunkIndex::new(index, cell));
            }
        }
    }
    places
}
