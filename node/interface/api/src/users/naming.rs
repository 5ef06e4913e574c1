//! The names under which this site's users appear in the ledger.

use godwit_protocol::actor::{Actor, LogEntry, Via};
use godwit_protocol::bounded::Text;
use godwit_protocol::{Hash, SiteId};
use serde::{Deserialize, Serialize};

use super::Users;
use super::accounts::{Account, normal};
use super::provided::PREFIX;
use super::store::{Batch, Row, Store};
use crate::caller::{Caller, UserRole};
use crate::error::ApiProblem;
use crate::evidence::hashed_name;
use crate::view::{ActionView, Disclosure, RecordQuery};

/// The store's random keys.
#[derive(Serialize, Deserialize)]
pub(super) struct Keys {
    pub log_seed: Hash,
    names: Hash,
}

impl Row for Keys {
    const TABLE: &'static str = "keys";
}

impl Keys {
    pub fn of(store: &Store) -> Result<Self, ApiProblem> {
        if let Some(keys) = store.get("")? {
            return Ok(keys);
        }
        let keys = Self { log_seed: Hash(rand::random()), names: Hash(rand::random()) };
        store.write(Batch::default().put("", &keys)).map(|()| keys)
    }
}

/// The site that vouches for the users.
pub(super) struct Naming {
    site: SiteId,
    is_hashed: bool,
}

impl Users {
    /// Has the records that requests cause name their users, as those of `site`.
    pub fn vouch_as(&self, site: SiteId, is_hashed: bool) {
        self.0.naming.get_or_init(|| Naming { site, is_hashed });
    }

    pub(crate) fn ledger_name(&self, user: &str) -> String {
        // The socket and the token file are no persons.
        if self.0.naming.get().is_some_and(|naming| naming.is_hashed) && !user.starts_with('(') {
            return hashed_name(user, &self.key_for(user));
        }
        user.strip_prefix(PREFIX).unwrap_or(user).to_owned()
    }

    /// The actor of the records that an entry's request causes.
    pub fn actor(&self, action: &ActionView, via: Via) -> Option<Actor> {
        let entry = Some(LogEntry { sequence: action.sequence, time: action.time_ms });
        Some(Actor { name: Text::clipped(action.ledger_name.as_ref()?), via, site: self.0.naming.get()?.site, entry })
    }

    /// Lets a search by user find that user's hashes too. Only an admin or the user may link the two.
    pub(crate) fn with_hashes(&self, caller: &Caller, query: RecordQuery) -> RecordQuery {
        let names = query.user.iter().flat_map(|user| [normal(user), format!("{PREFIX}{}", normal(user))]);
        let known = names.filter(|name| caller.role == UserRole::Admin || *name == caller.name);
        let user_hashes = known.map(|name| hashed_name(&name, &self.key_for(&name))).collect();
        RecordQuery { user_hashes, ..query }
    }

    fn key_for(&self, user: &str) -> Hash {
        Hash(*blake3::keyed_hash(&self.0.keys.names.0, user.as_bytes()).as_bytes())
    }

    /// Also for a user who has been removed.
    pub fn disclose(&self, user: &str) -> Result<Disclosure, ApiProblem> {
        let user = normal(user);
        let (key, exists) = (self.key_for(&user), self.0.store.get::<Account>(&user)?.is_some());
        Ok(Disclosure { ledger_name: hashed_name(&user, &key), user, key, exists })
    }
}
