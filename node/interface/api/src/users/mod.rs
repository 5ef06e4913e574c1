//! The site's users, their sessions and tokens, its tenants, and the log of their actions.
//!
//! Invariant: the store holds no credential: only argon2id hashes of passwords, BLAKE3 hashes of random secrets, and a
//! provider's tokens encrypted with their session's secret.
//! Invariant: a change is synced to disk before it is acknowledged.

mod accounts;
mod actions;
mod attempts;
mod chain;
mod credentials;
mod delegated;
mod invitations;
mod lineage;
mod naming;
mod passwords;
pub(super) mod positions;
pub(super) mod provided;
mod store;
mod tenants;

use std::path::Path;
use std::sync::{Arc, OnceLock};

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
pub use chain::PinnedHead;
pub(super) use credentials::{Basis, SESSION_JOINT, SESSION_LIFETIME};
use data_encoding::BASE64URL_NOPAD;
pub(super) use delegated::DelegatedRights;
use parking_lot::Mutex;
use store::Store;
pub(super) use tenants::{Claim, Leftovers};
use tokio::sync::{Notify, watch};

use super::error::{ApiProblem, Kind};
use super::view::Registration;

/// The user store. Clones share it.
#[derive(Clone)]
pub struct Users(Arc<Shared>);

struct Shared {
    store: Store,
    registration: Registration,
    /// Held from the first read of a change to its write.
    changing: Mutex<()>,
    /// Notified after each change that may have ended a credential.
    revoked: watch::Sender<()>,
    attempts: Mutex<attempts::Attempts>,
    actions: Mutex<actions::Tail>,
    /// Notified after each completed entry of the log of actions.
    logged: Notify,
    keys: naming::Keys,
    naming: OnceLock<naming::Naming>,
    provided: provided::Provided,
    deploying: Mutex<tenants::Deploying>,
}

impl std::fmt::Debug for Users {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Users")
    }
}

impl Users {
    /// Opens the store in a directory, or creates it.
    ///
    /// # Errors
    /// If the store cannot be opened, or is of a later release.
    pub fn open(directory: &Path, registration: Registration) -> Result<Self, ApiProblem> {
        let store = Store::open(directory)?;
        // The site may have stopped in the middle of a change.
        lineage::delete_orphans(&store)?;
        let keys = naming::Keys::of(&store)?;
        Ok(Self(Arc::new(Shared {
            actions: Mutex::new(actions::Tail::of(&store, keys.log_seed)?),
            logged: Notify::new(),
            keys,
            naming: OnceLock::new(),
            provided: provided::Provided::default(),
            store,
            registration,
            changing: Mutex::default(),
            revoked: watch::Sender::new(()),
            attempts: Mutex::default(),
            deploying: Mutex::default(),
        })))
    }

    /// The damage of a store that does not open; none if it has another reason, such as a full disk or a later release.
    pub fn damage(directory: &Path) -> Option<String> {
        match Store::verified(directory) {
            Err(store::Unopened::Damaged(why)) => Some(why),
            _ => None,
        }
    }

    /// Runs a change on the blocking pool, one at a time.
    async fn change<T: Send + 'static>(
        &self,
        change: impl FnOnce(&Store) -> Result<T, ApiProblem> + Send + 'static,
    ) -> Result<T, ApiProblem> {
        let shared = Arc::clone(&self.0);
        let changed = tokio::task::spawn_blocking(move || {
            let _turn = shared.changing.lock();
            let result = change(&shared.store).and_then(|value| lineage::delete_orphans(&shared.store).map(|()| value));
            shared.revoked.send_replace(());
            result
        });
        changed.await.map_err(|error| ApiProblem::failed(&error))?
    }
}

impl<S: Sync> FromRequestParts<S> for Users {
    type Rejection = ApiProblem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiProblem> {
        parts.extensions.get().cloned().ok_or_else(|| ApiProblem::new(Kind::Unavailable, "this API has no user store"))
    }
}

/// A random secret of 256 bits.
fn new_secret() -> String {
    BASE64URL_NOPAD.encode(&rand::random::<[u8; 32]>())
}

/// The key under which a secret's entry is stored.
fn key_of(secret: &str) -> String {
    blake3::hash(secret.as_bytes()).to_string()
}

/// The id that is shown for an entry with this key.
fn id_of(key: &str) -> String {
    key.chars().take(super::resolve::SHORT_ID_LEN).collect()
}
