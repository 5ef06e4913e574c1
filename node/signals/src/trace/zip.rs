//! Opens one stored or deflated member of a zip archive, by its central directory (APPNOTE 4.3). No ZIP64, no encryption.

use std::io::{self, Read, Seek, SeekFrom};

use flate2::CrcReader;
use flate2::read::DeflateDecoder;

use crate::Error;
use crate::error::quoted;

pub const MAGIC: &[u8] = b"PK\x03\x04";

pub const SPREADSHEET: &str = "it is a spreadsheet: save it as CSV";

/// The end record has 22 bytes and a comment.
const END_MAX: u64 = 22 + 0xffff;

/// The most bytes of the central directory: some 30,000 members.
const DIRECTORY_MAX: u32 = 4 << 20;

struct Member {
    name: String,
    is_encrypted: bool,
    method: u16,
    crc: u32,
    compressed_bytes: u32,
    offset: u32,
}

/// The one member whose path is or contains `select`.
pub fn member(mut archive: impl Read + Seek + 'static, select: Option<&str>) -> Result<Box<dyn Read>, Error> {
    let failed = || Error::io("read the zip archive");
    let mut members = directory(&mut archive).map_err(failed())?;
    if members.iter().any(|member| ["xl/workbook.xml", "mimetype"].contains(&member.name.as_str())) {
        return Err(Error::Trace(SPREADSHEET.to_owned()));
    }
    // Directories, and the hidden files that macOS adds.
    members
        .retain(|member| member.name.rsplit('/').next().is_some_and(|file| !file.is_empty() && !file.starts_with('.')));
    let select = select.unwrap_or_default();
    let exact = members.iter().find(|member| member.name == select);
    let fitting: Vec<_> = members.iter().filter(|member| member.name.contains(select)).collect();
    match (exact, &fitting[..]) {
        (Some(member), _) | (None, &[member]) => open(archive, member).map_err(failed()),
        (None, []) => Err(Error::Trace(format!("the archive has no file {}: `unzip -l` lists them", quoted(select)))),
        (None, [first, ..]) => Err(Error::Trace(format!(
            "{} files of the archive match: select one with FILE#NAME, such as {}",
            fitting.len(),
            quoted(first.name.rsplit('/').next().unwrap_or_default())
        ))),
    }
}

fn directory(archive: &mut (impl Read + Seek)) -> io::Result<Vec<Member>> {
    let length = archive.seek(SeekFrom::End(0))?;
    let tail = read_at(archive, length.saturating_sub(END_MAX), END_MAX)?;
    let end = tail.windows(22).rfind(|record| record.starts_with(b"PK\x05\x06")).ok_or_else(damaged)?;
    let (count, bytes, offset) = (u16_at(end, 10), u32_at(end, 12), u32_at(end, 16));
    if bytes > DIRECTORY_MAX || offset == u32::MAX {
        return Err(io::Error::other("it is too large; unpack the trace with `unzip`"));
    }
    let directory = read_at(archive, offset.into(), bytes.into())?;
    let mut rest = &directory[..];
    let mut next = || {
        let header = rest.get(..46).filter(|header| header.starts_with(b"PK\x01\x02"))?;
        let [name, extra, comment] = [28, 30, 32].map(|at| usize::from(u16_at(header, at)));
        let member = Member {
            name: String::from_utf8_lossy(rest.get(46..46 + name)?).into_owned(),
            is_encrypted: u16_at(header, 8) & 1 == 1,
            method: u16_at(header, 10),
            crc: u32_at(header, 16),
            compressed_bytes: u32_at(header, 20),
            offset: u32_at(header, 42),
        };
        rest = rest.get(46 + name + extra + comment..)?;
        Some(member)
    };
    (0..count).map(|_| next().ok_or_else(damaged)).collect()
}

fn open(mut archive: impl Read + Seek + 'static, member: &Member) -> io::Result<Box<dyn Read>> {
    let header = read_at(&mut archive, member.offset.into(), 30)?;
    if header.len() < 30 || !header.starts_with(MAGIC) {
        return Err(damaged());
    }
    archive.seek_relative(i64::from(u16_at(&header, 26)) + i64::from(u16_at(&header, 28)))?;
    let data = archive.take(member.compressed_bytes.into());
    let content: Box<dyn Read> = match (member.is_encrypted, member.method) {
        (false, 0) => Box::new(data),
        (false, 8) => Box::new(DeflateDecoder::new(data)),
        _ => return Err(io::Error::other("the file is encrypted or not deflated; unpack it with `unzip`")),
    };
    Ok(Box::new(Checked { content: CrcReader::new(content), crc: member.crc }))
}

/// Compares a member's checksum at its end.
struct Checked {
    content: CrcReader<Box<dyn Read>>,
    crc: u32,
}

impl Read for Checked {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.content.read(buffer)? {
            0 if !buffer.is_empty() && self.content.crc().sum() != self.crc => Err(damaged()),
            read => Ok(read),
        }
    }
}

fn read_at(archive: &mut (impl Read + Seek), offset: u64, most: u64) -> io::Result<Vec<u8>> {
    archive.seek(SeekFrom::Start(offset))?;
    let mut bytes = Vec::new();
    archive.take(most).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn damaged() -> io::Error {
    io::Error::other("the archive is damaged or truncated")
}

fn u16_at(record: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([record[at], record[at + 1]])
}

fn u32_at(record: &[u8], at: usize) -> u32 {
    u32::from(u16_at(record, at)) | u32::from(u16_at(record, at + 2)) << 16
}
