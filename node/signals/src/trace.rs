//! Reads traces: plain lines, CSV with a header, and SUMO's floating-car data, also from gzip files and zip archives.
//!
//! The format is recognised by content. A selection has the form `[NAME][@LAT,LON]`. NAME is a vehicle of the trace or a
//! member of the archive. LAT,LON is the origin of coordinates in metres, by default 0,0.

mod archive;
mod clock;
mod columns;
mod fcd;
mod plain;
mod selection;
mod table;
mod text;

use std::fmt;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use godwit_protocol::Millis;

use crate::{Error, Sample};
use selection::Selection;
use text::Lines;

/// The most bytes of a trace file after decompression. Only the selected vehicle's entries are kept in memory.
const BYTES_MAX: u64 = 2 << 30;

/// The most entries of a trace file: a day at five measurements a second.
const ENTRIES_MAX: usize = 500_000;

/// The most lines of title above a table's header.
const TITLE_LINES_MAX: usize = 20;

/// The formats of traces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// `[MS] SITE=DBM ... [serving=SITE] [lat=DEG lon=DEG]` in each line.
    Lines,
    /// CSV with a header.
    Table,
    /// SUMO's floating-car data in XML.
    FloatingCar,
}

/// One measurement of a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The format of its trace.
    pub format: Format,
    /// The number of its first line, from 1.
    pub line: u64,
    /// Its time since the start of the trace. Only a line of a stream may have none.
    pub after: Option<Millis>,
    /// The measurement.
    pub sample: Sample,
}

/// Writes the entry as a plain line.
impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Sample { signals, serving, position } = &self.sample;
        let degrees = |e7: i32| f64::from(e7) / 1e7;
        let mut words: Vec<String> = self.after.iter().map(|after| after.0.to_string()).collect();
        words.extend(signals.iter().flatten().map(|(name, dbm)| format!("{name}={}", dbm.0)));
        words.extend(serving.iter().map(|name| format!("serving={name}")));
        words.extend(position.map(|at| format!("lat={} lon={}", degrees(at.lat_e7), degrees(at.lon_e7))));
        f.write_str(&words.join(" "))
    }
}

/// Takes an entry or the error of one line, and returns whether to read on.
type Emit<'a> = &'a mut dyn FnMut(Result<Entry, Error>) -> bool;

/// Splits `FILE#SELECT` at its last `#`, unless a file has that whole name.
#[must_use]
pub fn split_selection(file: &Path) -> (PathBuf, Option<String>) {
    match file.to_str().and_then(|text| text.rsplit_once('#')) {
        Some((path, select)) if !file.exists() => (path.into(), Some(select.to_owned())),
        _ => (file.to_owned(), None),
    }
}

/// Whether a path is a pipe or a device, which [`stream`] reads, and not a file for [`load`].
#[must_use]
pub fn is_stream(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}

/// Reads a whole trace file. There is at least one entry, and their times never decrease.
///
/// # Errors
/// At the first malformed line, or when the file cannot be read or is too large.
pub fn load(path: &Path, select: Option<&str>) -> Result<Vec<Entry>, Error> {
    let failed = || Error::io(format!("read {}", path.display()));
    let mut selection = Selection::parse(select)?;
    let mut file = BufReader::new(File::open(path).map_err(failed())?);
    if file.fill_buf().map_err(failed())?.starts_with(archive::MAGIC) {
        let name = selection.take_name();
        archive::read_member(file, name.as_deref(), |member| collect(member, selection))
    } else {
        collect(&mut file, selection)
    }
}

fn collect(input: &mut dyn Read, selection: Selection) -> Result<Vec<Entry>, Error> {
    let (mut entries, mut outcome) = (Vec::new(), Ok(()));
    let read = read(input, selection, BYTES_MAX, &mut |entry| {
        outcome = entry.and_then(|entry| append(&mut entries, entry));
        outcome.is_ok()
    });
    outcome.and(read)?;
    if entries.is_empty() { Err(Error::Trace("it is empty".to_owned())) } else { Ok(entries) }
}

fn append(entries: &mut Vec<Entry>, entry: Entry) -> Result<(), Error> {
    let reason = if entry.after.is_none() {
        "it does not begin with milliseconds".to_owned()
    } else if entries.last().is_some_and(|before| before.after > entry.after) {
        clock::BACKWARDS.to_owned()
    } else if entries.len() >= ENTRIES_MAX {
        format!("the trace has more than {ENTRIES_MAX} measurements: split it")
    } else {
        entries.push(entry);
        return Ok(());
    };
    Err(Error::Line { line: entry.line, reason })
}

/// Reads a trace as it is written, until it ends or `emit` returns false. A malformed plain line gives an error, and reading
/// goes on; any other error is the last item.
pub fn stream(input: impl Read, select: Option<&str>, mut emit: impl FnMut(Result<Entry, Error>) -> bool) {
    if let Err(error) = Selection::parse(select).and_then(|selection| read(input, selection, u64::MAX, &mut emit)) {
        emit(Err(error));
    }
}

fn read(input: impl Read, mut selection: Selection, bytes_max: u64, emit: Emit<'_>) -> Result<(), Error> {
    let mut lines = Lines::new(decompressed(input)?, bytes_max)?;
    let mut title = Vec::new();
    while title.len() < TITLE_LINES_MAX {
        let Some(line) = lines.next_line()? else { break };
        if line.trim_start().starts_with('<') {
            lines.put_back([(lines.number, line)]);
            return fcd::read(lines, &mut selection, emit);
        } else if text::is_blank(&line) {
            continue;
        } else if plain::is_plain(&line) {
            title.push((lines.number, line));
            selection.refuse_name()?;
            lines.put_back(title);
            return plain::read(lines, emit);
        } else if let Some(delimiter) = columns::delimiter(&line) {
            lines.put_back([(lines.number, line)]);
            return table::read(lines, delimiter, &mut selection, emit);
        }
        title.push((lines.number, line));
    }
    let Some((line, first)) = title.first() else { return Ok(()) };
    Err(Error::at(*line)(format!(
        "{} is neither a line such as `1000 porto=-72` nor a CSV header with a time column such as `time_ms` or `time_s`",
        crate::error::quoted(first)
    )))
}

fn decompressed<'a>(input: impl Read + 'a) -> Result<Box<dyn Read + 'a>, Error> {
    let mut input = BufReader::new(input);
    let refusal = match input.fill_buf().map_err(Error::io("read the trace"))? {
        [0x1f, 0x8b, ..] => return Ok(Box::new(flate2::read::MultiGzDecoder::new(input))),
        [0xfd, b'7', b'z', b'X', b'Z', ..] => "it is compressed with xz: unpack it with `xz -dk`",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => "it is compressed with zstd: unpack it with `zstd -d`",
        [b'B', b'Z', b'h', b'1'..=b'9', b'1', ..] => "it is compressed with bzip2: unpack it with `bzip2 -dk`",
        [0xd0, 0xcf, 0x11, 0xe0, ..] => archive::SPREADSHEET,
        start if start.starts_with(archive::MAGIC) => {
            "a zip archive must be a file, not a pipe or part of another archive"
        }
        _ => return Ok(Box::new(input)),
    };
    Err(Error::Trace(refusal.to_owned()))
}
