//! The records that say who operates a site, and which sites may have a container. Rules 3.

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use super::Message;
use crate::attributes::Attributes;
use crate::bounded::List;
use crate::constraints::{Constraints, Label, MAX_LABELS};
use crate::hosting::Agreements;
use crate::id::{ContainerId, OperatorId, SiteId};
use crate::operator::Mandate;
use crate::signed::{Signable, Signed};
use crate::version::{CONSTRAINT_RULES, HOSTING_RULES};

/// The most replaced operator keys that a site declares.
pub const MAX_REPLACEMENTS: usize = 32;

/// A change of a site's identity, or of a container's constraints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustRecord {
    /// The change.
    pub change: TrustChange,
    /// Fields of later releases.
    pub attributes: Attributes,
}

/// The content of a [`TrustRecord`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TrustChange {
    /// Replaces the author's declaration.
    Declare(Declaration),
    /// Voids an operator's mandates for a site.
    Revoke(Signed<Revocation>),
    /// Replaces a container's constraints.
    Constrain {
        /// The container.
        container: ContainerId,
        /// Its new constraints.
        constraints: Constraints,
    },
    /// Replaces an operator's agreements with others. Rules 5.
    Agree(Signed<Agreements>),
}

/// A site's statement about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    /// The proof of the site's operator.
    pub mandate: Option<Signed<Mandate>>,
    /// The site's labels.
    pub labels: List<Label, MAX_LABELS>,
    /// The replacements that the site's root has accepted, the oldest first.
    pub replaced: List<KeyReplacement, MAX_REPLACEMENTS>,
}

/// An operator key and its successor. The old key does not sign this, because its thief could.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyReplacement {
    /// The key that no longer counts.
    pub old: OperatorId,
    /// The key that takes its place.
    pub new: OperatorId,
}

/// An operator's statement that a site is no longer one of its own. It is final for that pair of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// The site.
    pub site: SiteId,
}

impl Signable for Revocation {
    const DOMAIN: &'static str = "godwit/revocation";
    type Author = OperatorId;
}

impl KeyReplacement {
    /// The key that stands for `key` after these replacements, which are the oldest first.
    #[must_use]
    pub fn follow(replaced: &[Self], key: OperatorId) -> OperatorId {
        replaced.iter().fold(key, |key, one| if one.old == key { one.new } else { key })
    }
}

impl TrustChange {
    /// The container that the change is about.
    #[must_use]
    pub const fn container(&self) -> Option<ContainerId> {
        if let Self::Constrain { container, .. } = self { Some(*container) } else { None }
    }

    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Declare(_) => "declare",
            Self::Revoke(_) => "revoke",
            Self::Constrain { .. } => "constrain",
            Self::Agree(_) => "agree",
        }
    }

    pub(super) const fn since_rules(&self) -> u16 {
        if matches!(self, Self::Agree(_)) { HOSTING_RULES } else { CONSTRAINT_RULES }
    }
}

impl From<TrustChange> for Message {
    fn from(change: TrustChange) -> Self {
        Self::Trust(Box::new(TrustRecord { change, attributes: Attributes::default() }))
    }
}
