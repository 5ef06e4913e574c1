//! The JSON bodies of the API's requests and responses, with units in the field names.
//!
//! Invariant: fields are added but never renamed, because scripts read them. The doc comments become the OpenAPI
//! document.

mod application;
mod client;
mod constraints;
mod container;
mod deploy;
mod files;
mod handoff;
mod image;
mod ledger;
mod membership;
mod mesh;
mod offer;
mod overview;
mod placement;
mod profile;
mod protection;
mod remote;
mod resources;
mod search;
mod site;
mod usage;
mod user;

pub use application::*;
pub use client::*;
pub use constraints::*;
pub use container::*;
pub use deploy::*;
pub use files::*;
pub use handoff::*;
pub use image::*;
pub use ledger::*;
pub use membership::*;
pub use mesh::*;
pub use offer::*;
pub use overview::*;
pub use placement::*;
pub use profile::*;
pub use protection::*;
pub use remote::*;
pub use resources::*;
pub use search::*;
pub use site::*;
pub use usage::*;
pub use user::*;
