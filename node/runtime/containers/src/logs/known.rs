//! Keeps the log of a container that has left, so that its return carries only the lines that this site lacks.
//!
//! Both sites cut their logs into *runs* of lines, at places that depend on the text alone, because an engine drops the oldest lines.
//! The target lists the hashes of its runs, and the source sends a reference in place of each run that is listed. The line that ends
//! a run is always sent, because an interrupted import continues after the source's own line.
//!
//! A hash covers the lines' times to the second, since an import may change their last digits. Those of 0.4.0 match none of them.
//!
//! ```text
//! list        a byte that only 0.4.0 reads; the number of hashes (u32, little-endian); the hashes
//! reference   a line of `=` and a hash in hexadecimal
//! ```
//!
//! All calls block.

use std::collections::HashSet;
use std::io::{self, Read, Write};
use std::path::PathBuf;

use data_encoding::HEXLOWER;

use super::{Follower, Logged, TO_SECONDS};

type Hash = [u8; 16];

/// A run ends before a line whose CRC is a multiple of this, once it has the first of these weights, and at the latest with the second.
const CUT: u32 = 128;
const WEIGHT: (usize, usize) = (8 << 10, 64 << 10);

/// What a line weighs beside its text: about what an engine adds to it.
const OVERHEAD: usize = 64;

/// The hashes in a list: several times the runs of the longest log that is carried.
const RUNS_MAX: usize = 1 << 14;

/// The fastest level of zstd.
const LEVEL: i32 = 1;

/// The lines since the last cut.
#[derive(Default)]
struct Run {
    /// As the engine has written them, each with its newline.
    lines: Vec<u8>,
    /// Their streams, texts and times.
    texts: Vec<u8>,
    weight: usize,
}

impl Run {
    /// Adds a line, unless the run ends before it.
    fn push(&mut self, line: &[u8]) -> bool {
        let Some(Logged { time, line: logged }) = Logged::parse(line) else { return true };
        let is_cut = || {
            let mut crc = flate2::Crc::new();
            crc.update(&logged.bytes);
            crc.sum().is_multiple_of(CUT)
        };
        if self.weight >= WEIGHT.1 || self.weight >= WEIGHT.0 && is_cut() {
            return false;
        }
        self.lines.extend_from_slice(line);
        self.lines.push(b'\n');
        self.texts.push(logged.stderr.into());
        self.texts.extend_from_slice(&logged.bytes.len().to_le_bytes());
        self.texts.extend_from_slice(&logged.bytes);
        self.texts.extend(time.bytes().take(TO_SECONDS));
        self.weight += logged.bytes.len() + OVERHEAD;
        true
    }

    fn hash(&self) -> Hash {
        let (mut hasher, mut hash) = (blake3::Hasher::new(), Hash::default());
        hasher.update(&self.texts).finalize_xof().fill(&mut hash);
        hash
    }
}

/// The runs of a log from a container's earlier stay, compressed.
#[derive(Debug, Default)]
pub(crate) struct KnownLog(Vec<KnownRun>);

#[derive(Debug)]
struct KnownRun {
    hash: Hash,
    lines: Vec<u8>,
}

impl KnownLog {
    /// Reads as much of a log as a move carries, until it takes `room` bytes.
    pub fn read(log: PathBuf, mut room: u64) -> io::Result<Self> {
        let (mut log, mut run, mut known) = (Follower::new(log), Run::default(), Vec::new());
        log.skip_excess()?;
        while let Some(line) = log.line()?.filter(|_| known.len() < RUNS_MAX) {
            if run.push(&line) {
                continue;
            }
            let run = std::mem::take(&mut run);
            let mut lines = zstd::bulk::compress(&run.lines, LEVEL)?;
            lines.shrink_to_fit();
            let Some(left) = room.checked_sub(lines.len() as u64) else { break };
            room = left;
            known.push(KnownRun { hash: run.hash(), lines });
        }
        Ok(Self(known))
    }

    pub fn bytes(&self) -> u64 {
        self.0.iter().map(|run| run.lines.len() as u64).sum()
    }

    /// Sends the list.
    pub fn list(&self, mut to: impl Write) -> io::Result<()> {
        let count = u32::try_from(self.0.len()).map_err(io::Error::other)?;
        let mut list = [&[1][..], &count.to_le_bytes()].concat();
        list.extend(self.0.iter().flat_map(|run| run.hash));
        to.write_all(&list)
    }

    /// The lines that a reference stands for; none if `line` is no reference.
    pub(super) fn resolve(&self, line: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let Some(hash) = line.strip_prefix(b"=") else { return Ok(None) };
        let hash = HEXLOWER.decode(hash).unwrap_or_default();
        let run = self.0.iter().find(|run| run.hash[..] == hash[..]);
        let run = run.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "a reference to unknown log lines"))?;
        zstd::decode_all(&run.lines[..]).map(Some)
    }
}

/// Replaces the runs that a target has listed by references.
#[derive(Default)]
pub(crate) struct Abridger {
    listed: HashSet<Hash>,
    run: Run,
}

impl Abridger {
    /// Reads a target's list.
    pub fn read(mut from: impl Read) -> io::Result<Self> {
        let mut header = [0; 5];
        from.read_exact(&mut header)?;
        let [_, count @ ..] = header;
        let count = Some(u32::from_le_bytes(count) as usize).filter(|count| *count <= RUNS_MAX);
        let mut hashes = vec![Hash::default(); count.ok_or(io::ErrorKind::InvalidData)?];
        from.read_exact(hashes.as_flattened_mut())?;
        Ok(Self { listed: hashes.into_iter().collect(), run: Run::default() })
    }

    /// Writes a line, or holds it back until its run ends. Returns whether no line is held back.
    pub(super) fn write(&mut self, line: &[u8], to: &mut impl Write) -> io::Result<bool> {
        if !self.listed.is_empty() {
            if self.run.push(line) {
                return Ok(false);
            }
            let hash = self.run.hash();
            if self.listed.contains(&hash) {
                self.run = Run::default();
                writeln!(to, "={}", HEXLOWER.encode(&hash))?;
            }
            self.flush(to)?;
        }
        to.write_all(line).and_then(|()| to.write_all(b"\n")).map(|()| true)
    }

    /// Writes the lines that are held back.
    pub(super) fn flush(&mut self, to: &mut impl Write) -> io::Result<()> {
        to.write_all(&std::mem::take(&mut self.run).lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_referred_to_only_if_their_times_agree_to_the_second() {
        let (dir, line) =
            (tempfile::tempdir().unwrap(), |time: &str| format!("2026-12-01T00:00:{time}Z stdout F alive"));
        std::fs::write(dir.path().join("log"), (line("01.25") + "\n").repeat(3_000)).unwrap();
        let known = KnownLog::read(dir.path().join("log"), u64::MAX).unwrap();
        for (time, is_referred) in [("01.25", true), ("01.2", true), ("02.25", false)] {
            let (mut list, mut sent) = (Vec::new(), Vec::new());
            known.list(&mut list).unwrap();
            let mut abridger = Abridger::read(&list[..]).unwrap();
            for _ in 0..3_000 {
                abridger.write(line(time).as_bytes(), &mut sent).unwrap();
            }
            assert_eq!(sent.contains(&b'='), is_referred, "{time}");
        }
        known.resolve(b"=00").unwrap_err();
        assert!(Abridger::read(&[0, 255, 255, 255, 255][..]).is_err());
    }
}
