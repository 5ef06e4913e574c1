//! The content that the volume and each backup must have, and the settings that must last.

use anyhow::{Result, ensure};
use serde_json::Value;

/// Whether a container has a backup schedule and a protection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lasting {
    pub schedule: bool,
    pub protection: bool,
}

impl Lasting {
    /// Reads a row of `godwit ps`.
    pub fn of(row: &Value) -> Self {
        Self { schedule: row["backup"]["schedule"].is_object(), protection: row["protection"].is_object() }
    }

    /// Takes away the parts of which a command's output says that they end.
    pub fn hear(&mut self, output: &str) {
        let ends = |part: &str| output.lines().any(|line| line.contains(part) && line.contains(" end"));
        self.schedule &= !ends("backup schedule of");
        self.protection &= !ends("protection of");
    }

    pub fn check(self, row: &Value) -> Result<()> {
        let found = Self::of(row);
        ensure!(found.schedule || !self.schedule, "the schedule has ended without a word: {row}");
        ensure!(found.protection || !self.protection, "the protection has ended without a word: {row}");
        Ok(())
    }
}

/// A backup that `backup create` has taken.
#[derive(Clone)]
pub struct Backup {
    pub id: String,
    /// The last backup that the same command took, which may be another member's.
    pub last: String,
    pub content: String,
    pub lasting: Lasting,
}

#[derive(Default)]
pub struct Model {
    /// A line for each write. No two writes are equal, so the first line identifies the lineage.
    pub content: String,
    /// The settings of the subject while it exists.
    pub lasting: Lasting,
    pub backups: Vec<Backup>,
    /// The number of times that the volume was made empty.
    pub lineages: usize,
}

impl Model {
    pub fn backup(&self, id: &str) -> Option<&Backup> {
        self.backups.iter().find(|backup| backup.id == id)
    }

    /// Checks the backup that a restore by name has chosen: it is the newest, and the name had no other lineage.
    pub fn check_choice(&self, id: &str, content: &str) -> Result<()> {
        ensure!(self.backups.iter().rev().skip(1).all(|older| older.id != id), "{id} is not the newest backup");
        for other in &self.backups {
            ensure!(
                other.content.lines().next() == content.lines().next(),
                "{id} and {} are of two lineages",
                other.id
            );
        }
        Ok(())
    }
}
