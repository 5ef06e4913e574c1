//! What the API shows and takes: plain data with units in the names, JSON on the wire.
//!
//! Fields are added, never renamed: scripts read them.

mod container;
mod deploy;
mod ledger;
mod offer;
mod site;

pub use container::*;
pub use deploy::*;
pub use ledger::*;
pub use offer::*;
pub use site::*;
