//! An append-only list of numbers, kept in memory and in a file, for the chaos test. It has no timer, so a dozen of
//! them use no processor time between requests.
//!
//! ```text
//! client: VALUE\n    server: VALUE INDEX INSTANCE COPY\n, or `refused\n` if the file cannot be written
//! client: list\n     server: {"instance":N,"intact":true,"values":[...]}\n
//! ```
//! `INSTANCE` is drawn at the start, so it changes when memory is lost. `COPY` also changes at each restore: it is the
//! time, in microseconds since 1970, of the first write in the present PID namespace.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::Context;

use crate::gaps::wall_clock_ns;
use crate::journal::ACKNOWLEDGED_MAX;
use crate::memory::Memory;
use crate::service::lock;

/// The longest request, with its newline.
const LINE_MAX: u64 = 32;

/// Patterned memory beside the list, in MiB, which shows a page that a transfer has lost.
const BALLAST_MB: u64 = 2;

pub struct Recorder {
    instance: u64,
    copy: u64,
    /// The PID namespace in which `copy` was set. Two processes that run on one kernel at once have different ones.
    namespace: PathBuf,
    values: Vec<u64>,
    ballast: Memory,
    path: PathBuf,
    file: File,
    fsync: bool,
}

impl Recorder {
    /// Opens or creates the file, and continues its list.
    ///
    /// # Errors
    /// When the file cannot be opened or read.
    pub fn open(path: &Path, instance: u64, fsync: bool) -> anyhow::Result<Self> {
        let file = File::options().write(true).create(true).truncate(false).open(path);
        let file = file.with_context(|| format!("open {}", path.display()))?;
        let values = read(path).with_context(|| format!("read {}", path.display()))?;
        let ballast = Memory::new(BALLAST_MB, 0, 1, instance)?;
        Ok(Self { instance, copy: 0, namespace: PathBuf::new(), values, ballast, path: path.into(), file, fsync })
    }

    fn append(&mut self, value: u64, namespace: PathBuf) -> String {
        if namespace != self.namespace {
            (self.namespace, self.copy) = (namespace, wall_clock_ns() / 1000);
        }
        let index = self.values.len();
        if index >= ACKNOWLEDGED_MAX || self.write(index, value).is_err() {
            return "refused".to_owned();
        }
        self.values.push(value);
        format!("{value} {index} {} {}", self.instance, self.copy)
    }

    fn write(&self, index: usize, value: u64) -> io::Result<()> {
        self.file.write_all_at(&value.to_le_bytes(), (index * size_of::<u64>()) as u64)?;
        if self.fsync { self.file.sync_data() } else { Ok(()) }
    }

    fn list(&self) -> String {
        let intact = read(&self.path).is_ok_and(|stored| stored == self.values) && self.ballast.verify().wrong == 0;
        format!(r#"{{"instance":{},"intact":{intact},"values":{:?}}}"#, self.instance, self.values)
    }
}

fn read(path: &Path) -> io::Result<Vec<u64>> {
    Ok(fs::read(path)?.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect())
}

/// Serves one connection until it ends, or sends anything but a request.
///
/// # Errors
/// When the connection fails.
pub fn serve(mut stream: &TcpStream, recorder: &Mutex<Recorder>) -> io::Result<()> {
    let mut reader = BufReader::with_capacity(256, stream);
    loop {
        let mut line = String::new();
        reader.by_ref().take(LINE_MAX).read_line(&mut line)?;
        let answer = match line.strip_suffix('\n').map(|request| (request, request.parse())) {
            Some(("list", _)) => lock(recorder).list(),
            Some((_, Ok(value))) => {
                // The lock comes first: a namespace that was read before a restore must not replace a newer one.
                let mut recorder = lock(recorder);
                recorder.append(value, fs::read_link("/proc/self/ns/pid")?)
            }
            _ => return Ok(()),
        };
        stream.write_all((answer + "\n").as_bytes())?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_continues_the_list_a_restore_is_a_new_copy_and_a_changed_file_shows() {
        let path = std::env::temp_dir().join(format!("workload-recorder-{}", std::process::id()));
        let mut first = Recorder::open(&path, 1, true).unwrap();
        assert!(first.append(7, "pid:[1]".into()).starts_with("7 0 1 "));
        first.copy = 5;
        assert_eq!(first.append(8, "pid:[1]".into()), "8 1 1 5");
        assert_ne!(first.append(9, "pid:[2]".into()), "9 2 1 5");

        let second = Recorder::open(&path, 2, false).unwrap();
        assert_eq!(second.list(), r#"{"instance":2,"intact":true,"values":[7, 8, 9]}"#);
        second.file.set_len(8).unwrap();
        assert!(second.list().contains(r#""intact":false"#));
        fs::remove_file(path).unwrap();
    }
}
