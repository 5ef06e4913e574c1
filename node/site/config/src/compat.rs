//! The genesis functions of the first release, for meshes that begin at rules 1.

use std::path::Path;

use godwit_ledger::genesis::{Genesis, VersionedGenesis};
use godwit_protocol::version::FIRST_RULES;

use crate::storage::genesis::{BadGenesisFile, create, from_text, load, to_text};

pub fn read(path: &Path) -> Result<Genesis, BadGenesisFile> {
    first(load(path)?).map_err(|reason| BadGenesisFile::Content { path: path.to_owned(), reason })
}

pub fn parse(text: &str) -> Result<Genesis, String> {
    from_text(text).and_then(first)
}

#[must_use]
pub fn to_toml(genesis: &Genesis) -> String {
    to_text(&genesis.clone().into())
}

pub fn write_new(path: &Path, genesis: &Genesis) -> Result<(), BadGenesisFile> {
    create(path, &genesis.clone().into())
}

fn first(genesis: VersionedGenesis) -> Result<Genesis, String> {
    match genesis.rules {
        FIRST_RULES => Ok(genesis.body),
        rules => Err(format!("it begins at rules {rules}: read it with `storage::genesis::load`")),
    }
}
