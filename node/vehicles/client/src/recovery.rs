//! The recoveries of a lost quorum that the client follows: those that its user has accepted, and those that its operator has signed.
//!
//! Invariant: an operator counts only while no verified state has named another, because a single validator can enrol a client anew.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fs, io};

use godwit_ledger::recover::Accepted;
use godwit_os::file::WriteOptions;
use godwit_protocol::{ClientId, Hash, MeshId, OperatorId};

use crate::store;

/// The file of the accepted hashes, one a line. A block's hash covers its mesh.
const ACCEPTED: &str = "accepted-recoveries";

/// Durably accepts the recovery whose block has this hash, for the clients with this state directory. One that waits for it
/// follows within seconds.
///
/// # Errors
/// If the directory cannot be written.
pub fn accept(state_dir: &Path, block: Hash) -> io::Result<()> {
    let path = state_dir.join(ACCEPTED);
    let mut hashes = read(&path);
    hashes.insert(block);
    fs::create_dir_all(state_dir)?;
    godwit_os::file::write(&path, lines(&hashes), WriteOptions::DURABLE)
}

#[derive(Debug)]
pub(crate) struct Recoveries {
    accepted_file: PathBuf,
    hashes: BTreeSet<Hash>,
    operators_file: PathBuf,
    /// The first two operators that verified states have named.
    operators: BTreeSet<OperatorId>,
}

impl Recoveries {
    pub fn open(dir: &Path, mesh: MeshId, client: ClientId) -> Self {
        let accepted_file = dir.join(ACCEPTED);
        let operators_file = dir.join(format!("{}-{}.operator", client.short(), mesh.short()));
        Self { hashes: read(&accepted_file), accepted_file, operators: read(&operators_file), operators_file }
    }

    pub fn accepted(&self) -> Accepted {
        Accepted::new(
            self.hashes.iter().copied(),
            self.operators.first().copied().filter(|_| self.operators.len() == 1),
        )
    }

    /// Reads the accepted hashes again. Returns whether they have changed.
    pub fn reload(&mut self) -> bool {
        let before = std::mem::replace(&mut self.hashes, read(&self.accepted_file));
        before != self.hashes
    }

    /// Notes the operator that a verified state names.
    pub fn learn(&mut self, operator: Option<OperatorId>) {
        if self.operators.len() < 2 && operator.is_some_and(|operator| self.operators.insert(operator)) {
            store::save(&self.operators_file, lines(&self.operators).as_bytes());
        }
    }
}

fn read<T: FromStr + Ord>(path: &Path) -> BTreeSet<T> {
    fs::read_to_string(path).unwrap_or_default().lines().filter_map(|line| line.trim().parse().ok()).collect()
}

fn lines<T: Display>(ids: &BTreeSet<T>) -> String {
    ids.iter().map(|id| id.to_string() + "\n").collect()
}
