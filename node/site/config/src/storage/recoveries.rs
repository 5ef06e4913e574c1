//! The list of the recoveries that a site's root has accepted. It lies beside the site's key, so that it outlives a rebuild.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use godwit_protocol::Hash;

use super::json;

pub fn path(site_key: &Path) -> PathBuf {
    site_key.with_file_name("recoveries.json")
}

/// The hashes of their blocks, or the ids of their plans.
pub fn read(site_key: &Path) -> io::Result<BTreeSet<Hash>> {
    json::read(&path(site_key)).map(Option::unwrap_or_default)
}

pub fn add(site_key: &Path, hashes: impl IntoIterator<Item = Hash>) -> io::Result<()> {
    let before = read(site_key)?;
    let all: BTreeSet<Hash> = before.iter().copied().chain(hashes).collect();
    if all == before { Ok(()) } else { json::write(&path(site_key), &all) }
}
