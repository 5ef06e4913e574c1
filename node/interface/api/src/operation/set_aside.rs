//! The operations on the data that a site has set aside.

use serde::{Deserialize, Serialize};

/// An operation on a site's set-aside data. The site judges for each item whether the user may reach it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SetAsideAction {
    /// List the items, and the record of removals.
    List,
    /// Send files of an item, with the streams of an exec session.
    Read {
        /// The item's id.
        item: String,
        /// The path in the item.
        path: String,
    },
    /// Delete an item.
    Remove {
        /// The item's id.
        item: String,
    },
}
