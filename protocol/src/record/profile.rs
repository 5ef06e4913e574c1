//! `ProfileRecord`: adds, replaces or removes a named profile.

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use crate::attributes::Attributes;
use crate::id::ProfileId;
use crate::operator::Home;
use crate::profile::NamedProfile;

/// A change to the mesh's profiles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProfileRecord {
    /// The author with its mandate, and the profile's tenant.
    pub home: Home,
    /// The change.
    pub change: ProfileChange,
    /// Fields of later releases.
    #[serde(default)]
    pub attributes: Attributes,
}

/// The changes that a [`ProfileRecord`] makes. The site that added a profile may replace or remove it, and so may a site
/// that sends the commands of the same operator. A validator may remove any.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProfileChange {
    /// Adds a profile whose name is free.
    Add(Box<NamedProfile>),
    /// Replaces the profile of the same name.
    Replace(Box<NamedProfile>),
    /// Removes a profile. Its containers keep running until they are idle.
    Remove(ProfileId),
}
