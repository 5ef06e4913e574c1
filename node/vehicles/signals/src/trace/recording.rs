//! Collects the entries of a trace file, and the warnings for its skipped lines.

use std::io::Read;

use super::selection::Selection;
use super::{BYTES_MAX, Entry, clock};
use crate::Error;

/// The most entries of a trace file: a day at five measurements a second. As many lines may be skipped.
const ENTRIES_MAX: usize = 500_000;

/// Skipped lines that get a warning of their own. The others are counted.
const WARNINGS_MAX: usize = 10;

/// The usable part of a trace file.
#[derive(Debug)]
pub struct Recording {
    /// At least one entry. Their times never decrease.
    pub entries: Vec<Entry>,
    /// An [`Error::Skipped`] for each of the first ten skipped lines, then one warning with the number of the others.
    pub warnings: Vec<Error>,
}

#[derive(Default)]
struct Collector {
    entries: Vec<Entry>,
    warnings: Vec<Error>,
    skipped: usize,
}

pub(super) fn collect(input: &mut dyn Read, selection: Selection) -> Result<Recording, Error> {
    let (mut collector, mut outcome) = (Collector::default(), Ok(()));
    let read = super::read(input, selection, Some(BYTES_MAX), &mut |entry| {
        outcome = match entry {
            Ok(entry) => collector.append(entry),
            Err(warning) => collector.skip(warning),
        };
        outcome.is_ok()
    });
    outcome.and(read)?;
    collector.finish()
}

impl Collector {
    fn append(&mut self, entry: Entry) -> Result<(), Error> {
        let reason = if entry.after.is_none() {
            "it does not begin with milliseconds".to_owned()
        } else if self.entries.last().is_some_and(|before| before.after > entry.after) {
            clock::BACKWARDS.to_owned()
        } else if self.entries.len() >= ENTRIES_MAX {
            format!("the trace has more than {ENTRIES_MAX} measurements: split it")
        } else {
            self.entries.push(entry);
            return Ok(());
        };
        Err(Error::Line { line: entry.line, reason })
    }

    fn skip(&mut self, warning: Error) -> Result<(), Error> {
        self.skipped += 1;
        if self.skipped > ENTRIES_MAX {
            return Err(Error::Trace(format!("more than {ENTRIES_MAX} lines are malformed; {}", self.warnings[0])));
        }
        if self.warnings.len() < WARNINGS_MAX {
            self.warnings.push(warning);
        }
        Ok(())
    }

    fn finish(self) -> Result<Recording, Error> {
        let Self { entries, mut warnings, skipped } = self;
        if entries.is_empty() {
            let first = warnings.into_iter().next();
            return Err(first.map_or_else(|| Error::Trace("it is empty".to_owned()), Error::into_refusal));
        }
        if skipped > WARNINGS_MAX {
            warnings.push(Error::Trace(format!("{skipped} lines are skipped in all")));
        }
        Ok(Recording { entries, warnings })
    }
}
