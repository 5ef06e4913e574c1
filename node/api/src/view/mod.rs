//! The JSON bodies of the API's requests and responses, with units in the field names.
//!
//! Invariant: fields are added but never renamed, because scripts read them. The doc comments become the OpenAPI
//! document.

mod actor;
mod application;
mod backup;
mod client;
mod constraints;
mod container;
mod deploy;
mod devices;
mod docker_volume;
mod drain;
mod ending;
mod files;
mod fleet;
mod handoff;
mod image;
mod job;
mod ledger;
mod membership;
mod mesh;
mod offer;
mod oidc;
mod overview;
mod passage;
mod placement;
mod ports;
mod profile;
mod project;
mod protection;
mod recovery;
mod remote;
mod resources;
mod revision;
mod search;
mod site;
mod stored_image;
mod usage;
mod user;
mod vehicle;
mod volumes;

pub use actor::*;
pub use application::*;
pub use backup::*;
pub use client::*;
pub use client::{ClientTokenView, LabelledEnroll, NewClientToken};
pub use constraints::*;
pub use container::*;
pub use deploy::*;
pub use devices::*;
pub use docker_volume::*;
pub use drain::*;
pub use ending::*;
pub use files::*;
pub use fleet::*;
pub use handoff::*;
pub use image::*;
pub use job::*;
pub use ledger::*;
pub use membership::*;
pub use mesh::*;
pub use offer::*;
pub use oidc::*;
pub use overview::*;
pub use passage::*;
pub use placement::*;
pub use ports::*;
pub use profile::*;
pub use project::*;
pub use protection::*;
pub use recovery::*;
pub use remote::*;
pub use resources::*;
pub use revision::*;
pub use search::*;
pub use site::*;
pub use stored_image::*;
pub use usage::*;
pub use user::*;
pub use vehicle::*;
pub use volumes::*;

#[doc(hidden)]
pub use crate::compat::requests::RecordFilter;
