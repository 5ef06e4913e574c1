//! The kernel state that CRIU loses: taken from the frozen tasks at the source, and applied to the held ones at the target.
//!
//! Invariant: the state comes from another site, so it changes only objects that the restored tasks could change themselves, and
//! the owners of their pipes and sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::descriptors::{self, Descriptor};
use super::scheduling::Scheduling;
use super::services::Services;
use super::sqlite::{Databases, Key};
use super::timerfd::Timer;
use super::{Error, Obstacle, Terms, segments, shares, sockets, threads};
use crate::criu::{Tree, inner_pid};
use crate::pages::image::check_mapped;

const DEFAULT_CORE_FILTER: u32 = 0x33;

/// The kernel state that CRIU loses, for each process that has any, by its pid in the container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Carried(BTreeMap<u32, Process>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Process {
    descriptors: Vec<(i32, Repair)>,
    threads: BTreeMap<u32, Scheduling>,
    /// `/proc/PID/coredump_filter`, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    core_filter: Option<u32>,
    /// In the first process: the container's removed System V segments.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    removed_segments: Vec<i32>,
    /// The records of a scanner such as `s6-svscan`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    services: Option<Services>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Repair {
    /// The owner and mode of a pipe or socket, which CRIU recreates as root.
    Owner {
        user: u32,
        group: u32,
        mode: u32,
    },
    Socket(sockets::Settings),
    Timer(Timer),
    Database(Key),
}

impl Carried {
    /// Reads the state that CRIU loses from the frozen tasks.
    ///
    /// # Errors
    /// If a part of the state cannot be read.
    pub fn take(tree: &Tree, databases: &mut Databases) -> Result<Self, Obstacle> {
        let (mut carried, mut seen, mut sockets) = (Self::default(), BTreeSet::new(), sockets::Reader::default());
        for (pid, process) in tree.processes() {
            let unreadable =
                |error: io::Error| Obstacle::of(pid, format!("cannot be read: {error}"), "try again").passing();
            let all: Vec<Descriptor<'_>> = descriptors::open_in(pid, process).collect();
            // A scanner whose records are not found is a loss, which a forced move and a standby's checkpoint accept.
            let services = Services::of(tree, pid).ok().flatten();
            let mut state = Process { core_filter: core_filter(pid), services, ..Process::default() };
            if tree.pids().next() == Some(pid) {
                state.removed_segments = segments::removed(pid).map_err(unreadable)?;
            }
            let unseen: Vec<_> = all.iter().filter(|one| one.is_timer() || seen.insert(one.target.clone())).collect();
            let repairs = shares::map(&unseen, &mut sockets, |sockets, one| Repair::all_of(one, sockets));
            for (one, repairs) in unseen.iter().zip(repairs) {
                state.descriptors.extend(repairs.map_err(unreadable)?.into_iter().map(|repair| (one.number, repair)));
            }
            let keys = databases.keys_of(pid, &all)?;
            state.descriptors.extend(keys.into_iter().map(|(number, key)| (number, Repair::Database(key))));
            for (thread, scheduling) in threads(pid).map(|thread| (thread, Scheduling::of(thread))) {
                if scheduling != Scheduling::default() {
                    state.threads.insert(inner_pid(thread).map_err(unreadable)?, scheduling);
                }
            }
            if state != Process::default() {
                carried.0.insert(inner_pid(pid).map_err(unreadable)?, state);
            }
        }
        Ok(carried)
    }

    /// The least of these terms that a checkpoint with this state uses. Later patches of CRIU add nothing to its images.
    #[must_use]
    pub fn used_of(&self, terms: Terms) -> Terms {
        let has_services = self.0.values().any(|process| process.services.is_some());
        terms.common(Terms::new(if has_services { 2 } else { 1 }, 3))
    }

    /// Checks that the repairs write only to mappings that the images give the tasks. Beside them lies CRIU's own memory, which has
    /// all privileges while [`Self::apply`] runs.
    ///
    /// # Errors
    /// If one would write elsewhere.
    pub fn check_places(&self, images: &Path) -> Result<(), Error> {
        for (&pid, process) in &self.0 {
            let keys = process.descriptors.iter().filter_map(|(_, repair)| match repair {
                Repair::Database(key) => Some(key),
                _ => None,
            });
            let places: Vec<_> =
                keys.flat_map(Key::places).chain(process.services.iter().flat_map(Services::places)).collect();
            if !places.is_empty() {
                let failed = |cause| Error { what: "repair the memory".into(), pid, cause: io::Error::other(cause) };
                check_mapped(images, pid, places).map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Drops the timerfd repairs, so that a test can show what happens without them.
    #[must_use]
    pub fn without_timers(mut self) -> Self {
        for process in self.0.values_mut() {
            process.descriptors.retain(|(_, repair)| !matches!(repair, Repair::Timer(_)));
        }
        self
    }

    /// Repairs restored tasks that have not run yet. Idempotent.
    ///
    /// # Errors
    /// If any repair fails. The tasks must not run then.
    pub fn apply(&self, tree: &Tree) -> Result<(), Error> {
        for (pid, process) in tree.processes() {
            let Some((&inner, state)) = inner_pid(pid).ok().and_then(|inner| self.0.get_key_value(&inner)) else {
                continue;
            };
            let apply = |(number, repair): &(i32, Repair)| {
                let repaired = Descriptor::find(pid, process, *number).and_then(|descriptor| repair.apply(&descriptor));
                repaired.map_err(|cause| Error { what: format!("repair descriptor {number}"), pid: inner, cause })
            };
            // The repairs of databases share the process's memory, so they run one after the other.
            let (databases, others): (Vec<_>, Vec<_>) =
                state.descriptors.iter().partition(|(_, repair)| matches!(repair, Repair::Database(_)));
            shares::map(&others, &mut (), |(), one| apply(one)).into_iter().collect::<Result<(), _>>()?;
            databases.into_iter().try_for_each(apply)?;
            let failed = |what: &str, cause| Error { what: what.to_owned(), pid: inner, cause };
            if let Some(services) = &state.services {
                services.repair(tree, pid).map_err(|cause| failed("repair the services", cause))?;
            }
            segments::remove(pid, &state.removed_segments).map_err(|cause| failed("remove the segments", cause))?;
            if let Some(filter) = state.core_filter {
                fs::write(format!("/proc/{pid}/coredump_filter"), filter.to_string())
                    .map_err(|cause| failed("set the core dump filter", cause))?;
            }
            for thread in threads(pid).filter(|_| !state.threads.is_empty()) {
                if let Some(scheduling) = inner_pid(thread).ok().and_then(|inner| state.threads.get(&inner)) {
                    scheduling.repair(thread).map_err(|cause| failed("repair the scheduling", cause))?;
                }
            }
        }
        Ok(())
    }
}

fn core_filter(pid: u32) -> Option<u32> {
    let text = fs::read_to_string(format!("/proc/{pid}/coredump_filter")).ok()?;
    u32::from_str_radix(text.trim(), 16).ok().filter(|filter| *filter != DEFAULT_CORE_FILTER)
}

impl Repair {
    fn all_of(descriptor: &Descriptor<'_>, sockets: &mut sockets::Reader) -> io::Result<Vec<Self>> {
        let mut repairs = Vec::new();
        if descriptor.is_pipe() || descriptor.is_socket() {
            let file = descriptor.metadata()?;
            let (user, group, mode) = (file.uid(), file.gid(), file.mode() & 0o777);
            if (user, group, mode) != (0, 0, if descriptor.is_pipe() { 0o600 } else { 0o777 }) {
                repairs.push(Self::Owner { user, group, mode });
            }
        }
        if descriptor.is_socket() {
            let settings = sockets.read(descriptor.pid, descriptor.duplicate()?.as_fd())?;
            repairs.extend((settings != sockets::Settings::default()).then_some(Self::Socket(settings)));
        } else if descriptor.is_timer() {
            repairs.push(Self::Timer(Timer::settled(descriptor)?));
        }
        Ok(repairs)
    }

    fn apply(&self, descriptor: &Descriptor<'_>) -> io::Result<()> {
        match self {
            Self::Owner { user, group, mode } if descriptor.is_pipe() || descriptor.is_socket() => {
                let file = fs::File::from(descriptor.duplicate()?);
                fchown(&file, Some(*user), Some(*group))?;
                file.set_permissions(Permissions::from_mode(mode & 0o777))
            }
            Self::Socket(settings) if descriptor.is_socket() => settings.repair(descriptor.duplicate()?.as_fd()),
            Self::Timer(timer) if descriptor.is_timer() => timer.repair(descriptor),
            Self::Database(key) => key.repair(descriptor),
            _ => Err(io::Error::other("it is of another kind than at the source")),
        }
    }
}
