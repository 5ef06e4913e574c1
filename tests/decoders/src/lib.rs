//! Every decoder of untrusted input, each wrapped as one function of bytes. For any input a decoder must accept or
//! reject without panicking, and an accepted value must have only one encoding.
//!
//! `tests/fuzz.sh` searches for inputs that violate this. Its findings belong in `corpus/`, which the tests replay.

pub mod mesh;

mod ledger;
mod samples;
mod site;

use std::path::PathBuf;
use std::{env, fs};

use godwit_checkpoint::testing as checkpoint;
use godwit_protocol::{decode, encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Reads bytes; whether it takes them.
///
/// # Panics
/// When a promise is broken.
pub type Decoder = fn(&[u8]) -> bool;

/// Something that reads bytes from outside.
#[derive(Clone, Copy)]
pub struct Target {
    /// Its name: of the fuzz target, and of its directory in `corpus/`.
    pub name: &'static str,
    /// It.
    pub decoder: Decoder,
    /// Bytes that it takes.
    pub samples: fn() -> Vec<Vec<u8>>,
}

impl Target {
    /// Writes its samples into the directory that `GODWIT_SAMPLES` names, if it does: a fuzzer begins with them.
    ///
    /// # Panics
    /// When they cannot be written.
    pub fn write_samples(&self) {
        let Some(dir) = env::var_os("GODWIT_SAMPLES").map(PathBuf::from) else { return };
        fs::create_dir_all(&dir).expect("a folder for the samples");
        for (number, sample) in (self.samples)().iter().enumerate() {
            fs::write(dir.join(format!("sample-{number}")), sample).expect("a sample is written");
        }
    }
}

/// All of them.
pub const TARGETS: [Target; 15] = [
    // From other sites.
    Target { name: "message", decoder: ledger::message, samples: samples::messages },
    Target { name: "record", decoder: ledger::record, samples: samples::records },
    Target { name: "submission", decoder: ledger::submission, samples: samples::submissions },
    Target { name: "block", decoder: ledger::block, samples: samples::blocks },
    Target { name: "snapshot", decoder: ledger::snapshot, samples: samples::snapshots },
    Target { name: "snapshot_offer", decoder: ledger::snapshot_offer, samples: samples::snapshot_offers },
    Target { name: "gossip", decoder: site::gossip, samples: samples::gossip },
    Target { name: "word", decoder: site::word, samples: samples::words },
    Target { name: "transfer", decoder: site::transfer, samples: samples::transfers },
    Target { name: "layer", decoder: site::layer, samples: samples::layers },
    Target { name: "checkpoint", decoder: checkpoint::read, samples: checkpoint::samples },
    // From files and operators.
    Target { name: "proof", decoder: ledger::proof, samples: samples::proofs },
    Target { name: "log", decoder: ledger::log, samples: samples::logs },
    Target { name: "genesis", decoder: site::genesis, samples: samples::geneses },
    Target { name: "request", decoder: site::request, samples: samples::requests },
];

/// The target of this name.
///
/// # Panics
/// When there is none.
#[must_use]
pub fn target(name: &str) -> Target {
    TARGETS.into_iter().find(|target| target.name == name).expect("a target's name")
}

/// A value from its canonical bytes, which have to be those that it has.
fn canonical<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let value: T = decode(bytes).ok()?;
    assert_eq!(encode(&value).as_deref(), Ok(bytes), "one value, one form");
    Some(value)
}
