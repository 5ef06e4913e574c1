//! Keeps the view and the sequence number across restarts. The client runs without them if it cannot write.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use godwit_access::directory::RESPONSE_MAX;
use godwit_access::view::{Anchor, View};
use godwit_ledger::genesis::VersionedGenesis;
use godwit_os::file::WriteOptions;
use godwit_protocol::{ClientId, Time};
use parking_lot::Mutex;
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

/// The file of the anchor and the view. An earlier release has left a site's response in it.
#[derive(Debug)]
pub struct Cache {
    path: PathBuf,
    waiting: Arc<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    bytes: Mutex<Option<Vec<u8>>>,
    /// Held by the task that writes.
    writer: Mutex<()>,
}

impl Cache {
    pub fn new(dir: &Path, genesis: &VersionedGenesis, client: ClientId) -> Self {
        Self {
            path: dir.join(format!("{}-{}.directory", client.short(), genesis.mesh().short())),
            waiting: Arc::default(),
        }
    }

    /// The saved anchor and view, or else those of the genesis.
    pub fn load(&self, genesis: &VersionedGenesis, client: ClientId) -> (Anchor, View) {
        let (founded, mut bytes) = (|| (Anchor::founded(genesis), View::founded(genesis, client)), Vec::new());
        if File::open(&self.path).and_then(|file| file.take(RESPONSE_MAX as u64).read_to_end(&mut bytes)).is_err() {
            return founded();
        }
        Anchor::load(genesis, client, &bytes).unwrap_or_else(|error| {
            warn!(%error, "ignoring {}: starting from the genesis", self.path.display());
            founded()
        })
    }

    /// Writes a view away from the loop. Of several that wait for the disk, only the last is written.
    pub fn save(&self, anchor: &Anchor, view: &View) {
        let (path, waiting) = (self.path.clone(), Arc::clone(&self.waiting));
        *waiting.bytes.lock() = anchor.save(view).ok();
        tokio::task::spawn_blocking(move || {
            let _writing = waiting.writer.lock();
            let bytes = waiting.bytes.lock().take();
            bytes.into_iter().for_each(|bytes| save(&path, &bytes));
        });
    }
}

pub fn save(path: &Path, bytes: &[u8]) {
    let created = path.parent().map_or(Ok(()), fs::create_dir_all);
    if let Err(error) = created.and_then(|()| godwit_os::file::write(path, bytes, WriteOptions::DURABLE)) {
        warn!(%error, "cannot write {}: name a writable directory with `--state-dir`", path.display());
    }
}
