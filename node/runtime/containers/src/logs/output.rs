//! Writes log lines from another site into the local engine's log, and waits until the engine has stored them. All calls block.
//!
//! Docker gives the lines that it reads from a container's pipes the present time, so their own times are then written over those.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;

use super::{Follower, Logged, TO_SECONDS, flush};

/// Between two looks whether an engine has written down what it was told.
const WRITING: Duration = Duration::from_micros(500);

/// For how long an engine may take to write down what it was told.
pub(super) const ENGINE_TIMEOUT: Duration = Duration::from_secs(10);

/// Where an engine takes what a container has written elsewhere, and the log that comes of it.
#[derive(Debug)]
pub struct Output {
    to: To,
    log: Follower,
    /// The last line there; empty before the first.
    pub(super) last: Vec<u8>,
    /// The times of the whole lines of its output, and of its errors, that the engine was told and has not written down.
    due: [VecDeque<String>; 2],
    /// The time of the last part of a line that it was told.
    begun_at: String,
    /// Whether its output, and its errors, are in the middle of a line that it may not have written down.
    begun: [bool; 2],
    /// Whether the line that it was told last is an error.
    is_error: bool,
    /// How often it may still wait when the stream changes.
    pub(super) turns: u32,
    pub(super) timeout: Duration,
}

#[derive(Debug)]
enum To {
    /// The standard output and the standard error that the container will have.
    Streams([BufWriter<File>; 2]),
    /// The log itself, as conmon writes it.
    Conmon(BufWriter<File>),
}

impl Output {
    /// By the pipes of a container that waits, whose engine writes what comes there to `log`.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn streams(pipes: [File; 2], log: &Path) -> io::Result<Self> {
        Self::new(To::Streams(pipes.map(BufWriter::new)), Follower::writable(log.to_owned()))
    }

    /// Into the log itself, to which conmon appends once the container runs.
    ///
    /// # Errors
    /// The log cannot be opened.
    pub fn conmon(log: &Path) -> io::Result<Self> {
        let file = File::options().append(true).create(true).open(log)?;
        Self::new(To::Conmon(BufWriter::new(file)), Follower::new(log.to_owned()))
    }

    fn new(to: To, mut log: Follower) -> io::Result<Self> {
        // What is there was said in the previous process.
        let last = last_of(&mut log)?;
        Ok(Self {
            to,
            log,
            last,
            due: Default::default(),
            begun_at: String::new(),
            begun: [false; 2],
            is_error: false,
            turns: 0,
            timeout: scaled(ENGINE_TIMEOUT),
        })
    }

    pub(super) fn write_logged(&mut self, logged: &Logged) -> io::Result<()> {
        if logged.line.stderr != self.is_error && matches!(self.to, To::Streams(_)) {
            self.turn()?;
        }
        self.is_error = logged.line.stderr;
        self.begun[usize::from(self.is_error)] = !logged.is_whole();
        if logged.is_whole() {
            self.due[usize::from(self.is_error)].push_back(logged.time.clone());
        } else {
            self.begun_at.clone_from(&logged.time);
        }
        match &mut self.to {
            To::Streams([output, errors]) => {
                let pipe = if logged.line.stderr { errors } else { output };
                pipe.write_all(&logged.line.bytes)
            }
            To::Conmon(log) => log.write_all(&logged.by_conmon()),
        }
    }

    /// Before the stream changes: the engine reads the two apart, and logs first what it reads first.
    fn turn(&mut self) -> io::Result<()> {
        self.flush()?;
        if self.turns == 0 {
            return Ok(());
        }
        self.turns -= 1;
        self.written()
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.to {
            To::Streams(pipes) => pipes.iter_mut().try_for_each(BufWriter::flush),
            To::Conmon(log) => log.flush(),
        }
    }

    /// That is all for now. A line that the engine kept to itself would be lost if it began again, or be told twice.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        self.flush()?;
        let begun = std::mem::take(&mut self.begun);
        match &self.to {
            To::Streams(pipes) if begun.contains(&true) => {
                let pipes = pipes.iter().zip(begun).filter_map(|(pipe, begun)| begun.then_some(pipe.get_ref()));
                flush::docker(pipes, self.log.path(), self.timeout)
            }
            _ => Ok(()),
        }
    }

    /// Waits until the engine has written down all that it was told: with its disk full it loses that, and says nothing.
    pub(super) fn written(&mut self) -> io::Result<()> {
        let until = Instant::now() + self.timeout;
        loop {
            while let Some(mut line) = self.log.line()? {
                if let Some(logged) = Logged::parse(&line) {
                    self.note_written(&logged, &mut line)?;
                }
                self.last = line;
            }
            let due: usize = self.due.iter().map(VecDeque::len).sum();
            if due == 0 {
                return Ok(());
            }
            if Instant::now() > until {
                let lost = format!("{due} lines did not reach the log");
                return Err(io::Error::new(io::ErrorKind::TimedOut, lost));
            }
            thread::sleep(WRITING);
        }
    }

    /// Notes that the engine has written an entry, and gives Docker's the time of its line.
    fn note_written(&mut self, logged: &Logged, entry: &mut Vec<u8>) -> io::Result<()> {
        let due = &mut self.due[usize::from(logged.line.stderr)];
        let time =
            if logged.is_whole() { due.pop_front() } else { Some(due.front().unwrap_or(&self.begun_at).clone()) };
        let Some(time) = time.and_then(|time| with_length(&time, logged.time.len())) else { return Ok(()) };
        let [present, own] = [&logged.time, &time].map(|time| format!("{time}\"}}").into_bytes());
        if !matches!(self.to, To::Streams(_)) || !entry.ends_with(&present) {
            return Ok(());
        }
        entry.truncate(entry.len() - present.len());
        entry.extend_from_slice(&own);
        self.log.overwrite(&own)
    }
}

/// A time of RFC 3339 with so many digits of a second that it has this length: Docker counts on the length of what it has written.
/// None if there is no room, or if the text, which another site has sent, is no such time.
fn with_length(time: &str, length: usize) -> Option<String> {
    let shape = |text: &str| text.replace(|letter: char| letter.is_ascii_digit(), "0");
    let (seconds, rest) = time.split_at_checked(TO_SECONDS)?;
    let rest = rest.strip_prefix('.').unwrap_or(rest);
    let (fraction, zone) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
    let digits = length.checked_sub(TO_SECONDS + 1 + zone.len()).filter(|digits| (1..=9).contains(digits))?;
    (shape(seconds) == "0000-00-00T00:00:00" && ["Z", "+00:00", "-00:00"].contains(&shape(zone).as_str()))
        .then(|| format!("{seconds}.{fraction:0<digits$.digits$}{zone}"))
}

/// The last line of a log, empty if it has none.
pub(super) fn last_of(log: &mut Follower) -> io::Result<Vec<u8>> {
    let mut last = Vec::new();
    while let Some(line) = log.line()? {
        last = line;
    }
    Ok(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_takes_the_room_of_another_and_nothing_else_does() {
        for (rest, expected) in [
            (".123456789Z", Some(".12345678Z")),
            (".5Z", Some(".50000000Z")),
            ("Z", Some(".00000000Z")),
            (".123456789+01:00", Some(".123+01:00")),
            (r#".1","a":""#, None),
            ("", None),
        ] {
            let time = |rest| format!("2026-12-01T00:00:00{rest}");
            assert_eq!(with_length(&time(rest), 29), expected.map(time));
        }
        assert_eq!(with_length("2026-12-01T00:00:00Z", 20), None);
    }
}
