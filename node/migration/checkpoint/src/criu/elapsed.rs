//! Lets the time of a sleep pass for a checkpoint, whose clocks and timers CRIU would continue where the dump read them.
//!
//! | state | changed |
//! | --- | --- |
//! | the monotonic and boot-time clocks, `ITIMER_REAL`, POSIX timers, the result of a call that times out | in the images |
//! | timerfds, and the remaining time that an interrupted call has in memory | in the restored tasks, while they are held |
//!
//! Invariant: no clock goes back, and no timer or timeout ends before its time.
//! Invariant: the images may come from another site, so only the tasks' own mappings are written.

mod alarms;
mod calls;
mod quiet;
mod registers;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

pub use self::quiet::await_quiet;
pub use self::registers::mark_calls;
use self::registers::{Call, Layout};
use super::Tree;
use super::protobuf::{MAGIC, damaged, number, numbers, record, replace, rewrite, with_number};
use crate::inventory::{process_memory, timerfd};
use crate::pages::Store;
use crate::pages::image::{DumpedMemory, check_mapped};

/// No clock advances beyond a century. The kernel refuses a time namespace whose clock exceeds 146 years.
const CLOCK_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// The changes that remain for the restored tasks.
#[derive(Debug)]
#[must_use]
pub struct Elapsed {
    span: Duration,
    remainders: Vec<(u32, Remainder)>,
}

/// A `timespec` or `timeval` into which the kernel has written the remaining time of a call.
#[derive(Debug, PartialEq, Eq)]
struct Remainder {
    address: u64,
    former: [u64; 2],
    new: [u64; 2],
}

impl Elapsed {
    /// Advances a copy of a checkpoint's images. `pages` has the memory that they omit.
    ///
    /// # Errors
    /// If an image is corrupt, or cannot be written.
    pub fn in_images(images: &Path, pages: &dyn Store, span: Duration) -> io::Result<Self> {
        let mut this = Self { span, remainders: Vec::new() };
        for image in fs::read_dir(images)?.collect::<io::Result<Vec<_>>>()? {
            if image.file_name().as_encoded_bytes().starts_with(b"timens-") {
                rewrite(&image.path(), |clocks| advanced(clocks, span))?;
            }
        }
        for (pid, threads) in processes(images)? {
            this.in_process(images, pages, pid, &threads)?;
        }
        Ok(this)
    }

    fn in_process(&mut self, images: &Path, pages: &dyn Store, pid: u32, threads: &[usize]) -> io::Result<()> {
        let leader = core_path(images, pid as usize);
        let (core, alarms) = alarms::shortened(&read_core(&leader)?, pid as usize, self.span).ok_or_else(damaged)?;
        rewrite(&leader, |_| Some(core.clone()))?;
        let (memory, mut remainders) = (DumpedMemory::open(images, pid, pages).map_err(io::Error::other)?, Vec::new());
        for &thread in threads {
            let path = core_path(images, thread);
            let core = read_core(&path)?;
            let Some(call) = Call::of(&core, Layout::NATIVE) else { continue };
            let (result, remainder) =
                calls::after(&call, self.span, |address| memory.word(address)).unwrap_or_default();
            let is_interrupted = alarms.iter().any(|alarm| alarm.interrupts(thread, &core, &call));
            if let Some(result) = result.or(is_interrupted.then_some(-libc::EINTR)) {
                rewrite(&path, |core| call.returning(core, result))?;
            }
            remainders.extend(remainder);
        }
        if !remainders.is_empty() {
            let places = remainders.iter().map(|it| it.address..it.address.saturating_add(16));
            check_mapped(images, pid, places).map_err(io::Error::other)?;
        }
        self.remainders.extend(remainders.into_iter().map(|remainder| (pid, remainder)));
        Ok(())
    }

    /// Advances the tasks that were restored from those images, after their repairs and before they run.
    ///
    /// # Errors
    /// If a timerfd cannot be set.
    pub fn in_tasks(self, tree: &Tree) -> io::Result<()> {
        for (inner, pid) in tree.image_pids().map_err(io::Error::other)? {
            for (_, Remainder { address, former, new }) in self.remainders.iter().filter(|(its, _)| *its == inner) {
                // The kernel also accepts a read-only timeout, and one that threads share.
                if process_memory::replace(pid, *address, *former, *new).is_err() {
                    tracing::warn!(pid = inner, address, "cannot shorten an interrupted sleep");
                }
            }
        }
        timerfd::advance_all(tree, self.span)
    }
}

/// Advances both clocks of a `timens_entry`.
fn advanced(clocks: &[u8], span: Duration) -> Option<Vec<u8>> {
    const CLOCK: TimeFields = TimeFields(1, Unit::Nanos);
    let later = |clock: &[u8]| {
        let dumped = CLOCK.read(clock)?;
        CLOCK.write(clock, dumped.saturating_add(span).min(CLOCK_MAX).max(dumped))
    };
    replace(&replace(clocks, 1, later)?, 2, later)
}

/// The pid and the threads of each process in `pstree.img`, other than zombies.
fn processes(images: &Path) -> io::Result<Vec<(u32, Vec<usize>)>> {
    const PID: usize = 1;
    const THREADS: usize = 5;
    let (image, mut all) = (fs::read(images.join("pstree.img"))?, Vec::new());
    let mut rest = image.get(MAGIC..).ok_or_else(damaged)?;
    while let Some((length, after)) = rest.split_first_chunk() {
        let (entry, next) = after.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or_else(damaged)?;
        let pid = number(entry, PID).and_then(|pid| u32::try_from(pid).ok()).ok_or_else(damaged)?;
        if images.join(format!("mm-{pid}.img")).exists() {
            all.push((pid, numbers(entry, THREADS).ok_or_else(damaged)?));
        }
        rest = next;
    }
    Ok(all)
}

fn core_path(images: &Path, thread: usize) -> PathBuf {
    images.join(format!("core-{thread}.img"))
}

fn read_core(path: &Path) -> io::Result<Vec<u8>> {
    record(&fs::read(path)?, MAGIC).map(<[u8]>::to_vec).ok_or_else(damaged)
}

/// The unit of the fraction that follows a time's seconds, in nanoseconds.
#[derive(Clone, Copy)]
enum Unit {
    Nanos = 1,
    Micros = 1000,
}

impl Unit {
    fn join(self, [seconds, fraction]: [u64; 2]) -> Option<Duration> {
        Duration::from_secs(seconds).checked_add(Duration::from_nanos(fraction.checked_mul(self as u64)?))
    }

    fn split(self, time: Duration) -> [u64; 2] {
        [time.as_secs(), u64::from(time.subsec_nanos()) / self as u64]
    }
}

/// A time in a message: the field of its seconds, and the unit of the next field.
#[derive(Clone, Copy)]
struct TimeFields(usize, Unit);

impl TimeFields {
    fn read(self, message: &[u8]) -> Option<Duration> {
        self.1.join([number(message, self.0)? as u64, number(message, self.0 + 1)? as u64])
    }

    fn write(self, message: &[u8], time: Duration) -> Option<Vec<u8>> {
        let [seconds, fraction] = self.1.split(time).map(|part| usize::try_from(part).ok());
        with_number(&with_number(message, self.0, seconds?)?, self.0 + 1, fraction?)
    }
}
