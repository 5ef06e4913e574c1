//! `godwit disk-moved`: makes this machine the one that runs the site of its disk.

use std::path::Path;

use godwit_config::storage::machine::{self, Board};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;

use crate::cli::settings::{SettingArgs, load};

/// The end of `godwit disk-moved --help`.
pub const EXAMPLES: &str = "\
Examples:
  godwit disk-moved

A site stays offline on a board with another serial number, and after another machine was found running with its key. Run
this as root, and only if the other machine will never run the site again: two would run its containers twice. A waiting
site then starts by itself. If the disk is an old copy, stop the site and run `godwit rebuild` first.";

/// `godwit disk-moved`.
pub fn disk_moved(config: Option<&Path>, settings: &SettingArgs, out: Out) -> Result<(), CliError> {
    let (data, board) = (load(config, settings)?.data_dir, Board::here());
    // Another user cannot read the record, and would be told that all is well.
    std::fs::read_dir(&data).map_err(CliError::file("read", &data))?;
    if machine::hold(&data, &board).is_none() {
        return out.done("this site already belongs to this machine");
    }
    machine::adopt(&data, &board).map_err(CliError::file("record this machine in", &data))?;
    out.done("this site now belongs to this machine")
}
