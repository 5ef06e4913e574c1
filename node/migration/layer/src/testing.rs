//! For tests: builds the stream of a malicious source, with arbitrary entries under a correct root hash.

use std::mem;
use std::sync::Arc;

use crate::receiver::apply;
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
            SourceFrame::Chunk(place, data) => place.answer(&mut sealed, Some(&data))?,
            SourceFrame::Unreadable(place) => place.answer(&mut sealed, None)?,
            SourceFrame::Says(mut says) => {
                match &mut says {
                    FromSource::Round { on_yours: true } => {}
                    FromSource::Round { on_yours: false } => base = Tree::default(),
                    FromSource::Changes { gone: some_gone, new: some_new } => {
                        gone.extend(some_gone.iter().cloned());
                        new.extend(some_new.iter().cloned().map(Arc::new));
                    }
                    FromSource::End(root) => {
                        base = apply(&base.entries, &mem::take(&mut gone), &mem::take(&mut new))?;
                        *root = base.root();
                    }
                }
                says.write(&mut sealed)?;
            }
        }
    }
    Ok(sealed)
}
