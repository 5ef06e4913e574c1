//! The files that a site keeps beside its ledger: key, genesis, handoff journal and marker files.

/// Reads and writes the genesis file, as TOML or JSON.
pub mod genesis {
    pub use godwit_config::storage::genesis::{BadGenesisFile, Document, create, from_text, load, to_text};

    pub use godwit_config::storage::genesis::{parse, read, to_toml, write_new};
}

/// The handoff journal: this site's commitments in open handoffs, each on disk before the site acts on it.
pub mod journal {
    pub use godwit_config::storage::journal::{Error, Journal, KIND, MAX_FILE};
}

/// Secret keys in files: one line of 64 hexadecimal digits, the ed25519 seed, readable for the owner only.
pub mod key {
    pub use godwit_config::storage::key::{BadKey, next_of, old_of, read, succeed, write_new};
}

/// Names of the files and directories in a site's data directory.
pub mod layout {
    pub use godwit_config::storage::layout::{CORDONED, LEDGER, WAL};
}

/// The operator key, the site's mandate and the list of replaced keys, all optional, in files beside the site's
/// key.
pub mod operator {
    pub use godwit_config::storage::operator::{BadCredentials, Credentials, key_path, mandate_path};
}

/// Moves a damaged ledger aside so that the site fetches it again, and records the time of the loss.
pub mod rebuild {
    pub use godwit_config::storage::rebuild::{ASIDE, Error, FORGOT, Rebuilt, forgot, rebuild};
}
