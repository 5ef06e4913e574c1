//! Moves a damaged ledger aside so that the site fetches it again, and records the time of the loss.
//!
//! A validator that lost its ledger or its write-ahead log does not know its earlier votes. The file [`FORGOT`] holds
//! the time of the loss, and the replica does not vote until it has followed a block that was built later.
//!
//! Invariant: that file is on disk before anything is moved, and nothing is ever deleted.

use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use godwit_os::file::WriteOptions;
use godwit_protocol::{MeshId, SiteId, Time};
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

use super::layout::{LEDGER, WAL};

/// The file in the data directory with the time at which this site lost its sent votes, in ms since 1970.
pub const FORGOT: &str = "forgot";

/// The time in [`FORGOT`] of a loss that the site has noticed before it could trust its clock. No block is later.
pub const UNDATED: Time = Time(u64::MAX);

/// The directory, in the data directory, for the files that were moved aside: one subdirectory for each case.
pub const ASIDE: &str = "aside";

/// Creates an empty directory in [`ASIDE`] that only its owner can read. Its name is the first free millisecond from `now` on.
pub fn create_aside(data: &Path, now: Time) -> io::Result<PathBuf> {
    let mut names = (now.0..).map(|time| data.join(ASIDE).join(time.to_string()));
    let directory = names.find(|directory| !directory.exists()).ok_or(io::ErrorKind::AlreadyExists)?;
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory).map(|()| directory)
}

/// What was done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rebuilt {
    /// Where the damaged files are now; none if there were none.
    pub aside: Option<PathBuf>,
    /// The site does not vote on blocks that may have been built before this.
    pub since: Time,
}

/// Why a ledger cannot be moved aside, or a site does not know since when it must not vote.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Whoever has it open goes on voting by it.
    #[error("the ledger in {0} is in use by another process")]
    Running(PathBuf),
    /// The operating system says no.
    #[error("{operation} {path}")]
    Io {
        /// What was tried.
        operation: &'static str,
        /// On what.
        path: PathBuf,
        /// What it said.
        #[source]
        source: io::Error,
    },
    /// Not a time.
    #[error("{0} does not hold the time at which this site lost its ledger")]
    NoTime(PathBuf),
}

/// When this site lost what it had said, if it ever did.
///
/// # Errors
/// [`Error::NoTime`], [`Error::Io`]: then it must not vote at all.
pub fn forgot(data: &Path) -> Result<Option<Time>, Error> {
    let path = data.join(FORGOT);
    match std::fs::read_to_string(&path) {
        Ok(text) => text.trim().parse().map(|ms| Some(Time(ms))).map_err(|_| Error::NoTime(path)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(Error::Io { operation: "read", path, source }),
    }
}

/// Stores the time of the loss.
pub fn write_forgot(data: &Path, since: Time) -> io::Result<()> {
    godwit_os::file::write(&data.join(FORGOT), format!("{}\n", since.0), WriteOptions::DURABLE)
}

/// Moves ledger and write-ahead log aside, at `now` by this site's clock. Without any, the site only does not vote.
///
/// # Errors
/// [`Error`]. Run again, it goes on where it stopped.
pub fn rebuild(data: &Path, now: Time) -> Result<Rebuilt, Error> {
    let failed = |operation, path: &Path| {
        let path = path.to_owned();
        move |source| Error::Io { operation, path, source }
    };
    std::fs::create_dir_all(data).map_err(failed("make", data))?;
    let ledger = data.join(LEDGER);
    if is_locked(&ledger.join("LOCK")).map_err(failed("check the lock of", &ledger))? {
        return Err(Error::Running(ledger));
    }
    let since = forgot(data)?.filter(|before| *before != UNDATED).map_or(now, |before| before.max(now));
    write_forgot(data, since).map_err(failed("write", &data.join(FORGOT)))?;
    let present: Vec<&str> = [LEDGER, WAL].into_iter().filter(|name| data.join(name).exists()).collect();
    if present.is_empty() {
        return Ok(Rebuilt { aside: None, since });
    }
    let aside = create_aside(data, now).map_err(failed("make a directory in", &data.join(ASIDE)))?;
    // The log goes last: a ledger without one is refused, a log without a ledger is an old one.
    for name in present {
        let from = data.join(name);
        std::fs::rename(&from, aside.join(name)).map_err(failed("move aside", &from))?;
    }
    for dir in [&aside, data] {
        std::fs::File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed("sync", dir))?;
    }
    Ok(Rebuilt { aside: Some(aside), since })
}

/// The file beside a site's key which says that the key has had a ledger. It outlives the data directory.
///
/// Its lines are the mesh's id and the ids of some members. A founder's genesis may name no other site to fetch the ledger from.
pub struct UsedMark {
    pub path: PathBuf,
    mesh: String,
}

impl UsedMark {
    pub fn of(site_key: &Path, mesh: &MeshId) -> Self {
        let mut path = site_key.as_os_str().to_owned();
        path.push(".used");
        Self { path: path.into(), mesh: mesh.to_string() }
    }

    /// The members that it names; none if the key has had no ledger of this mesh.
    pub fn members(&self) -> Option<Vec<SiteId>> {
        let text = std::fs::read_to_string(&self.path).ok()?;
        let mut words = text.split_whitespace();
        (words.next()? == self.mesh).then(|| words.filter_map(|word| word.parse().ok()).collect())
    }

    /// Treats a missing ledger as a lost one if the key has had one before.
    pub fn notice_loss(&self, data: &Path, now: Time) -> Result<(), Error> {
        if data.join(LEDGER).exists() || self.members().is_none() || forgot(data)? == Some(UNDATED) {
            return Ok(());
        }
        rebuild(data, now).map(drop)
    }

    /// A key on a read-only mount gets no mark.
    pub fn write(&self, members: Vec<SiteId>) {
        let text = members.iter().fold(format!("{}\n", self.mesh), |text, site| format!("{text}{site}\n"));
        if self.members() != Some(members) {
            drop(godwit_os::file::write(&self.path, text, WriteOptions::DURABLE));
        }
    }
}

/// Whether another process holds the database's lock.
fn is_locked(lock: &Path) -> io::Result<bool> {
    let file = match std::fs::File::options().read(true).write(true).open(lock) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    let kind = |kind: libc::c_int| libc::c_short::try_from(kind).unwrap_or_default();
    let mut asked =
        libc::flock { l_type: kind(libc::F_WRLCK), l_whence: kind(libc::SEEK_SET), l_start: 0, l_len: 0, l_pid: 0 };
    fcntl(&file, FcntlArg::F_GETLK(&mut asked))?;
    Ok(asked.l_type != kind(libc::F_UNLCK))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn filled() -> tempfile::TempDir {
        let data = tempfile::tempdir().unwrap();
        fs::create_dir(data.path().join(LEDGER)).unwrap();
        fs::write(data.path().join(LEDGER).join("LOCK"), "").unwrap();
        fs::write(data.path().join(WAL), "what was said").unwrap();
        fs::write(data.path().join("journal"), "promises").unwrap();
        data
    }

    #[test]
    fn what_is_damaged_is_moved_and_the_time_remembered() {
        let data = filled();
        assert_eq!(forgot(data.path()).unwrap(), None);
        let rebuilt = rebuild(data.path(), Time(1000)).unwrap();
        let aside = rebuilt.aside.unwrap();
        assert!(aside.join(LEDGER).is_dir() && !data.path().join(LEDGER).exists());
        assert_eq!(fs::read_to_string(aside.join(WAL)).unwrap(), "what was said");
        assert!(data.path().join("journal").exists(), "promises are another matter");
        assert_eq!((rebuilt.since, forgot(data.path()).unwrap()), (Time(1000), Some(Time(1000))));
    }

    #[test]
    fn a_site_without_a_ledger_only_remembers_and_never_an_earlier_time() {
        let data = tempfile::tempdir().unwrap();
        for (now, since) in [(1000, 1000), (900, 1000), (1100, 1100)] {
            let rebuilt = rebuild(data.path(), Time(now)).unwrap();
            assert_eq!(rebuilt, Rebuilt { aside: None, since: Time(since) });
            assert_eq!(forgot(data.path()).unwrap(), Some(Time(since)));
        }
    }

    #[test]
    fn an_empty_data_directory_is_a_loss_once_the_key_has_had_a_ledger_of_that_mesh() {
        let (keys, mesh) = (tempfile::tempdir().unwrap(), MeshId([1; 32]));
        let key = keys.path().join("site.key");
        let since = |data: &Path, mesh| {
            UsedMark::of(&key, &mesh).notice_loss(data, Time(7)).unwrap();
            forgot(data).unwrap()
        };
        let (empty, whole) = (tempfile::tempdir().unwrap(), filled());
        assert_eq!(since(empty.path(), mesh), None, "the founding");
        UsedMark::of(&key, &mesh).write(vec![SiteId([3; 32])]);
        assert_eq!(UsedMark::of(&key, &mesh).members(), Some(vec![SiteId([3; 32])]));
        assert_eq!([since(whole.path(), mesh), since(empty.path(), MeshId([2; 32]))], [None, None]);
        assert_eq!(since(empty.path(), mesh), Some(Time(7)));
        write_forgot(empty.path(), UNDATED).unwrap();
        assert_eq!(since(empty.path(), mesh), Some(UNDATED), "a start cannot vouch for its clock");
        assert_eq!(rebuild(empty.path(), Time(8)).unwrap().since, Time(8), "the command has checked the clock");
    }

    #[test]
    fn a_mark_that_says_no_time_is_refused() {
        let data = tempfile::tempdir().unwrap();
        fs::write(data.path().join(FORGOT), "yesterday").unwrap();
        assert!(matches!(forgot(data.path()), Err(Error::NoTime(_))));
        assert!(matches!(rebuild(data.path(), Time(1)), Err(Error::NoTime(_))));
    }
}
