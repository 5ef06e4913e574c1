//! The CRIU program: its path, namespaces and version, and how to start it.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use super::Error;
use super::dump::Dumper;
use super::rpc::{Features, Kind, Request};
use super::socket::Answer;
use super::worker::{Inherit, Worker};

/// The least version with which all of this works: older ones fail on kernels from 6.16 on.
pub const MIN_VERSION: Version = Version { major: 4, minor: 2, sublevel: 0 };

/// A version of CRIU.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// 4 of 4.2.1.
    pub major: u32,
    /// 2 of 4.2.1.
    pub minor: u32,
    /// 1 of 4.2.1; 0 of 4.2.
    pub sublevel: u32,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)?;
        if self.sublevel > 0 { write!(f, ".{}", self.sublevel) } else { Ok(()) }
    }
}

/// CRIU's program.
#[derive(Clone, Debug)]
pub struct Criu {
    program: PathBuf,
    namespaces: Vec<PathBuf>,
}

impl Criu {
    /// The program at this path, or of this name in `PATH`. Nothing is tried yet: see [`version`](Self::version).
    #[must_use]
    pub fn at(program: impl Into<PathBuf>) -> Self {
        Self { program: program.into(), namespaces: Vec::new() }
    }

    /// To be run in these namespaces, by paths such as `/proc/PID/ns/net`, and else in this process's. What CRIU shares with the
    /// tasks it neither captures nor makes. Of a network namespace of their own it captures the connection tracking, even if the
    /// rest is external, which takes 20 ms where the kernel has to look for a module for it; for each other one it starts a
    /// process, which takes some 2.
    #[must_use]
    pub fn in_namespaces(self, paths: impl IntoIterator<Item = impl Into<PathBuf>>) -> Self {
        Self { namespaces: paths.into_iter().map(Into::into).collect(), ..self }
    }

    /// The namespaces that it is run in, where they are not this process's.
    #[must_use]
    pub fn namespaces(&self) -> &[PathBuf] {
        &self.namespaces
    }

    /// Its path.
    #[must_use]
    pub fn program(&self) -> &Path {
        &self.program
    }

    /// The directory `criu-plugins` beside the program, if there is one. Godwit's package has its plugins there, under any
    /// prefix.
    #[must_use]
    pub fn own_plugins(&self) -> Option<PathBuf> {
        Some(self.program.with_file_name("criu-plugins")).filter(|plugins| plugins.is_absolute() && plugins.is_dir())
    }

    /// Asks for its version.
    ///
    /// # Errors
    /// [`Error::TooOld`] below [`MIN_VERSION`], or that it does not answer in its RPC.
    pub fn version(&self, deadline: Instant) -> Result<Version, Error> {
        const ACTION: &str = "report its version";
        let mut worker = self.worker(Vec::new())?;
        worker.send(ACTION, &Request { kind: Kind::Version.into(), ..Request::default() })?;
        let found = match worker.answer(ACTION, deadline)? {
            Answer::Done(response) => response.version,
            Answer::Notified { .. } => None,
        };
        let Some(found) = found else { return Err(Error::Garbled { what: "no version".into() }) };
        let number = |part: i32| u32::try_from(part).unwrap_or(0);
        let found = Version {
            major: number(found.major_number),
            minor: number(found.minor_number),
            sublevel: number(found.sublevel.unwrap_or(0)),
        };
        if found < MIN_VERSION { Err(Error::TooOld { found }) } else { Ok(found) }
    }

    /// Has it find out what the kernel can, which it notes in `/run/criu.kdat`. Otherwise the first dump since the machine was
    /// started does, and takes twice as long.
    ///
    /// # Errors
    /// That it does not answer in its RPC, or cannot.
    pub fn look_at_kernel(&self, deadline: Instant) -> Result<(), Error> {
        const ACTION: &str = "probe the kernel's features";
        let mut worker = self.worker(Vec::new())?;
        let features = Some(Features { lazy_pages: Some(true) });
        worker.send(ACTION, &Request { kind: Kind::FeatureCheck.into(), features, ..Request::default() })?;
        match worker.answer(ACTION, deadline)? {
            Answer::Done(response) if response.success => Ok(()),
            Answer::Done(response) => Err(worker.refused(ACTION, &response)),
            Answer::Notified { .. } => Err(Error::Garbled { what: "an unexpected notification".into() }),
        }
    }

    /// Starts a CRIU that waits for a restore, so that its start is no part of anyone's downtime. `inherit` names the
    /// descriptors that stand for external resources, and the caller may move [the process](Worker::pid) into cgroups first:
    /// the restored tasks inherit them.
    ///
    /// # Errors
    /// [`Error::Start`].
    pub fn worker(&self, inherit: Vec<Inherit>) -> Result<Worker, Error> {
        Worker::start(self, inherit)
    }

    /// As [`worker`](Self::worker), for a dump: what it leaves out, it does not look at either.
    ///
    /// # Errors
    /// [`Error::Start`].
    pub fn dumper(&self) -> Result<Dumper, Error> {
        Dumper::start(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_ordered_as_criu_numbers_them() {
        let version = |major, minor, sublevel| Version { major, minor, sublevel };
        for (older, newer) in [((3, 19, 0), (4, 0, 0)), ((4, 1, 1), (4, 2, 0)), ((4, 2, 0), (4, 2, 1))] {
            assert!(version(older.0, older.1, older.2) < version(newer.0, newer.1, newer.2));
        }
        assert!(version(4, 1, 1) < MIN_VERSION && version(4, 2, 0) >= MIN_VERSION);
        assert_eq!(version(4, 2, 0).to_string(), "4.2");
        assert_eq!(version(4, 2, 1).to_string(), "4.2.1");
    }
}
