//! The store's schema key: the oldest schema that a program must support to open the store.
//!
//! | schema | content |
//! | --- | --- |
//! | 1 | blocks and snapshots of rules 1; the first release wrote no key |
//! | N | blocks or snapshots of rules N |
//!
//! The key rises in the same write as the first data that needs it, so a site can go back to an older release until its mesh
//! is upgraded. The first release does not read the key. From schema 2 on, the mesh id is therefore stored with an unknown
//! codec version, which that release reports as a store of another version instead of as damage.

use godwit_protocol::{MeshId, codec, decode};
use rocksdb::WriteBatch;

use super::tables::Tables;
use super::{MESH, META, StoreError, canonical};
use crate::state::State;

pub(super) const SCHEMA: &[u8] = b"schema";

/// The newest schema that this release opens.
pub const NEWEST_SCHEMA: u16 = godwit_protocol::version::NEWEST_RULES;

const FIRST_SCHEMA: u16 = 1;

/// Replaces the codec version in front of the mesh id, from schema 2 on.
const NOT_FOR_THE_FIRST_RELEASE: u8 = 2;

/// The schema of a store that holds this state.
pub(super) const fn of(state: &State) -> u16 {
    state.rules()
}

impl Tables<'_> {
    /// Reads the schema key, and refuses a store that is too new.
    pub fn schema(self) -> Result<u16, StoreError> {
        match self.read(META, SCHEMA, "its schema")?.unwrap_or(FIRST_SCHEMA) {
            schema if schema > NEWEST_SCHEMA => Err(StoreError::TooNew { path: self.path.to_owned(), schema }),
            schema => Ok(schema),
        }
    }

    /// The mesh of a store with this schema. None for an empty store.
    pub fn mesh(self, schema: u16) -> Result<Option<MeshId>, StoreError> {
        let bytes = self.db.get_cf(self.column(META), MESH).map_err(|source| self.failed("read", source))?;
        let Some(mut bytes) = bytes else { return Ok(None) };
        if let Some(version) = bytes.first_mut().filter(|_| schema > FIRST_SCHEMA) {
            *version = codec::VERSION;
        }
        decode(&bytes).map(Some).map_err(|bad| self.damaged("its mesh", Some(bad.into())))
    }

    /// Adds the schema key and the mesh id for this state to a write.
    pub fn put_schema(self, batch: &mut WriteBatch, state: &State) {
        let (schema, mut mesh) = (of(state), canonical(&state.mesh()));
        if schema > FIRST_SCHEMA {
            mesh[0] = NOT_FOR_THE_FIRST_RELEASE;
        }
        batch.put_cf(self.column(META), SCHEMA, canonical(&schema));
        batch.put_cf(self.column(META), MESH, mesh);
    }
}
