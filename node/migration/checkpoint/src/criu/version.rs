//! The CRIU program: its path, namespaces and version, and how to start it.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use super::Error;
use super::dump::Dumper;
use super::rpc::{Features, Kind, Request};
use super::socket::Answer;
use super::worker::{Inherit, Worker};

/// The oldest supported CRIU version. Older ones fail on Linux 6.16 and later.
pub const MIN_VERSION: Version = Version { major: 4, minor: 2, sublevel: 0 };

/// A version of CRIU.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// The major version: 4 in 4.2.1.
    pub major: u32,
    /// The minor version: 2 in 4.2.1.
    pub minor: u32,
    /// The patch level: 1 in 4.2.1, and 0 in 4.2.
    pub sublevel: u32,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)?;
        if self.sublevel > 0 { write!(f, ".{}", self.sublevel) } else { Ok(()) }
    }
}

/// The CRIU executable, and the namespaces to run it in.
#[derive(Clone, Debug)]
pub struct Criu {
    program: PathBuf,
    namespaces: Vec<PathBuf>,
    pub(super) has_baseline: bool,
    /// The capabilities that CRIU lacks, with a bit for each number of capabilities(7).
    pub(super) dropped: u64,
}

impl Criu {
    /// Uses the executable at this path, or with this name in `PATH`. Does not check it: see [`version`](Self::version).
    #[must_use]
    pub fn at(program: impl Into<PathBuf>) -> Self {
        Self { program: program.into(), namespaces: Vec::new(), has_baseline: false, dropped: 0 }
    }

    /// Runs CRIU in these namespaces, given as paths such as `/proc/PID/ns/net`. CRIU neither dumps nor creates a namespace that
    /// it shares with the tasks, which saves time. For a separate network namespace, even an external one, it dumps conntrack
    /// (20 ms if the kernel must look for a module); for each other kind it forks a process (about 2 ms).
    #[must_use]
    pub fn in_namespaces(self, paths: impl IntoIterator<Item = impl Into<PathBuf>>) -> Self {
        Self { namespaces: paths.into_iter().map(Into::into).collect(), ..self }
    }

    /// Skips CRIU's check of the processor for tasks with a baseline. It would refuse a target without XSAVE, which x86-64-v2 allows.
    #[must_use]
    pub fn for_baseline(self, has_baseline: bool) -> Self {
        Self { has_baseline, ..self }
    }

    /// Runs CRIU without these capabilities. It then cannot restore a task that has one of them.
    #[must_use]
    pub fn without_capabilities(self, dropped: u64) -> Self {
        Self { dropped, ..self }
    }

    /// The namespaces that CRIU enters. It inherits all others from this process.
    #[must_use]
    pub fn namespaces(&self) -> &[PathBuf] {
        &self.namespaces
    }

    /// The path of CRIU's executable.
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

    /// Queries CRIU's version.
    ///
    /// # Errors
    /// [`Error::TooOld`] below [`MIN_VERSION`], or an error from starting CRIU or from its RPC.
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

    /// Has CRIU probe the kernel's features and cache them in `/run/criu.kdat`. Otherwise the first dump after
    /// boot does that, and takes twice as long.
    ///
    /// # Errors
    /// If CRIU does not start or answer, or the probe fails.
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

    /// Starts a CRIU process that waits for a restore request, so that its startup does not add to the downtime. `inherit` has
    /// the descriptors that replace external resources. The caller may move [the process](Worker::pid) into cgroups first, which
    /// the restored tasks inherit.
    ///
    /// # Errors
    /// [`Error::Start`].
    pub fn worker(&self, inherit: Vec<Inherit>) -> Result<Worker, Error> {
        Worker::start(self, inherit)
    }

    /// As [`worker`](Self::worker), for a dump. Preloads the library that keeps CRIU from walking the memory
    /// that a lazy dump omits.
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
