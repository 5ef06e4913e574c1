//! Public paths of the first release. Each submodule is re-exported by the module that had these names.

pub mod root {
    pub use crate::auction::award;
    pub use crate::handoff::{direct as word, manifest, yield_};
    pub use crate::record::{self as message, abort, bid, done, evidence, membership, offer, receipt, register};
}
