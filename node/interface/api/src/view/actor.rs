//! The user or Kubernetes object that caused a record.

use godwit_protocol::SiteId;
use godwit_protocol::actor::{Actor, Via};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Who caused a record, as a site states it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ActorView {
    /// The user's name or its keyed hash, `(socket)`, `(token file)`, or a Kubernetes object.
    pub user: String,
    /// The way in: `password`, `token`, `oidc`, `socket` or `kubernetes`.
    pub via: String,
    /// The user id of the process at the socket.
    pub uid: Option<u32>,
    /// Id of the site that has authenticated the user.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// That site's name, or the beginning of its id.
    pub site_name: String,
    /// The request's number in that site's log of actions.
    pub entry: Option<u64>,
}

impl ActorView {
    /// The way in as exports have it, such as `oidc` or `socket:0`.
    pub fn via_with_uid(&self) -> String {
        self.uid.map_or_else(|| self.via.clone(), |uid| format!("{}:{uid}", self.via))
    }
}

/// The name of a way in, with the socket's user id.
pub(crate) const fn via_parts(via: Via) -> (&'static str, Option<u32>) {
    match via {
        Via::Password => ("password", None),
        Via::Token => ("token", None),
        Via::Oidc => ("oidc", None),
        Via::Socket(uid) => ("socket", Some(uid)),
        Via::Kubernetes => ("kubernetes", None),
    }
}

impl ActorView {
    pub fn new(actor: &Actor, site_name: String) -> Self {
        let ((via, uid), entry) = (via_parts(actor.via), actor.entry.map(|entry| entry.sequence));
        Self { user: actor.name.to_string(), via: via.to_owned(), uid, site: actor.site, site_name, entry }
    }

    /// Whether a search for a user means this actor. It may have the name as `godwit user list` shows it, or an object's
    /// `NAMESPACE/NAME`.
    pub fn is(&self, wanted: &str) -> bool {
        let (wanted, user) = (wanted.trim().to_lowercase(), self.user.to_lowercase());
        wanted.trim_matches(['(', ')']) == user.trim_matches(['(', ')'])
            || self.uid.is_some_and(|uid| wanted.trim_start_matches("uid ").parse() == Ok(uid))
            || wanted.split_once(':') == Some((&self.via, &user))
            || self.via == "kubernetes" && user.split(' ').nth(1) == Some(&wanted)
    }
}

impl std::fmt::Display for ActorView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let user = self.uid.map_or_else(|| self.user.clone(), |uid| format!("uid {uid}"));
        write!(f, "{user} ({} at {})", self.via, self.site_name)
    }
}
