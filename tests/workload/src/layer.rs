//! Fills the writable layer at the start with incompressible files, in which no two blocks are alike.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::Path;

use anyhow::Context;

use crate::memory::{self, PAGES_PER_MB};

/// In MiB. Neither one file nor thousands.
const FILE_MB: u64 = 16;

/// Writes `megabytes` (MiB) as files of `dir`, and waits until they are on the disk: what the kernel writes back later
/// would disturb whoever measures.
///
/// # Errors
/// When the disk refuses.
pub fn fill(dir: &Path, megabytes: u64, seed: u64) -> anyhow::Result<()> {
    fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    for first_mb in (0..megabytes).step_by(usize::try_from(FILE_MB)?) {
        let path = dir.join(format!("from-{first_mb}-mb"));
        let blocks = first_mb * PAGES_PER_MB..(first_mb + FILE_MB).min(megabytes) * PAGES_PER_MB;
        write(&path, blocks, seed).with_context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}

fn write(path: &Path, mut blocks: std::ops::Range<u64>, seed: u64) -> std::io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    blocks.try_for_each(|index| file.write_all(&memory::block(seed, index)))?;
    file.into_inner()?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods)] // The tree is shallow.
    fn the_layer_holds_what_was_asked_for() {
        let dir = std::env::temp_dir().join(format!("workload-layer-{}", std::process::id()));
        fill(&dir, 17, 7).unwrap();
        let sizes = |name: &str| fs::metadata(dir.join(name)).unwrap().len() >> 20;
        assert_eq!((sizes("from-0-mb"), sizes("from-16-mb")), (16, 1));
        let content = fs::read(dir.join("from-16-mb")).unwrap();
        assert_ne!(content[..4096], content[4096..8192]);
        fs::remove_dir_all(dir).unwrap();
    }
}
