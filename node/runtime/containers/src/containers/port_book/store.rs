//! Stores the claims twice: whole in the run directory for a restart, and their lasting part on disk for a reboot.
//!
//! So the members of a fleet, which change often, cost no sync.

use std::fs;
use std::path::{Path, PathBuf};

use super::claims::Claims;
use crate::ErrorKind;
use crate::config::Config;
use crate::disk::{read_json, write_json, write_json_synced};

const FILE: &str = "ports.json";

#[derive(Clone)]
pub(super) struct Store {
    disk: PathBuf,
    run: PathBuf,
}

impl Store {
    pub fn of(config: &Config) -> Self {
        Self { disk: config.state.join(FILE), run: config.run.join(FILE) }
    }

    /// The claims, and whether they are of this boot; none if the site has no book yet.
    pub fn read(&self) -> Option<(Claims, bool)> {
        let read = |file: &Path| -> Option<Claims> {
            let claims = read_json(file).inspect_err(|cause| tracing::warn!(%cause, "ignoring a stored book of ports"));
            claims.ok().flatten()
        };
        let lasting = read(&self.disk)?;
        Some(read(&self.run).map_or((lasting, false), |whole| (whole, true)))
    }

    /// Replaces the files, which hold `before`. Blocks.
    pub fn write(&self, claims: &Claims, before: Option<&Claims>) -> Result<(), ErrorKind> {
        for directory in [&self.disk, &self.run].into_iter().filter_map(|file| file.parent()) {
            fs::create_dir_all(directory).map_err(ErrorKind::io("create", directory))?;
        }
        let lasting = claims.after_reboot();
        let is_current = before.is_some_and(|before| before.after_reboot() == lasting);
        let on_disk = if is_current { Ok(()) } else { write_json_synced(&self.disk, &lasting) };
        // An outdated copy would hide the one on disk.
        on_disk.and(write_json(&self.run, claims).inspect_err(|_| drop(fs::remove_file(&self.run))))
    }
}
