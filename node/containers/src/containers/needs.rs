//! The records of what restored containers need of a machine, in `needs/` of the run directory.
//!
//! | name | content |
//! | --- | --- |
//! | `ID.expected` | the record that comes with the checkpoint that is about to be restored |
//! | `ID` | the record of the restored processes, with their first process |
//!
//! Invariant: a record counts only while that process lives, so any restart ends it. Processes without one have started here.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use godwit_protocol::ContainerId;
use godwit_protocol::machine::{Machine, Misfit, ProcessNeeds};

use super::Config;
use super::frozen_flag::named_in;
use crate::ErrorKind;
use crate::disk::{read_json, write_json};
use crate::migration::process::Init;
use crate::monitor::machine::ThisMachine;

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

    /// Gives the expected record to the restored processes below `pid`.
    pub fn adopt(&self, container: ContainerId, pid: u32) -> Result<(), ErrorKind> {
        match read_json::<Option<ProcessNeeds>>(&self.expected_file(container))?.flatten() {
            Some(needs) => write_json(&self.file(container), &(Init::of(pid)?, needs)),
            None => Ok(()),
        }
    }

    fn record(&self, container: ContainerId) -> Option<ProcessNeeds> {
        let (init, needs): (Init, _) = read_json(&self.file(container)).ok()??;
        init.lives().then_some(needs)
    }

    /// The records of the restored containers that still run.
    pub fn records(&self) -> BTreeMap<ContainerId, ProcessNeeds> {
        named_in(&self.directory()).into_iter().filter_map(|id| Some((id, self.record(id)?))).collect()
    }

    /// The record for a checkpoint of a running container.
    pub async fn for_checkpoint(&self, container: ContainerId) -> ProcessNeeds {
        let here = ThisMachine::with(&self.0.criu).await.machine();
        self.record(container).map_or_else(|| here.needs(), |needs| needs.after(&here))
    }

    pub fn remove(&self, container: ContainerId) {
        for file in [self.file(container), self.expected_file(container)] {
            drop(fs::remove_file(file));
        }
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
        assert_eq!((book.for_checkpoint(container).await.kernel(), book.records().len()), ((4, 19), 1));
        first.kill().unwrap();
        first.wait().unwrap();
        assert_eq!((book.for_checkpoint(container).await.kernel(), book.records().len()), (own_kernel, 0));

        older.traits.address_bits += 1;
        let refused = book.admit(container, Some(&older.machine().needs())).await.unwrap_err();
        assert!(refused.to_string().contains("has addresses of"), "{refused}");
    }
}
