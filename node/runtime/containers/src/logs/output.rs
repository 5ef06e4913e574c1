//! Writes log lines from another site into the local engine's log, and waits until the engine has stored them. All calls block.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;

use super::{Follower, Logged, flush};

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
    /// How many whole lines the engine was told and has not written down.
    due: u64,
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
        Self::new(To::Streams(pipes.map(BufWriter::new)), log)
    }

    /// Into the log itself, to which conmon appends once the container runs.
    ///
    /// # Errors
    /// The log cannot be opened.
    pub fn conmon(log: &Path) -> io::Result<Self> {
        let file = File::options().append(true).create(true).open(log)?;
        Self::new(To::Conmon(BufWriter::new(file)), log)
    }

    fn new(to: To, log: &Path) -> io::Result<Self> {
        let mut log = Follower::new(log.to_owned());
        // What is there was said in the previous process.
        let last = last_of(&mut log)?;
        Ok(Self {
            to,
            log,
            last,
            due: 0,
            begun: [false; 2],
            is_error: false,
            turns: 0,
            timeout: scaled(ENGINE_TIMEOUT),
        })
    }

    /// Whether imported lines keep their times. An engine that reads them from the container's pipes gives them new ones.
    pub(super) const fn keeps_times(&self) -> bool {
        matches!(self.to, To::Conmon(_))
    }

    pub(super) fn write_logged(&mut self, logged: &Logged) -> io::Result<()> {
        if logged.line.stderr != self.is_error && matches!(self.to, To::Streams(_)) {
            self.turn()?;
        }
        self.is_error = logged.line.stderr;
        self.begun[usize::from(self.is_error)] = !logged.is_whole();
        self.due += u64::from(logged.is_whole());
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
            while let Some(line) = self.log.line()? {
                let is_whole = Logged::parse(&line).is_some_and(|logged| logged.is_whole());
                self.due = self.due.saturating_sub(is_whole.into());
                self.last = line;
            }
            if self.due == 0 {
                return Ok(());
            }
            if Instant::now() > until {
                let lost = format!("{} lines did not reach the log", self.due);
                return Err(io::Error::new(io::ErrorKind::TimedOut, lost));
            }
            thread::sleep(WRITING);
        }
    }
}

/// The last line of a log, empty if it has none.
pub(super) fn last_of(log: &mut Follower) -> io::Result<Vec<u8>> {
    let mut last = Vec::new();
    while let Some(line) = log.line()? {
        last = line;
    }
    Ok(last)
}
