//! Fills the writable layer at the start with incompressible files, in which no two blocks are alike.

use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::Context;

use crate::memory::{self, PAGES_PER_MB};

/// In MiB. Neither one file nor thousands.
const FILE_MB: u64 = 16;

/// Small files in one directory.
const DIRECTORY_FILES: u64 = 1000;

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

/// Writes `count` files of some bytes each below `dir`, and waits until they are on the disk.
///
/// # Errors
/// When the disk refuses.
pub fn scatter(dir: &Path, count: u64) -> anyhow::Result<()> {
    for number in 0..count {
        let parent = dir.join((number / DIRECTORY_FILES).to_string());
        if number % DIRECTORY_FILES == 0 {
            fs::create_dir_all(&parent).with_context(|| format!("create {}", parent.display()))?;
        }
        let path = parent.join(number.to_string());
        fs::write(&path, format!("file {number}\n")).with_context(|| format!("write {}", path.display()))?;
    }
    nix::unistd::syncfs(File::open(dir)?).context("sync the small files")
}

/// One large file that is changed in place, as a database's is.
pub struct Database {
    file: File,
    blocks: u64,
}

impl Database {
    /// Writes a file of `megabytes` (MiB), and waits until it is on the disk.
    ///
    /// # Errors
    /// When the disk refuses.
    pub fn create(path: &Path, megabytes: u64, seed: u64) -> anyhow::Result<Self> {
        let blocks = megabytes * PAGES_PER_MB;
        let file = write(path, 0..blocks, seed).and_then(|()| File::options().write(true).open(path));
        Ok(Self { file: file.with_context(|| format!("write {}", path.display()))?, blocks })
    }

    /// Overwrites a random block of 4 KiB, and syncs it.
    ///
    /// # Errors
    /// When the disk refuses.
    pub fn change(&self) -> std::io::Result<()> {
        let random = RandomState::new().hash_one(0);
        let index = random % self.blocks;
        let block = memory::block(random, index);
        self.file.write_all_at(&block, index * block.len() as u64)?;
        self.file.sync_data()
    }
}

fn write(path: &Path, mut blocks: std::ops::Range<u64>, seed: u64) -> std::io::Result<()> {
    let mut file = BufWriter::with_capacity(1 << 18, File::create(path)?);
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
