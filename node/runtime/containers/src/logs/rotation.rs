//! Rotates conmon's log as Docker rotates its own, so that the previous file stays readable.
//!
//! Conmon replaces a full file by an empty one, and counts only the bytes that it has written itself. A hard link keeps the
//! replaced file, also while this process does not run. All calls block.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use parking_lot::Mutex;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use super::{held, older};

/// The bytes after which conmon begins another file.
pub const FILE_MAX: u64 = 8 << 20;

/// Admits one rotation at a time.
static TURN: Mutex<()> = Mutex::new(());

/// The inotify instance that reports replaced files, with a thread that reads it. A burst can fill several files in a second.
static REPLACEMENTS: LazyLock<Option<OwnedFd>> = LazyLock::new(|| {
    let instance = inotify::init(CreateFlags::CLOEXEC).ok()?;
    let events = instance.try_clone().ok()?;
    std::thread::Builder::new().name("log-rotation".into()).spawn(move || follow_replacements(&events)).ok()?;
    Some(instance)
});

/// The logs by the watch descriptors of their directories.
static WATCHED: Mutex<BTreeMap<i32, PathBuf>> = Mutex::new(BTreeMap::new());

/// Prepares the log of a container whose conmon is about to start. Without this, each restart would extend the same file.
pub fn begin(log: &Path) -> io::Result<()> {
    keep_previous(log)?;
    if fs::metadata(log).is_ok_and(|file| file.len() >= FILE_MAX) {
        fs::remove_file(log)?;
    }
    File::options().append(true).create(true).mode(0o600).open(log)?;
    watch(log)
}

/// Keeps a log's previous file now, and at each replacement until its directory is removed. Idempotent.
pub fn watch(log: &Path) -> io::Result<()> {
    keep_previous(log)?;
    if let Some((instance, directory)) = REPLACEMENTS.as_ref().zip(log.parent()) {
        let mut watched = WATCHED.lock();
        watched.insert(inotify::add_watch(instance, directory, WatchFlags::MOVED_TO)?, log.to_owned());
    }
    Ok(())
}

fn follow_replacements(instance: &OwnedFd) {
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut events = inotify::Reader::new(instance, &mut buffer);
    loop {
        let event = match events.next() {
            Ok(event) => event,
            Err(rustix::io::Errno::INTR) => continue,
            Err(error) => return tracing::warn!(%error, "cannot watch the containers' logs"),
        };
        let mut watched = WATCHED.lock();
        let name = event.file_name().and_then(|name| name.to_str().ok());
        if event.events().contains(ReadFlags::IGNORED) {
            watched.remove(&event.wd());
        } else if let Some(log) = watched.get(&event.wd()).filter(|log| name.is_some_and(|name| log.ends_with(name))) {
            // The next call of `watch` retries a failure.
            drop(keep_previous(log));
        }
    }
}

/// Makes a file that conmon has replaced the older one, and links the present one.
fn keep_previous(log: &Path) -> io::Result<()> {
    let _turn = TURN.lock();
    // A Pod's log is a symbolic link to a file that the kubelet rotates.
    let inode = |path: &Path| fs::symlink_metadata(path).ok().filter(fs::Metadata::is_file).map(|file| file.ino());
    let Some(present) = inode(log) else { return Ok(()) };
    match inode(&held(log)) {
        Some(linked) if linked == present => return Ok(()),
        Some(_) => fs::rename(held(log), older(log))?,
        None => {}
    }
    fs::hard_link(log, held(log))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::logs::Follower;

    fn lines(follower: &mut Follower) -> Vec<String> {
        std::iter::from_fn(|| follower.line().unwrap()).map(|line| String::from_utf8(line).unwrap()).collect()
    }

    #[test]
    fn the_file_that_conmon_replaces_is_read_once_before_and_after_the_site_notices() {
        let dir = tempfile::tempdir().unwrap();
        let (log, new) = (dir.path().join("log"), dir.path().join("log.tmp"));
        let replace = |text: &str| fs::write(&new, text).and_then(|()| fs::rename(&new, &log)).unwrap();
        let (all, mut follower) = (|| lines(&mut Follower::new(log.clone())), Follower::new(log.clone()));
        fs::write(&log, "one\n").unwrap();
        keep_previous(&log).unwrap();
        assert_eq!(lines(&mut follower), ["one"]);
        replace("two\n");
        assert_eq!(all(), ["one", "two"]);
        keep_previous(&log).unwrap();
        assert_eq!(all(), ["one", "two"]);
        File::open(&log).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        replace("three\n");
        assert_eq!(lines(&mut follower), ["two", "three"]);
        replace("four\n");
        keep_previous(&log).unwrap();
        assert_eq!(lines(&mut follower), ["four"]);
    }

    #[test]
    fn restarts_do_not_extend_a_log_for_ever_and_a_move_takes_its_end() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        for run in 0..6 {
            begin(&log).unwrap();
            let line = run.to_string().repeat(5 << 20) + "\n";
            File::options().append(true).open(&log).unwrap().write_all(line.as_bytes()).unwrap();
        }
        let runs = |mut follower| lines(&mut follower).iter().map(|line| &line[..1]).collect::<String>();
        assert_eq!(runs(Follower::new(log.clone())), "2345");
        let mut moving = Follower::new(log);
        moving.skip_excess().unwrap();
        assert_eq!(runs(moving), "345");
    }
}
