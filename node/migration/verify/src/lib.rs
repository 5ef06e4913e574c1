//! The verifier: checks another site's checkpoint before CRIU, which runs as root, reads any of it.
//!
//! ```text
//! images ─► decode ─► rules, against a Fresh container ─► Verified ─► encode into CRIU's directory
//! ```
//!
//! CRIU parses only what the encoder here wrote, and the contents of pages. A field that the schema lacks is refused, because
//! the encoder would drop it. `docs/checkpoint-verifier.md` lists the rules.
//!
//! Invariant: knows nothing of sites, operators and engines, and starts no process.

mod archive;
mod checkpoint;
mod framing;
mod fresh;
mod refusal;
mod rules;
mod schema;
#[cfg(any(test, feature = "harness"))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use checkpoint::Checkpoint;
pub use fresh::{Fresh, FreshMount};
pub use refusal::{Refusal, Rule};

/// The image that CRIU reads first.
pub const INVENTORY: &str = "inventory.img";

/// A checkpoint that has passed all rules.
pub struct Verified {
    checkpoint: Checkpoint,
    /// The directory from which it was read.
    images: PathBuf,
    page_size: u64,
}

/// Checks the images in a directory. Nothing may change them, or the container's files, until CRIU has restored them.
///
/// # Errors
/// The first rule that the checkpoint breaks.
pub fn verify(images: &Path, fresh: &Fresh) -> Result<Verified, Refusal> {
    let mut checkpoint = Checkpoint::read(images)?;
    rules::apply(&mut checkpoint, fresh)?;
    Ok(Verified { checkpoint, images: images.to_owned(), page_size: fresh.page_size })
}

impl Verified {
    /// Writes the images for CRIU into a directory on the same file system, and links the files of pages there. Returns the
    /// content of the [`INVENTORY`], which it does not write.
    ///
    /// # Errors
    /// If a file cannot be written, or with a [`Refusal`] inside if a file of pages has another length than its page map says.
    pub fn write(self, to: &Path) -> io::Result<Vec<u8>> {
        for (name, pages) in self.checkpoint.page_files() {
            let from = self.images.join(&name);
            let length = from.symlink_metadata().ok().filter(fs::Metadata::is_file).map(|file| file.len());
            if length != pages.checked_mul(self.page_size) {
                return Err(io::Error::other(Rule::Memory.broken(format!("{name} does not match its page map"))));
            }
            fs::hard_link(from, to.join(name))?;
        }
        let mut inventory = Vec::new();
        for (name, bytes) in self.checkpoint.encode()? {
            if name == INVENTORY {
                inventory = bytes;
            } else {
                fs::write(to.join(name), bytes)?;
            }
        }
        Ok(inventory)
    }
}
