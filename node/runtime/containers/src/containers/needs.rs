//! The records of what restored containers need of a machine, in `needs/` of the run directory.
//!
//! | name | content |
//! | --- | --- |
//! | `ID.expected` | the record that comes with the checkpoint that is about to be restored |
//! | `ID` | the record of the restored processes, with their first process |
//!
//! A container with a baseline has its record in the plan of [its supervisor](godwit_oci::baseline) instead.
//!
//! Invariant: a record counts only while that process lives, so any restart ends it. Processes without one have started here.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use godwit_checkpoint::supervisor;
use godwit_oci::baseline::{PLANNED, SUPERVISORS};
use godwit_protocol::ContainerId;
use godwit_protocol::machine::{Machine, Misfit, ProcessNeeds, SupervisorPlan};

use super::Config;
use super::frozen_flag::named_in;
use crate::ErrorKind;
use crate::disk::{read_at_most, read_json, write_json};
use crate::migration::process::Init;
use crate::monitor::machine::ThisMachine;

/// The record's name in the directory from which a target prepares a container, and a bound for its size.
const SENT: &str = "needs.json";
const SENT_MAX: u64 = 64 << 10;

pub(crate) struct NeedsBook<'a>(pub &'a Config);

impl NeedsBook<'_> {
    fn directory(&self) -> PathBuf {
        self.0.run.join("needs")
    }

    fn file(&self, container: ContainerId) -> PathBuf {
        self.directory().join(container.to_string())
    }

    fn expected_file(&self, container: ContainerId) -> PathBuf {
        self.file(container).with_extension("expected")
    }

    fn supervisor_directory(&self, container: ContainerId) -> PathBuf {
        self.0.run.join(SUPERVISORS).join(container.to_string())
    }

    fn plan_file(&self, container: ContainerId) -> PathBuf {
        self.supervisor_directory(container).with_extension(PLANNED)
    }

    /// Notes the record of the checkpoint that is restored next, or that it has none.
    pub fn expect(&self, container: ContainerId, needs: Option<&ProcessNeeds>) -> Result<(), ErrorKind> {
        fs::create_dir_all(self.directory()).map_err(ErrorKind::io("create", &self.directory()))?;
        write_json(&self.expected_file(container), &needs)
    }

    /// As [`Self::expect`], and refuses a machine on which the processes would resume and then crash.
    pub async fn admit(&self, container: ContainerId, needs: Option<&ProcessNeeds>) -> Result<(), ErrorKind> {
        let here = ThisMachine::with(&self.0.criu).await.machine();
        needs.map_or(Ok(()), |needs| check_last_resort(needs, &here))?;
        self.expect(container, needs)
    }

    /// Adds a running container's record to the directory for its target. An offer has only the union for a whole group.
    pub async fn send(&self, container: ContainerId, dir: &Path) -> Result<(), ErrorKind> {
        write_json(&dir.join(SENT), &self.for_checkpoint(container).await)
    }

    /// [Admits](Self::admit) the record that a source has sent, unless its release sends none.
    pub async fn admit_sent(&self, container: ContainerId, dir: &Path) -> Result<(), ErrorKind> {
        let file = dir.join(SENT);
        if !file.exists() {
            return Ok(());
        }
        let needs = read_at_most(&file, SENT_MAX).and_then(|json| Ok(serde_json::from_slice(&json)?));
        self.admit(container, Some(&needs.map_err(ErrorKind::io("read", &file))?)).await
    }

    pub fn expected(&self, container: ContainerId) -> Result<Option<ProcessNeeds>, ErrorKind> {
        Ok(read_json(&self.expected_file(container))?.flatten())
    }

    /// Has our OCI runtime give the container a supervisor at its next start or restore, if these needs name a baseline.
    pub async fn plan(&self, container: ContainerId, needs: Option<ProcessNeeds>) -> Result<(), ErrorKind> {
        let file = self.plan_file(container);
        let Some(needs) = needs.filter(|needs| needs.baseline().is_some()) else {
            drop(fs::remove_file(file));
            return Ok(());
        };
        fs::create_dir_all(file.with_file_name("")).map_err(ErrorKind::io("create the directory of", &file))?;
        write_json(&file, &SupervisorPlan { needs, masking: ThisMachine::with(&self.0.criu).await.traits.masking })
    }

    pub fn is_supervised(&self, container: ContainerId) -> bool {
        self.supervisor_directory(container).join(supervisor::ALIVE).exists()
    }

    /// Whether the supervisor of the container's last run has died before it.
    pub fn has_lost_supervisor(&self, container: ContainerId) -> bool {
        supervisor::has_died(&self.supervisor_directory(container))
    }

    pub fn end_unsupervised(&self) {
        for container in named_in(&self.0.run.join(SUPERVISORS)) {
            supervisor::end_orphans(&self.supervisor_directory(container));
        }
    }

    /// Gives the expected record to the restored processes below `pid`.
    pub fn adopt(&self, container: ContainerId, pid: u32) -> Result<(), ErrorKind> {
        match self.expected(container)? {
            Some(needs) => write_json(&self.file(container), &(Init::of(pid)?, needs)),
            None => Ok(()),
        }
    }

    fn record(&self, container: ContainerId, here: &Machine) -> Option<ProcessNeeds> {
        if self.is_supervised(container) {
            let directory = self.supervisor_directory(container);
            let SupervisorPlan { needs, .. } = read_json(&directory.join(supervisor::PLAN)).ok()??;
            return Some(if directory.join(supervisor::EXPOSED).exists() { needs.exposed_to(here) } else { needs });
        }
        let (init, needs): (Init, _) = read_json(&self.file(container)).ok()??;
        init.lives().then_some(needs)
    }

    /// The records of the restored or supervised containers that still run.
    pub async fn records(&self) -> BTreeMap<ContainerId, ProcessNeeds> {
        let here = ThisMachine::with(&self.0.criu).await.machine();
        let named = named_in(&self.directory()).into_iter().chain(named_in(&self.0.run.join(SUPERVISORS)));
        named.filter_map(|id| Some((id, self.record(id, &here)?))).collect()
    }

    /// The record for a checkpoint of a running container.
    pub async fn for_checkpoint(&self, container: ContainerId) -> ProcessNeeds {
        let here = ThisMachine::with(&self.0.criu).await.machine();
        self.record(container, &here).map_or_else(|| here.needs(), |needs| needs.after(&here))
    }

    pub fn remove(&self, container: ContainerId) {
        for file in [self.file(container), self.expected_file(container), self.plan_file(container)] {
            drop(fs::remove_file(file));
        }
        drop(godwit_os::disk::remove_tree(self.supervisor_directory(container)));
    }
}

/// Checks a machine for processes whose memory is lost otherwise. They are tried on any kernel and with any CRIU, which fail cleanly
/// or not at all as a rule.
pub(super) fn check_last_resort(needs: &ProcessNeeds, here: &Machine) -> Result<(), ErrorKind> {
    match needs.check(here) {
        Ok(()) | Err(Misfit::Kernel { .. } | Misfit::NoCriu | Misfit::Criu { .. }) => Ok(()),
        Err(misfit) => Err(ErrorKind::Unsupported(format!("this machine {misfit}"))),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::State;
    use crate::containers::testing::containers;

    #[tokio::test]
    async fn a_record_ends_with_the_processes_that_it_came_with() {
        let dir = tempfile::tempdir().unwrap();
        let (config, container) = (containers(dir.path(), State::Running).config, ContainerId([1; 16]));
        let (book, mut older) = (NeedsBook(&config), ThisMachine::with(&config.criu).await);
        let own_kernel = std::mem::replace(&mut older.platform.kernel, (4, 19));
        let mut first = Command::new("sleep").arg("60").spawn().unwrap();
        book.admit(container, Some(&older.machine().needs())).await.unwrap();
        book.adopt(container, first.id()).unwrap();
        assert_eq!((book.for_checkpoint(container).await.kernel(), book.records().await.len()), ((4, 19), 1));
        first.kill().unwrap();
        first.wait().unwrap();
        assert_eq!((book.for_checkpoint(container).await.kernel(), book.records().await.len()), (own_kernel, 0));

        older.traits.address_bits += 1;
        let refused = book.admit(container, Some(&older.machine().needs())).await.unwrap_err();
        assert!(refused.to_string().contains("has addresses of"), "{refused}");
    }
}
