//! Parses and follows containers' log files in both engines' formats, so that a log can migrate between them. Docker writes one JSON
//! object for each line; conmon prefixes each line with its time, its stream and whether it is complete, as Kubernetes does.

pub(super) mod flush;
pub(crate) mod known;
pub mod output;
pub(crate) mod read;
pub(super) mod rotation;
pub mod transfer;

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Seek};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::LogLine;
use crate::disk::unless_absent;

/// The most bytes of a log that go with a container: as much as Docker keeps.
const CARRIED_MAX: u64 = 2 * rotation::FILE_MAX;

/// The suffixes of a log's files, with both engines.
const LOG_PARTS: [&str; 3] = ["", ".1", ".held"];

/// The length of a time of RFC 3339 up to its seconds.
const TO_SECONDS: usize = "2026-12-01T00:00:00".len();

/// Gives a log's files further names, by hard links, if the log exists.
pub(super) fn link_log(from: &Path, to: &Path) -> Result<(), crate::ErrorKind> {
    if !from.exists() {
        return Ok(());
    }
    LOG_PARTS.iter().try_for_each(|suffix| {
        let [from, to] = [from, to].map(|log| PathBuf::from(format!("{}{suffix}", log.display())));
        unless_absent(fs::remove_file(&to))
            .and_then(|()| unless_absent(fs::hard_link(&from, &to)))
            .map_err(crate::ErrorKind::io("link", &to))
    })
}

/// A line of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logged {
    /// When, as the engine has written it.
    pub time: String,
    /// What.
    pub line: LogLine,
}

#[derive(Deserialize)]
struct Json {
    log: String,
    stream: String,
    time: String,
}

impl Json {
    /// How each entry begins. Within an entry's strings the quotes would be escaped.
    const START: &[u8] = br#"{"log":""#;

    /// The entry that ends a line. Docker appends to an entry that a full disk or a power cut has torn.
    fn last_of(line: &[u8]) -> Option<Self> {
        serde_json::from_slice(line).ok().or_else(|| {
            let start = line.windows(Self::START.len()).rposition(|bytes| bytes == Self::START)?;
            serde_json::from_slice(&line[start..]).ok()
        })
    }
}

impl Logged {
    /// None for what is no line of a log, or an empty part of one.
    #[must_use]
    pub fn parse(line: &[u8]) -> Option<Self> {
        // A power cut may leave zeros in place of the last entries.
        let line = &line[line.iter().take_while(|byte| **byte == 0).count()..];
        if line.starts_with(b"{") {
            let Json { log, stream, time } = Json::last_of(line)?;
            // An end of ours may not have been erased yet.
            let bytes = log.strip_suffix(flush::END).unwrap_or(&log).into();
            let line = LogLine { stderr: stream == "stderr", bytes };
            return (!line.bytes.is_empty()).then_some(Self { time, line });
        }
        let mut parts = line.splitn(4, |byte| *byte == b' ');
        let time = std::str::from_utf8(parts.next()?).ok()?.to_owned();
        let stderr = match parts.next()? {
            b"stdout" => false,
            b"stderr" => true,
            _ => return None,
        };
        let is_whole = parts.next()? == b"F";
        let mut bytes = parts.next()?.to_vec();
        if is_whole {
            bytes.push(b'\n');
        }
        Some(Self { time, line: LogLine { stderr, bytes } })
    }

    /// Whether it ends here: engines cut what is too long into several.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.line.bytes.ends_with(b"\n")
    }

    /// As Docker's `json-file` driver writes it.
    pub(crate) fn by_docker(&self) -> Vec<u8> {
        let (log, stream) =
            (String::from_utf8_lossy(&self.line.bytes), if self.line.stderr { "stderr" } else { "stdout" });
        format!("{}\n", serde_json::json!({ "log": log, "stream": stream, "time": self.time })).into_bytes()
    }

    /// As conmon writes it.
    #[must_use]
    pub fn by_conmon(&self) -> Vec<u8> {
        let (text, tag) = match self.line.bytes.strip_suffix(b"\n") {
            Some(whole) => (whole, "F"),
            None => (self.line.bytes.as_slice(), "P"),
        };
        let stream = if self.line.stderr { "stderr" } else { "stdout" };
        [format!("{} {stream} {tag} ", self.time).as_bytes(), text, b"\n"].concat()
    }
}

/// Reads a log line by line, from the oldest that its engine keeps to those that it is yet to write.
#[derive(Debug)]
pub struct Follower {
    path: PathBuf,
    /// The first is being read, the others came after it.
    files: VecDeque<BufReader<File>>,
    /// Whether it opens them for [`Self::overwrite`].
    is_writable: bool,
}

impl Follower {
    /// Of the log at `path`, which need not be there yet.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        Self { path, files: VecDeque::new(), is_writable: false }
    }

    /// Of Docker's log at `path`, whose lines it can change.
    pub(super) fn writable(path: PathBuf) -> Self {
        Self { is_writable: true, ..Self::new(path) }
    }

    /// Replaces the last bytes of the line that [`Self::line`] has just returned.
    pub(super) fn overwrite(&mut self, end: &[u8]) -> io::Result<()> {
        let log = self.files.front_mut().ok_or(ErrorKind::NotFound)?;
        let newline = log.stream_position()? - 1;
        log.get_ref().write_all_at(end, newline - end.len() as u64)
    }

    /// Where the engine writes.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The next whole line, without its end; none if that is all for now.
    ///
    /// # Errors
    /// What the disk says.
    pub fn line(&mut self) -> io::Result<Option<Vec<u8>>> {
        loop {
            if let Some(log) = self.files.front_mut() {
                let mut line = Vec::new();
                let read = log.read_until(b'\n', &mut line)?;
                if line.pop_if(|last| *last == b'\n').is_some() {
                    return Ok(Some(line));
                }
                // It is still being written.
                log.seek_relative(-i64::try_from(read).map_err(io::Error::other)?)?;
            }
            if self.files.len() > 1 {
                self.files.pop_front();
                continue;
            }
            // What was written to the file before it was full is read once that is known.
            let newer = self.newer()?;
            if newer.is_empty() {
                return Ok(None);
            }
            self.files.extend(newer);
        }
    }

    /// Skips the lines before the last [`CARRIED_MAX`] bytes, unless reading has begun. Conmon does not count imported lines, so
    /// a log would otherwise grow with each move.
    pub(super) fn skip_excess(&mut self) -> io::Result<()> {
        if !self.files.is_empty() {
            return Ok(());
        }
        let mut room = CARRIED_MAX;
        for mut file in self.newer()?.into_iter().rev() {
            let size = file.get_ref().metadata()?.len();
            if size > room {
                file.seek_relative((size - room - 1).cast_signed())?;
                file.skip_until(b'\n')?;
            }
            room = room.saturating_sub(size);
            self.files.push_front(file);
        }
        Ok(())
    }

    /// The files that the engine has begun after the last that is known here.
    fn newer(&self) -> io::Result<Vec<BufReader<File>>> {
        let mut kept: Vec<(fs::Metadata, File)> = Vec::new();
        // In this order one that gets its next name meanwhile is seen twice, not missed.
        for path in [self.path.clone(), held(&self.path), older(&self.path)] {
            let file = match File::options().read(true).write(self.is_writable).open(path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                file => file?,
            };
            let found = file.metadata()?;
            kept.retain(|(other, _)| other.ino() != found.ino());
            kept.insert(0, (found, file));
        }
        let last = self.files.back().map(|last| last.get_ref().metadata()).transpose()?;
        let known = last.and_then(|last| {
            // A file that conmon has replaced before it was linked is gone, and earlier ones remain. Docker deletes its oldest
            // file, and overwriting a line changes the time of that.
            let earlier =
                || kept.split_last()?.1.iter().rposition(|(one, _)| one.modified().ok() < last.modified().ok());
            kept.iter()
                .rposition(|(one, _)| one.ino() == last.ino())
                .or_else(|| earlier().filter(|_| !self.is_writable))
        });
        Ok(kept.into_iter().skip(known.map_or(0, |at| at + 1)).map(|(_, file)| BufReader::new(file)).collect())
    }
}

/// Removes a log with all that its engine keeps of it.
pub fn remove(path: &Path) {
    for path in [path, &held(path), &older(path)] {
        // Most have one file or none.
        let _ = fs::remove_file(path);
    }
}

/// The hard link by which [`rotation`] keeps a file that conmon replaces.
pub(super) fn held(path: &Path) -> PathBuf {
    path.with_extension("held")
}

/// The name that a log's file gets when the next one begins.
fn older(path: &Path) -> PathBuf {
    let mut older = path.as_os_str().to_owned();
    older.push(".1");
    older.into()
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn lines_of_both_engines_are_understood_and_others_are_none() {
        let json = br#"{"log":"one\n","stream":"stderr","time":"2026-12-01T00:00:00.1Z"}"#;
        let logged = Logged::parse(json).unwrap();
        assert_eq!(logged.line, LogLine { stderr: true, bytes: b"one\n".to_vec() });
        let written = logged.by_conmon();
        assert_eq!(written, b"2026-12-01T00:00:00.1Z stderr F one\n");
        assert_eq!(Logged::parse(written.strip_suffix(b"\n").unwrap()), Some(logged));
        let part = b"2026-12-01T00:00:00.1Z stdout P half a \xff line";
        let parsed = Logged::parse(part).unwrap();
        assert_eq!(parsed.line, LogLine { stderr: false, bytes: b"half a \xff line".to_vec() });
        assert_eq!(parsed.by_conmon(), [part.as_slice(), b"\n"].concat());
        for strange in [&b"{\"log\":\"ha"[..], b"", b"a b c d", b"now stdout F"] {
            assert_eq!(Logged::parse(strange), None, "{strange:?}");
        }
    }

    #[test]
    fn an_end_that_was_ours_does_not_travel() {
        let parse = |begun: &str| {
            let line = serde_json::json!({"log": begun.to_owned() + flush::END, "stream": "stdout", "time": "t"});
            Logged::parse(line.to_string().as_bytes()).map(|logged| logged.line.bytes)
        };
        assert_eq!([parse("half"), parse("")], [Some(b"half".to_vec()), None]);
    }

    #[test]
    fn a_log_is_followed_from_its_oldest_line_on_into_every_file_that_its_engine_begins() {
        let dir = tempfile::tempdir().unwrap();
        let (log, earlier) = (dir.path().join("a-json.log"), dir.path().join("a-json.log.1"));
        let mut follower = Follower::new(log.clone());
        let mut read = || {
            let lines = std::iter::from_fn(|| follower.line().unwrap());
            lines.map(|line| String::from_utf8(line).unwrap()).collect::<Vec<_>>()
        };
        assert!(read().is_empty(), "it is not there yet");
        fs::write(&earlier, "one\n").unwrap();
        fs::write(&log, "two\nthr").unwrap();
        assert_eq!(read(), ["one", "two"]);
        File::options().append(true).open(&log).unwrap().write_all(b"ee\nfour\n").unwrap();
        fs::rename(&log, &earlier).unwrap();
        fs::write(&log, "five\n").unwrap();
        assert_eq!(read(), ["three", "four", "five"]);
        // Conmon keeps no other.
        fs::remove_file(&earlier).unwrap();
        fs::write(&earlier, "six\n").unwrap();
        fs::rename(&earlier, &log).unwrap();
        assert_eq!(read(), ["six"]);
        remove(&log);
        assert!(!log.exists() && read().is_empty());
    }
}
