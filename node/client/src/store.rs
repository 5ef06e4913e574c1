//! Keeps the directory and the sequence number across restarts. The client runs without them if it cannot write.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use godwit_access::directory::{Directory, RESPONSE_MAX};
use godwit_file::WriteOptions;
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::state::State;
use godwit_protocol::{ClientId, Time};
use tracing::warn;

/// Sequence numbers that one write reserves: a day's messages, or a second of the clock.
const RESERVED: u64 = 1 << 20;

/// Sequence numbers for each millisecond of the clock, so that they rise even if the file is lost.
const PER_MS: u64 = 1 << 10;

pub fn now() -> Time {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
}

/// Numbers the client's signed messages, above those of earlier runs even if the clock was set back.
#[derive(Debug)]
pub struct Sequence {
    path: PathBuf,
    last: u64,
    reserved: u64,
}

impl Sequence {
    pub fn open(dir: &Path, client: ClientId) -> Self {
        let path = dir.join(format!("{}.sequence", client.short()));
        let saved: u64 = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
        let last = saved.max(now().0.saturating_mul(PER_MS));
        Self { path, last, reserved: last }
    }

    pub fn next(&mut self) -> u64 {
        self.last = self.last.saturating_add(1);
        if self.last > self.reserved {
            self.reserved = self.last.saturating_add(RESERVED);
            save(&self.path, format!("{}\n", self.reserved).as_bytes());
        }
        self.last
    }
}

/// The file of the directory. Its content is verified like a site's response.
#[derive(Clone, Debug)]
pub struct Cache(PathBuf);

impl Cache {
    pub fn new(dir: &Path, genesis: &VersionedGenesis, client: ClientId) -> Self {
        Self(dir.join(format!("{}-{}.directory", client.short(), genesis.mesh().short())))
    }

    /// The saved directory, or else that of the genesis.
    pub fn load(&self, genesis: &VersionedGenesis) -> Directory {
        let (founding, mut bytes) = (Directory::new(State::founded(genesis), None), Vec::new());
        if File::open(&self.0).and_then(|file| file.take(RESPONSE_MAX as u64).read_to_end(&mut bytes)).is_err() {
            return founding;
        }
        founding.updated(genesis, &bytes).unwrap_or_else(|error| {
            warn!(%error, "ignoring {}: starting from the genesis", self.0.display());
            founding
        })
    }

    pub fn save(&self, directory: &Directory) {
        if let Ok(bytes) = directory.response(0) {
            save(&self.0, &bytes);
        }
    }
}

fn save(path: &Path, bytes: &[u8]) {
    let created = path.parent().map_or(Ok(()), fs::create_dir_all);
    if let Err(error) = created.and_then(|()| godwit_file::write(path, bytes, WriteOptions::DURABLE)) {
        warn!(%error, "cannot write {}: name a writable directory with `--state-dir`", path.display());
    }
}
