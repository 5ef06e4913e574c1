//! Reads traces: plain lines, CSV with a header, SUMO's floating-car data, GPX and NMEA 0183, also from gzip files and zip
//! archives.
//!
//! The format is recognised by content. A selection has the form `[NAME][@LAT,LON]`. NAME is a vehicle or track of the trace,
//! or a member of the archive. LAT,LON is the origin of coordinates in metres, by default 0,0.

mod archive;
mod clock;
mod columns;
mod detect;
mod fcd;
mod gpx;
mod markup;
mod nmea;
mod plain;
mod recording;
mod selection;
mod table;
mod text;

use std::fmt;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use godwit_protocol::Millis;

use crate::{Error, Sample};
use detect::Syntax;
pub use recording::Recording;
use selection::Selection;
use text::Lines;

/// The most bytes of a trace file after decompression. Only the selected vehicle's entries are kept in memory.
const BYTES_MAX: u64 = 2 << 30;

/// The formats of traces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// `[MS] SITE=DBM ... [serving=SITE] [lat=DEG lon=DEG]` in each line.
    Lines,
    /// CSV with a header.
    Table,
    /// SUMO's floating-car data in XML.
    FloatingCar,
    /// The tracks of GPX 1.0 or 1.1.
    Gpx,
    /// The RMC and GGA sentences of NMEA 0183.
    Nmea,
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

/// Takes an entry or an [`Error::Skipped`], and returns whether to read on.
type Emit<'a> = &'a mut dyn FnMut(Result<Entry, Error>) -> bool;

/// The reason why a line is unusable, by how much it affects.
enum Fault {
    /// Only this line, which is skipped.
    Line(String),
    /// The meaning of other lines too, so reading ends.
    Trace(String),
}

impl From<String> for Fault {
    fn from(reason: String) -> Self {
        Self::Line(reason)
    }
}

/// Emits the outcome of a line, and returns whether to read on.
fn deliver(outcome: Result<Option<Entry>, Fault>, line: u64, emit: Emit<'_>) -> Result<bool, Error> {
    match outcome {
        Ok(entry) => Ok(entry.is_none_or(|entry| emit(Ok(entry)))),
        Err(Fault::Line(reason)) => Ok(emit(Err(Error::Skipped { line, reason }))),
        Err(Fault::Trace(reason)) => Err(Error::Line { line, reason }),
    }
}

/// Splits `FILE#SELECT` at the last `#` that follows the name of a file, or else at its last, unless a file has that whole name.
#[must_use]
pub fn split_selection(file: &Path) -> (PathBuf, Option<String>) {
    let text = file.to_str().filter(|_| !file.exists()).unwrap_or_default();
    let splits = || text.rmatch_indices('#').map(|(at, _)| (Path::new(&text[..at]), &text[at + 1..]));
    match splits().find(|(path, _)| path.is_file()).or_else(|| splits().next()) {
        Some((path, select)) => (path.to_owned(), Some(select.to_owned())),
        None => (file.to_owned(), None),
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
/// For a malformed line, or when the file cannot be read or is too large.
pub fn load(path: &Path, select: Option<&str>) -> Result<Vec<Entry>, Error> {
    let Recording { entries, warnings } = load_tolerant(path, select)?;
    warnings.into_iter().next().map_or(Ok(entries), |first| Err(first.into_refusal()))
}

/// As [`load`], but skips a malformed line with a warning.
///
/// # Errors
/// When no line is usable, when the header, the unit or the order of times is wrong, or when the file cannot be read or is too
/// large.
pub fn load_tolerant(path: &Path, select: Option<&str>) -> Result<Recording, Error> {
    let failed = || Error::io(format!("read {}", path.display()));
    let mut selection = Selection::parse(select)?;
    let mut file = BufReader::new(File::open(path).map_err(failed())?);
    if file.fill_buf().map_err(failed())?.starts_with(archive::MAGIC) {
        let name = selection.take_name();
        archive::read_member(file, name.as_deref(), |member| recording::collect(member, selection))
    } else if file.get_ref().metadata().map_err(failed())?.len() > BYTES_MAX {
        Err(text::too_large(BYTES_MAX))
    } else {
        recording::collect(&mut file, selection)
    }
}

/// Reads a trace as it is written, until it ends or `emit` returns false. A malformed line gives an [`Error::Line`], and reading
/// goes on if the other lines keep their meaning; any other error is the last item.
pub fn stream(input: impl Read, select: Option<&str>, mut emit: impl FnMut(Result<Entry, Error>) -> bool) {
    stream_tolerant(input, select, |entry| emit(entry.map_err(Error::into_refusal)));
}

/// As [`stream`], but reading goes on after an [`Error::Skipped`], and after no other error.
pub fn stream_tolerant(input: impl Read, select: Option<&str>, mut emit: impl FnMut(Result<Entry, Error>) -> bool) {
    if let Err(error) = Selection::parse(select).and_then(|selection| read(input, selection, None, &mut emit)) {
        emit(Err(error));
    }
}

/// Reads a file of at most `bytes_max`, or without it a stream.
fn read(input: impl Read, mut selection: Selection, bytes_max: Option<u64>, emit: Emit<'_>) -> Result<(), Error> {
    let mut lines = Lines::new(decompressed(input)?, bytes_max.unwrap_or(u64::MAX))?;
    match detect::syntax(&mut lines, bytes_max.is_none())? {
        None => Ok(()),
        Some(Syntax::Xml) => markup::read(lines, &mut selection, emit),
        Some(Syntax::Table(delimiter)) => table::read(lines, delimiter, &mut selection, emit),
        Some(Syntax::Nmea) => selection.refuse_name().and_then(|()| nmea::read(lines, emit)),
        Some(Syntax::Plain) => selection.refuse_name().and_then(|()| plain::read(lines, emit)),
    }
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
