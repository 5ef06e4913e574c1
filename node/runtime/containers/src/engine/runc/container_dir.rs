//! Creates and removes a container's directory, and derives the container's state from the files in it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;
use procfs::process::Process;
use serde::Deserialize;

use super::{Runc, conmon, group_volumes, mount};
use crate::disk::{list_dir, write_json_synced};
use crate::engine::Container;
use crate::{ErrorKind, Spec, State};

/// Conmon notes how a container ended within milliseconds.
const NOTING: Duration = Duration::from_secs(1);

/// As often it is looked whether something has ended.
pub const LOOK: Duration = Duration::from_millis(5);

/// The code of a container whose end nobody has seen, as after a reboot.
pub const UNSEEN: i64 = 255;

pub(super) const CONTAINER: &str = "container.json";

/// How a container had ended when it was started again.
pub const RAN: &str = "ran";

/// What matters of runc's record.
#[derive(Deserialize)]
pub struct Record {
    init_process_pid: i32,
    /// In clock ticks since the machine was started: it tells the process from another that was given its number.
    init_process_start: u64,
}

impl Record {
    /// The record in runc's directory for a container.
    pub fn read(directory: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(directory.join("state.json")).ok()?).ok()
    }

    /// The container's first process, if it is alive.
    pub fn pid(&self) -> Option<u32> {
        u32::try_from(self.init_process_pid).ok().filter(|_| self.is_alive())
    }

    fn is_alive(&self) -> bool {
        let stat = Process::new(self.init_process_pid).and_then(|process| process.stat());
        stat.is_ok_and(|stat| stat.starttime == self.init_process_start && !['Z', 'X'].contains(&stat.state))
    }
}

impl Runc {
    /// A container of this engine and what has become of it, as the files say.
    pub(in crate::engine) fn look(&self, id: &str) -> Result<Container, ErrorKind> {
        let (directory, record) = (self.directory(id), self.records.join(id));
        let json = fs::read(directory.join(CONTAINER)).map_err(|_| ErrorKind::Absent)?;
        let mut found: Container =
            serde_json::from_slice(&json).map_err(|error| ErrorKind::io("read", &directory)(error.into()))?;
        // All of the site's state may have moved since.
        found.upper = Some(directory.join("upper"));
        found.merged = Some(directory.join("rootfs"));
        found.log = directory.join(conmon::LOG);
        for (number, (_, path)) in found.volumes.iter_mut().enumerate() {
            *path = volume(&directory, number);
        }
        let known = Record::read(&record);
        if let Some(Record { init_process_pid, init_process_start }) = &known {
            found.started_at = format!("{init_process_pid} {init_process_start}");
        }
        let code = |file: &str| Some(fs::read_to_string(directory.join(file)).ok()?.trim().parse().unwrap_or(UNSEEN));
        // Runc's own process waits at the fifo until the container is started, or restored.
        if !directory.join(conmon::PID).exists() || record.join("exec.fifo").exists() {
            if let Some(code) = code(RAN) {
                (found.state, found.started_at) = (State::Ended { code }, String::new());
            }
            return Ok(found);
        }
        if let Some(pid) = known.and_then(|known| known.pid()) {
            (found.state, found.pid) = (State::Running, Some(pid));
            return Ok(found);
        }
        let until = Instant::now() + scaled(NOTING);
        while !directory.join(conmon::EXIT).exists() && conmon::runs(&directory) && Instant::now() < until {
            std::thread::sleep(LOOK);
        }
        found.state = State::Ended { code: code(conmon::EXIT).unwrap_or(UNSEEN) };
        found.was_oom_killed = directory.join(conmon::OOM).exists();
        Ok(found)
    }

    /// Makes what a container is on disk.
    pub(super) fn make(&self, id: &str, spec: &Spec) -> Result<(), ErrorKind> {
        let (directory, image) = (self.directory(id), self.images.get(spec.image.id)?);
        // Files of an earlier one would be among its own.
        clear(&directory)?;
        for name in ["upper", "work", "rootfs", "volumes"] {
            let path = directory.join(name);
            fs::create_dir_all(&path).map_err(ErrorKind::io("create", &path))?;
        }
        let declared = image.run.volumes.iter().flat_map(|volumes| volumes.keys());
        // Docker makes no volume at a bind's path, and a checkpoint must find the same volumes with either engine.
        let directories = &spec.deploy.options.host.directories;
        let declared = declared.filter(|at| directories.iter().all(|one| one.path != at.trim_end_matches('/')));
        let named: BTreeSet<&String> = declared.chain(spec.deploy.volume_paths()).collect();
        if !named.is_empty() {
            mount::mount(&directory, &self.images.layer_dirs(&image))?;
            let fill = |(number, at): (usize, &&String)| {
                let is_empty = group_volumes::link(&directory, &volume(&directory, number), &spec.deploy, at)?;
                if is_empty { mount::fill(&directory, at, &volume(&directory, number)) } else { Ok(()) }
            };
            let filled = named.iter().enumerate().try_for_each(fill);
            mount::unmount(&directory)?;
            filled?;
        }
        let container = Container {
            was_oom_killed: false,
            id: id.to_owned(),
            state: State::Prepared,
            pid: None,
            started_at: String::new(),
            // Where they are, `look` says.
            upper: None,
            merged: None,
            volumes: named.into_iter().map(|at| (at.clone(), PathBuf::new())).collect(),
            log: PathBuf::new(),
            spec: Some(spec.to_json()?),
        };
        write_json_synced(&directory.join(CONTAINER), &container)
    }
}

/// Clears away what was half made or half removed. What stays keeps no site from its work.
pub(super) fn tidy(containers: &Path) -> Result<(), ErrorKind> {
    for directory in list_dir(containers)?.into_iter().filter(|directory| !directory.join(CONTAINER).exists()) {
        if let Err(cause) = clear(&directory) {
            tracing::warn!(%cause, "cannot remove a container's directory");
        }
    }
    Ok(())
}

/// Removes a container's directory, and first of all what says that there is a container.
pub(super) fn clear(directory: &Path) -> Result<(), ErrorKind> {
    let _ = fs::remove_file(directory.join(CONTAINER));
    mount::unmount(directory)?;
    group_volumes::unlink(directory)?;
    mount::remove(directory)
}

/// The directory of a container's volume.
fn volume(directory: &Path, number: usize) -> PathBuf {
    let own = directory.join("volumes").join(number.to_string());
    group_volumes::target(&own).unwrap_or(own)
}
