//! Reads the client's key and the mesh's genesis, in the formats that `godwit` writes.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use anyhow::{Context, ensure};
use ed25519_dalek::SigningKey;
use godwit_ledger::genesis::VersionedGenesis;
use godwit_protocol::Hash;
use godwit_protocol::version::FIRST_RULES;
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// 256 founders with 8 addresses each have some 700 KB.
const GENESIS_MAX: u64 = 2 * 1024 * 1024;

/// Reads a secret key: one line of 64 hexadecimal digits.
///
/// # Errors
/// If it cannot be read, others can read it, or it is no key.
pub fn read_key(path: &Path) -> anyhow::Result<SigningKey> {
    let name = path.display();
    let file = File::open(path).with_context(|| format!("read the key {name} (`godwit-client init` makes one)"))?;
    ensure!(file.metadata()?.mode() & 0o077 == 0, "others can read the key {name}: `chmod 600 {name}`");
    let mut text = String::new();
    let seed = file.take(67).read_to_string(&mut text).ok().and_then(|_| text.trim().parse::<Hash>().ok());
    let seed = seed.with_context(|| format!("{name} is not a key: a key file is one line of 64 hexadecimal digits"))?;
    Ok(SigningKey::from_bytes(&seed.0))
}

/// Makes a secret key in a new file of mode 600.
///
/// # Errors
/// If the file exists or cannot be written.
pub fn create_key(path: &Path) -> anyhow::Result<SigningKey> {
    let mut seed = [0; 32];
    rand::fill(&mut seed);
    let write = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        writeln!(file, "{}", Hash(seed))?;
        file.sync_all()
    };
    write().with_context(|| format!("write the key {} (`--key` names another file)", path.display()))?;
    Ok(SigningKey::from_bytes(&seed))
}

/// Reads and checks a genesis file: JSON if it begins with `{`, else TOML.
///
/// # Errors
/// If it cannot be read, or founds no mesh.
pub fn read_genesis(path: &Path) -> anyhow::Result<VersionedGenesis> {
    let read = || {
        let mut text = String::new();
        File::open(path)?.take(GENESIS_MAX).read_to_string(&mut text)?;
        parse_genesis(&text)
    };
    read().with_context(|| {
        format!(
            "read the genesis {} (`godwit-client join` fetches it, or copy it from a site of the mesh)",
            path.display()
        )
    })
}

pub(crate) fn parse_genesis(text: &str) -> anyhow::Result<VersionedGenesis> {
    #[derive(Deserialize)]
    struct Rules {
        rules: Option<u16>,
    }
    fn parse<T: DeserializeOwned>(text: &str) -> anyhow::Result<T> {
        Ok(if text.trim_start().starts_with('{') { serde_json::from_str(text)? } else { toml::from_str(text)? })
    }
    let rules = parse::<Rules>(text)?.rules.unwrap_or(FIRST_RULES);
    let genesis = VersionedGenesis { rules, body: parse(text)? };
    genesis.check()?;
    Ok(genesis)
}
