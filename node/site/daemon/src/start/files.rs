//! Prepares a site's directories, and opens its durable state.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use anyhow::Context;
use ed25519_dalek::SigningKey;
use godwit_config::Config;
use godwit_config::storage::journal::Journal;
use godwit_config::storage::layout::{ENGINE, HANDOFFS, IMAGES};
use godwit_config::storage::machine::{self, Board};
use godwit_config::storage::operator::Credentials;
use godwit_config::storage::{damage, lost_journal};
use godwit_daemon_core::checkpoint_space;
use godwit_daemon_core::lifecycle::autostart;
use godwit_daemon_core::replica::Ledger;
use godwit_ledger::genesis::VersionedGenesis;
use godwit_protocol::SiteId;
use godwit_protocol::handoff::JournalEntry;
use tracing::warn;

pub(super) fn prepare_directories(config: &Config) -> anyhow::Result<()> {
    if let Err(error) = autostart::notice(&config.data_dir, &config.run_dir) {
        warn!(%error, "cannot record the reboot: containers that it stopped stay stopped");
    }
    if let Err(error) = checkpoint_space::mount_if_needed(&config.run_dir) {
        warn!(%error, "cannot mount a tmpfs for checkpoints; they share {} with the host", config.run_dir.display());
    }
    for (dir, own) in [(&config.data_dir, &[ENGINE, IMAGES, HANDOFFS][..]), (&config.run_dir, &[HANDOFFS][..])] {
        make_private(dir, own).with_context(|| format!("create {} with owner-only permissions", dir.display()))?;
    }
    damage::check_side_files(&config.data_dir);
    damage::check_verdicts(&config.data_dir)?;
    if let Err(error) = machine::record(&config.data_dir, &Board::here()) {
        warn!(%error, "cannot record the board's serial number: a copy of this disk would start on another machine");
    }
    Ok(())
}

/// The site's durable state.
pub(super) struct Files {
    pub ledger: Ledger,
    pub key: SigningKey,
    pub operator: Credentials,
    pub journal: Journal<JournalEntry>,
    pub journaled: Vec<JournalEntry>,
}

pub(super) fn open_files(config: &Config, founding: &VersionedGenesis) -> anyhow::Result<Files> {
    let (ledger, key) = Ledger::open(config, founding)?;
    let me = SiteId::from(key.verifying_key());
    let operator = Credentials::load(&config.key, &founding.mesh(), me)?;
    let (journal, journaled) = lost_journal::open(&config.data_dir)?;
    if ledger.state().member(&me).is_none() {
        warn!(site = %me, "this site is not a member of mesh {}: waiting to be admitted", founding.body.name);
    }
    Ok(Files { ledger, key, operator, journal, journaled })
}

/// Creates `dir` and its subdirectories `own` with mode 0700, because they hold containers' memory and files.
fn make_private(dir: &Path, own: &[&str]) -> io::Result<()> {
    let make = |path: &Path| DirBuilder::new().recursive(true).mode(0o700).create(path);
    // An existing `dir` keeps its mode: it may be shared, as `/tmp` is.
    make(dir)?;
    own.iter().map(|name| dir.join(name)).try_for_each(|path| {
        make(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o700))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn site_directories_are_private_and_an_existing_parent_keeps_its_mode() {
        let root = tempfile::tempdir().unwrap();
        let modes = |dir: &Path| {
            [dir.to_owned(), dir.join(ENGINE)].map(|path| fs::metadata(path).unwrap().permissions().mode() & 0o777)
        };
        let (new, shared) = (root.path().join("site/data"), root.path().join("shared"));
        fs::create_dir_all(shared.join(ENGINE)).unwrap();
        for open in [shared.clone(), shared.join(ENGINE)] {
            fs::set_permissions(open, Permissions::from_mode(0o755)).unwrap();
        }
        for dir in [&new, &shared] {
            make_private(dir, &[ENGINE]).unwrap();
        }
        assert_eq!((modes(&new), modes(&shared)), ([0o700, 0o700], [0o755, 0o700]));
    }
}
