//! Random commands and lost sites, against a model: a restore gives the data of the backup that its output names, and no
//! schedule or protection ends unless a command says so.
//!
//! `GODWIT_BACKUP_SEEDS=FIRST..END` selects other seeds. They share a lab, and each has its own names.

mod model;
mod run;
mod subject;

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use godwit_tests::store::{add_sftp_store, make_quick_repository, serve_sftp};

use crate::volume_model::sites::Sites;

/// The site that serves the store and gives the commands. It is never lost.
const HOME: usize = 1;

/// The directory of that store.
const REPOSITORY: &str = "/srv/nas";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Write,
    BackUp,
    Schedule,
    Protect,
    Stop,
    Sleep,
    /// Creates the subject, or applies it again: unchanged, changed or recreated.
    Apply,
    /// Removes the subject, with its volume in half of the cases.
    Down,
    RestoreById,
    RestoreByName,
    Drain,
    LoseSite,
}

#[test]
fn a_restore_gives_the_data_that_it_names_and_no_schedule_or_protection_ends_unsaid() -> Result<()> {
    let mut sites = Sites::new()?;
    let home = sites.mesh.node(HOME);
    serve_sftp(home)?;
    make_quick_repository(home, REPOSITORY)?;
    add_sftp_store(home, home)?;
    let mut tally = BTreeMap::<Action, (usize, usize)>::new();
    sites.each_seed("GODWIT_BACKUP_SEEDS", "0..5", |sites, seed| {
        for (action, is_done) in run::Run::new(sites, seed)?.all()? {
            let (done, given) = tally.entry(action).or_default();
            (*done, *given) = (*done + usize::from(is_done), *given + 1);
        }
        Ok(())
    })?;
    eprintln!("succeeded and given: {tally:?}");
    ensure!(
        tally.values().all(|(done, given)| done * 3 > *given || *given < 6),
        "one kind of command was mostly refused"
    );
    Ok(())
}
