//! Selects and opens one stored or deflated member of a zip archive.

use std::cell::Cell;
use std::io::{self, Read, Seek, SeekFrom};

use zip::ZipArchive;
use zip::result::ZipError;

use crate::Error;
use crate::error::quoted;

pub const MAGIC: &[u8] = b"PK\x03\x04";

pub const SPREADSHEET: &str = "it is a spreadsheet: save it as CSV";

/// The most bytes that are read to find and list the central directory, which is kept in memory: some 30,000 members.
const DIRECTORY_MAX: u64 = 4 << 20;

/// Calls `read` with the content of the one member whose path is or contains `select`.
pub fn read_member<T>(
    file: impl Read + Seek,
    select: Option<&str>,
    read: impl FnOnce(&mut dyn Read) -> Result<T, Error>,
) -> Result<T, Error> {
    let failed = |cause| Error::io("read the zip archive")(cause);
    let budget = Cell::new(DIRECTORY_MAX);
    let mut archive = ZipArchive::new(Budgeted { file, budget: &budget }).map_err(|error| match budget.get() {
        0 => failed(io::Error::other("it is truncated or has too many files; unpack the trace with `unzip`")),
        _ => failed(explain(error)),
    })?;
    budget.set(u64::MAX);
    let names: Vec<_> = archive.file_names().map(|name| name.unwrap_or_default().into_owned()).collect();
    let index = find(&names, select.unwrap_or_default())?;
    read(&mut Member(archive.by_index(index).map_err(explain).map_err(failed)?))
}

/// The index of the selected member.
fn find(names: &[String], select: &str) -> Result<usize, Error> {
    if names.iter().any(|name| ["xl/workbook.xml", "mimetype"].contains(&name.as_str())) {
        return Err(Error::Trace(SPREADSHEET.to_owned()));
    }
    let file_name = |index: usize| names[index].rsplit('/').next().unwrap_or_default();
    // Directories are skipped, and so are the hidden files that macOS adds.
    let files = (0..names.len()).filter(|&index| !file_name(index).is_empty() && !file_name(index).starts_with('.'));
    let fitting: Vec<_> = files.filter(|&index| names[index].contains(select)).collect();
    match (fitting.iter().find(|&&index| names[index] == select), &fitting[..]) {
        (Some(index), _) | (None, [index]) => Ok(*index),
        (None, []) => Err(Error::Trace(format!("the archive has no file {}: `unzip -l` lists them", quoted(select)))),
        (None, [first, ..]) => Err(Error::Trace(format!(
            "{} files of the archive match: select one with FILE#NAME, such as {}",
            fitting.len(),
            quoted(file_name(*first))
        ))),
    }
}

/// Keeps an error of the operating system, and words all others for the user.
fn explain(error: ZipError) -> io::Error {
    match error {
        ZipError::Io(cause) if cause.raw_os_error().is_some() => cause,
        ZipError::UnsupportedArchive(ZipError::PASSWORD_REQUIRED) | ZipError::CompressionMethodNotSupported(_) => {
            io::Error::other("the file is encrypted or not deflated; unpack it with `unzip`")
        }
        _ => io::Error::other("the archive is damaged or truncated"),
    }
}

/// A member's content, whose errors pass through [`explain`].
struct Member<R>(R);

impl<R: Read> Read for Member<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| explain(error.downcast().unwrap_or_else(ZipError::Io)))
    }
}

/// A file that ends once a budget of bytes has been read from it, at whatever offsets.
struct Budgeted<'a, R> {
    file: R,
    budget: &'a Cell<u64>,
}

impl<R: Read> Read for Budgeted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.by_ref().take(self.budget.get()).read(buffer)?;
        self.budget.update(|left| left - read as u64);
        Ok(read)
    }
}

impl<R: Seek> Seek for Budgeted<'_, R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}
