//! For tests: builds the stream of a malicious source, with arbitrary entries under a correct root hash.

use std::mem;

use crate::receiver::apply;
pub use crate::track::{hide_events, lose_events};
use crate::tree::Tree;
use crate::wire::{FromSource, GREETING, SessionError, SourceFrame, greeted};

/// Rounds or [last changes](crate::changes()) with the roots that their trees have, whatever roots they came with.
///
/// # Errors
/// When they are none.
pub fn sealed(said: &[u8]) -> Result<Vec<u8>, SessionError> {
    let (mut read, mut sealed) = (said, GREETING.to_vec());
    greeted(&mut read)?;
    let (mut base, mut gone, mut new) = (Tree::default(), Vec::new(), Vec::new());
    while !read.is_empty() {
        match SourceFrame::read(&mut read)? {
            SourceFrame::Chunk(place, pages, data) => drop(place.answer(&mut sealed, pages, &data)?),
            SourceFrame::Unreadable(place) => place.refuse(&mut sealed)?,
            SourceFrame::Says(mut says) => {
                match &mut says {
                    FromSource::Round { on_yours: true } | FromSource::Edit(_) | FromSource::EndOn(_) => {}
                    FromSource::Round { on_yours: false } => base = Tree::default(),
                    FromSource::Changes { gone: some_gone, new: some_new } => {
                        gone.extend(some_gone.iter().cloned());
                        new.extend(some_new.iter().cloned());
                    }
                    FromSource::End(root) => {
                        base = apply(&base, &mem::take(&mut gone), mem::take(&mut new))?;
                        *root = base.root();
                    }
                }
                says.write(&mut sealed)?;
            }
        }
    }
    Ok(sealed)
}
