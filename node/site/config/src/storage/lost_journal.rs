//! Replaces a damaged handoff journal by an empty one, and remembers the offers for which the site may have lost commitments.
//!
//! Invariant: `JOURNAL_LOST` is on disk before the journal is moved, and stays until those offers have ended.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use godwit_ledger::frames;
use godwit_os::file::WriteOptions;
use godwit_protocol::OfferId;
use godwit_protocol::handoff::JournalEntry;

use super::journal::{Error, Journal, KIND};
use super::layout::{BEGUN, JOURNAL, JOURNAL_LOST};
use super::{damage, json};

/// Opens the journal of a data directory. One of another release is an error, as is any failure of the system.
pub fn open(data: &Path) -> Result<(Journal<JournalEntry>, Vec<JournalEntry>), Error> {
    let path = data.join(JOURNAL);
    let is_begun = match fs::metadata(&path) {
        Ok(found) => found.len() >= frames::HEADER as u64,
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    };
    let is_of_another_release = || fs::read(&path).is_ok_and(|bytes| frames::is_of_another_version(KIND, &bytes));
    let why = if !is_begun && data.join(BEGUN).exists() {
        "it is missing or empty".to_owned()
    } else {
        match Journal::open(&path) {
            Err(Error::Damaged { offset, .. }) => format!("it is damaged at byte {offset}"),
            Err(Error::NotAJournal { .. }) if !is_of_another_release() => "its header is damaged".to_owned(),
            opened => return opened,
        }
    };
    let loss = "a container in an open offer stays as it is until that offer ends";
    godwit_os::file::write(&data.join(JOURNAL_LOST), "", WriteOptions::DURABLE)
        .and_then(|()| {
            if path.exists() {
                damage::set_aside(data, &[JOURNAL], loss, &why)
            } else {
                damage::report_once(data, &format!("`{JOURNAL}` was missing: {loss}"), &why)
            }
        })
        .map_err(|source| Error::Io { operation: "set aside", path: path.clone(), source })?;
    Journal::open(path)
}

/// Those of the site's `open` offers whose entries were lost. The first call after a loss takes all, and stores them for later starts.
pub fn offers(data: &Path, mut open: BTreeSet<OfferId>) -> io::Result<BTreeSet<OfferId>> {
    let marker = data.join(JOURNAL_LOST);
    match json::read::<BTreeSet<OfferId>>(&marker) {
        Ok(None) => return Ok(BTreeSet::new()),
        Ok(Some(listed)) => open.retain(|offer| listed.contains(offer)),
        Err(_) => {}
    }
    json::write_or_remove(&marker, Some(&open).filter(|open| !open.is_empty()))?;
    Ok(open)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::rebuild::ASIDE;

    #[test]
    fn a_lost_journal_leaves_the_offers_of_that_time_in_doubt_until_they_end() {
        let ids = |numbers: &[u8]| numbers.iter().map(|n| OfferId([*n; 32])).collect::<BTreeSet<_>>();
        for content in [Some(&[7_u8; 100][..]), Some(&[][..]), None] {
            let data = tempfile::tempdir().unwrap();
            let (data, path) = (data.path(), data.path().join(JOURNAL));
            open(data).unwrap();
            fs::write(data.join(BEGUN), "1").unwrap();
            open(data).unwrap();
            assert_eq!(offers(data, ids(&[1])).unwrap(), ids(&[]));
            content.map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
            assert!(open(data).unwrap().1.is_empty());
            assert_eq!(damage::notes(data).len(), 1);
            for (open, lost) in [(ids(&[1, 2]), ids(&[1, 2])), (ids(&[2, 3]), ids(&[2])), (ids(&[3]), ids(&[]))] {
                assert_eq!(offers(data, open).unwrap(), lost);
            }
            assert!(!data.join(JOURNAL_LOST).exists());
        }
    }

    #[test]
    fn the_journal_of_another_release_stays() {
        let (data, framing) = (tempfile::tempdir().unwrap(), frames::Framing::new(*b"GODWITJ9", [1; 16]));
        fs::write(data.path().join(JOURNAL), [framing.header(), framing.frame(b"entry").unwrap()].concat()).unwrap();
        assert!(matches!(open(data.path()), Err(Error::NotAJournal { .. })) && !data.path().join(ASIDE).exists());
    }
}
