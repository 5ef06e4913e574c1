//! Feeds a channel from standard input, a named pipe or a trace file.
//!
//! A recording is replayed in its own time. Plain lines and NMEA sentences in a pipe are live: each is passed on as soon as
//! it is written.

use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::trace::{self, Entry, Format, Recording};
use crate::{Error, Samples};

pub fn stdin(samples: Samples) -> Result<(), Error> {
    let input = File::from(std::io::stdin().as_fd().try_clone_to_owned().map_err(Error::io("open standard input"))?);
    let is_file = input.metadata().is_ok_and(|metadata| metadata.is_file());
    spawn(move || stream(input, None, !is_file, &samples))
}

pub fn file(path: &Path, select: Option<String>, samples: Samples) -> Result<(), Error> {
    if trace::is_stream(path) {
        let path = path.to_owned();
        return spawn(move || match open_pipe(path) {
            Ok(pipe) => stream(pipe, select.as_deref(), true, &samples),
            Err(error) => drop(samples.blocking_send(Err(error))),
        });
    }
    let Recording { entries, warnings } = trace::load_tolerant(path, select.as_deref())?;
    let start = tokio::time::Instant::now();
    tokio::spawn(async move {
        for warning in warnings {
            drop(samples.send(Err(warning)).await);
        }
        for entry in entries {
            tokio::time::sleep_until(start + offset(&entry)).await;
            if samples.send(Ok(entry.sample)).await.is_err() {
                return;
            }
        }
    });
    Ok(())
}

/// Opens a named pipe for writing too, so that it has no end of file between two writers. The pipe of a shell's `<(...)`
/// has only one writer, and ends with it.
fn open_pipe(path: PathBuf) -> Result<File, Error> {
    let is_named = !["/dev/fd", "/dev/stdin", "/proc"].iter().any(|inherited| path.starts_with(inherited));
    let opened = OpenOptions::new().read(true).write(is_named).open(&path).or_else(|_| File::open(&path));
    opened.map_err(Error::io(format!("open {}", path.display())))
}

/// Reads on a thread of its own: a blocking task of the runtime would delay the program's exit until the next line.
fn spawn(read: impl FnOnce() + Send + 'static) -> Result<(), Error> {
    std::thread::Builder::new().name("signals".to_owned()).spawn(read).map(drop).map_err(Error::io("start a thread"))
}

fn stream(input: impl Read, select: Option<&str>, is_pipe: bool, samples: &Samples) {
    let mut start = None;
    trace::stream(input, select, |entry| {
        if let Ok(entry) = &entry
            && !(is_pipe && matches!(entry.format, Format::Lines | Format::Nmea))
        {
            std::thread::sleep(offset(entry).saturating_sub(start.get_or_insert_with(Instant::now).elapsed()));
        }
        samples.blocking_send(entry.map(|entry| entry.sample)).is_ok()
    });
}

fn offset(entry: &Entry) -> Duration {
    Duration::from_millis(entry.after.map_or(0, |after| after.0))
}
