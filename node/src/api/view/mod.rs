//! The JSON bodies of the API's requests and responses, with units in the field names.
//!
//! Invariant: fields are added but never renamed, because scripts read them. The doc comments become the OpenAPI
//! document.

mod client;
mod container;
mod deploy;
mod ledger;
mod mesh;
mod offer;
mod site;

pub use client::*;
pub use container::*;
pub use deploy::*;
pub use ledger::*;
pub use mesh::*;
pub use offer::*;
pub use site::*;
