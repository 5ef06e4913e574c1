//! The operations on a site's images.

use serde::{Deserialize, Serialize};

/// An operation on a site's images.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ImageAction {
    /// List them with their needs.
    List,
    /// Remove one.
    Remove {
        /// Its name, reference or id prefix.
        image: String,
        /// Whether to answer without removing it.
        dry_run: bool,
    },
    /// Remove those that Godwit brought and that nothing needs.
    Prune {
        /// Whether uploads count.
        uploads: bool,
        /// Whether to answer without removing them.
        dry_run: bool,
    },
}

/// The sites whose images a request means.
#[derive(Clone, Debug)]
pub enum ImageSites {
    /// The site with this name or id prefix, or else the caller's.
    One(Option<String>),
    /// All sites of the operator.
    All,
}
