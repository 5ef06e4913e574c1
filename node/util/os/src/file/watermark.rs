//! A number that only rises, in a file beside a database, which shows that the database has lost synced writes.
//!
//! RocksDB takes a damaged record of its log for the torn end of that log, and opens with all later writes missing.
//!
//! Invariant: the number may lag, but is never ahead of the database. So the file needs no sync, and its errors are ignored.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

/// The file's name in the database's directory. It holds the number, and its complement as a check.
const NAME: &str = "SYNCED";

/// The position up to which a database was synced.
#[derive(Debug)]
pub struct Watermark {
    file: Option<File>,
    value: AtomicU64,
}

impl Watermark {
    /// Opens the watermark in a database's directory. One that is missing or damaged is 0.
    #[must_use]
    pub fn open(directory: &Path) -> Self {
        let file = File::options().read(true).write(true).create(true).truncate(false).open(directory.join(NAME)).ok();
        Self { value: AtomicU64::new(file.as_ref().map_or(0, value_in)), file }
    }

    /// Reads the watermark of a database without writing to its directory.
    #[must_use]
    pub fn read(directory: &Path) -> u64 {
        File::open(directory.join(NAME)).map_or(0, |file| value_in(&file))
    }

    /// The highest position that is known to have been synced.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.value.load(Ordering::Relaxed)
    }

    /// Notes a position that has been synced.
    pub fn raise(&self, value: u64) {
        if self.value.fetch_max(value, Ordering::Relaxed) < value
            && let Some(file) = &self.file
        {
            let _ = file.write_all_at([value, !value].map(u64::to_le_bytes).as_flattened(), 0);
        }
    }
}

fn value_in(file: &File) -> u64 {
    let mut words = [[0; 8]; 2];
    let is_read = file.read_exact_at(words.as_flattened_mut(), 0).is_ok();
    let [value, check] = words.map(u64::from_le_bytes);
    if is_read && value == !check { value } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watermark_only_rises_and_a_damaged_one_claims_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Watermark::open(directory.path());
        assert_eq!(open().get(), 0);
        [7, 5].into_iter().for_each(|value| open().raise(value));
        assert_eq!(open().get(), 7);
        std::fs::write(directory.path().join(NAME), [0xff; 16]).unwrap();
        assert_eq!(open().get(), 0);
    }
}
