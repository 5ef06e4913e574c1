//! Public paths of the first release. Each submodule is re-exported by the module that had these names.

pub mod root {
    pub use crate::light::{bundle, certified_record as attested, validator_chain as lineage};
    pub use crate::merkle as proof;
}
