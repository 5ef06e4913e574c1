//! Whether this site is an archive, and which other archives it knows.
//!
//! Invariant: both files lie beside the ledger's store, so they outlast its damage and a rebuild.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use godwit_os::file::WriteOptions;
use godwit_protocol::{SiteId, Time};
use serde::{Deserialize, Serialize};

use super::json;
use super::layout::{ARCHIVE, ARCHIVE_BOOK};

/// What a site remembers about the mesh's history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveBook {
    /// The other members whose last announcement said that they are archives, however long ago.
    pub others: BTreeSet<SiteId>,
    /// When another archive last served about this one's height. The running site clears it after a day.
    pub matched: Option<Time>,
    /// The backup store that has the first blocks without a gap, and the last of them.
    pub stored: Option<(String, u64)>,
    /// The store that had the first blocks when it was removed.
    pub removed_store: Option<String>,
    /// The blocks that this archive has deleted or skipped although no store had them.
    pub given_up: Option<GivenUp>,
}

/// A range of blocks that an archive has given up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GivenUp {
    pub first: u64,
    pub last: u64,
    /// The time and the reason of the latest loss.
    pub at: Time,
    pub why: String,
}

impl ArchiveBook {
    /// The book in a data directory; none if it is absent.
    pub fn read(data: &Path) -> io::Result<Option<Self>> {
        json::read(&data.join(ARCHIVE_BOOK))
    }

    pub fn write(&self, data: &Path) -> io::Result<()> {
        json::write(&data.join(ARCHIVE_BOOK), self)
    }
}

/// Whether the site has the duty to keep all blocks. Only the file's existence counts, so no damage ends the duty.
pub fn is_marked(data: &Path) -> bool {
    data.join(ARCHIVE).exists()
}

/// Begins or ends that duty.
pub fn mark(data: &Path, is_archive: bool) -> io::Result<()> {
    match (is_marked(data), is_archive) {
        (false, true) => godwit_os::file::write(&data.join(ARCHIVE), b"", WriteOptions::DURABLE),
        (true, false) => std::fs::remove_file(data.join(ARCHIVE)),
        _ => Ok(()),
    }
}

/// Whether this site's ledger may be the only one with the whole history. It does not open the ledger's store.
///
/// Without a readable book, as after an earlier release, the site cannot tell, and the answer is `may_be_archive`: whether its
/// setting `retain` is "all" or "auto".
pub fn is_last(data: &Path, may_be_archive: bool) -> bool {
    match ArchiveBook::read(data) {
        Ok(Some(book)) => is_marked(data) && book.matched.is_none(),
        Ok(None) => may_be_archive,
        Err(_) => is_marked(data),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_is_the_last_until_another_has_matched_it() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        assert_eq!([true, false].map(|may| is_last(data, may)), [true, false], "an earlier release's directory");
        ArchiveBook::default().write(data).unwrap();
        assert!(!is_last(data, true), "no archive");
        mark(data, true).unwrap();
        assert!(is_last(data, true));
        ArchiveBook { others: [SiteId([1; 32])].into(), ..ArchiveBook::default() }.write(data).unwrap();
        assert!(is_last(data, true), "the other may be dead, or far behind");
        ArchiveBook { matched: Some(Time(1)), ..ArchiveBook::default() }.write(data).unwrap();
        assert!(!is_last(data, true));
        std::fs::write(data.join(ARCHIVE_BOOK), "garbage").unwrap();
        assert!(is_last(data, true));
    }
}
