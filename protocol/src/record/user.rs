//! The records about users: the head of a site's log of actions, the actor of another record, and an operator's identity
//! provider. Rules 4.

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use super::Message;
use crate::attributes::Attributes;
use crate::bounded::Text;
use crate::{Hash, OperatorId, RecordId, Signable, Signed};

/// The most bytes of a provider's settings, which may hold certificates.
pub const MAX_PROVIDER: usize = 16 * 1024;

/// A statement about users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserRecord {
    /// The statement.
    pub change: UserChange,
    /// The actor, and fields of later releases.
    pub attributes: Attributes,
}

/// The content of a [`UserRecord`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UserChange {
    /// Commits the author to its log of actions so far.
    LogHead(LogHead),
    /// This record's actor has caused or approved an earlier record, which could not name it.
    Attribution(RecordId),
    /// Sets or removes the identity provider of all of an operator's sites.
    Provider(Signed<ProviderChoice>),
}

/// The end of the hash chain of a site's log of actions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogHead {
    /// The log's id. A site that loses its store of users begins another log.
    pub log: Hash,
    /// The number of links in the chain.
    pub links: u64,
    /// The number of entries that the site has dropped for lack of room.
    pub dropped: u64,
    /// The hash of the last link.
    pub hash: Hash,
}

/// An operator's identity provider. The operator key signs it, because its admins may use that key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProviderChoice {
    /// One more than that of the operator's last choice, so that no choice is replayed.
    pub version: u64,
    /// The settings as JSON, which only the operator's sites interpret; none removes the provider.
    pub settings: Option<Text<MAX_PROVIDER>>,
}

impl Signable for ProviderChoice {
    const DOMAIN: &'static str = "godwit/identity-provider";
    type Author = OperatorId;
}

impl UserChange {
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::LogHead(_) => "log-head",
            Self::Attribution(_) => "attribution",
            Self::Provider(_) => "provider",
        }
    }

    /// The statement of a message, if it is about users.
    #[must_use]
    pub fn of(message: &Message) -> Option<&Self> {
        if let Message::User(record) = message { Some(&record.change) } else { None }
    }
}

impl From<UserChange> for Message {
    fn from(change: UserChange) -> Self {
        Self::User(Box::new(UserRecord { change, attributes: Attributes::default() }))
    }
}
