//! An invitation as its site stores it: its terms, and the sites that have used it.
//!
//! The first use has a field of its own, which is all that an old file has.

use godwit_api::view::{InvitationState, InvitationView, Invite};
use godwit_options::clock::now;
use godwit_protocol::actor::Actor;
use godwit_protocol::record::membership::Role;
use godwit_protocol::{Hash, SiteId, Time};
use serde::{Deserialize, Serialize};

use super::wire::Application;

/// An invitation without its secret.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Issued {
    pub key: SiteId,
    pub role: Role,
    pub commands: bool,
    pub expires: Time,
    pub revoked: bool,
    #[serde(default)]
    pub by: Option<Actor>,
    #[serde(default = "once")]
    pub allowed_uses: usize,
    #[serde(default)]
    pub ephemeral: bool,
    #[serde(flatten)]
    first_use: Option<Use>,
    #[serde(default)]
    later_uses: Vec<Use>,
}

/// One site's use of an invitation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Use {
    /// The site's first application, with the name that the site has got.
    pub used_by: Application,
    /// The id of the latest proposal to admit the site.
    pub proposal: Option<Hash>,
}

const fn once() -> usize {
    1
}

impl Issued {
    pub fn new(key: SiteId, terms: &Invite, expires: Time, by: Option<Actor>) -> Self {
        // Such an invitation lies in a disk image or in user data, where many can read it.
        let is_exposed = terms.ephemeral == Some(true) || terms.uses.is_some_and(|uses| uses > 1);
        Self {
            key,
            role: terms.role.unwrap_or(Role::Member),
            commands: terms.commands.unwrap_or(!is_exposed),
            expires,
            revoked: false,
            by,
            allowed_uses: terms.uses.unwrap_or_else(once),
            ephemeral: terms.ephemeral == Some(true),
            first_use: None,
            later_uses: Vec::new(),
        }
    }

    /// The uses, oldest first.
    pub fn uses(&self) -> impl DoubleEndedIterator<Item = &Use> {
        self.first_use.iter().chain(&self.later_uses)
    }

    pub fn add_use(&mut self, new: Use) {
        match self.first_use {
            None => self.first_use = Some(new),
            Some(_) => self.later_uses.push(new),
        }
    }

    /// A site's latest use. A site that joins again after its removal has several.
    pub fn use_of(&mut self, site: &SiteId) -> Option<&mut Use> {
        self.first_use.iter_mut().chain(&mut self.later_uses).rfind(|one| one.used_by.member.site == *site)
    }

    pub fn state(&self) -> InvitationState {
        if self.uses().count() >= self.allowed_uses {
            InvitationState::Used
        } else if self.revoked {
            InvitationState::Revoked
        } else if self.expires <= now() {
            InvitationState::Expired
        } else {
            InvitationState::Open
        }
    }

    pub fn view(&self) -> InvitationView {
        let sites: Vec<String> = self.uses().map(|one| one.used_by.member.name.to_string()).collect();
        InvitationView {
            invitation: self.key,
            role: self.role,
            state: self.state(),
            used_by: sites.last().cloned(),
            expires: self.expires,
            uses: Some(self.allowed_uses),
            sites,
            ephemeral: self.ephemeral,
        }
    }
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{member, site};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn an_invitation_of_an_earlier_release_keeps_its_state_and_its_fields() {
        let used = json!(Application { invitation: site(9), member: member(1, Role::Member), independent: false });
        for (used_by, state) in [(Value::Null, InvitationState::Open), (used, InvitationState::Used)] {
            let stored = json!({ "key": site(9), "role": "member", "commands": true, "expires": u64::MAX,
                "revoked": false, "used_by": used_by, "proposal": null });
            let issued: Issued = serde_json::from_str(&stored.to_string()).unwrap();
            assert_eq!((issued.state(), &json!(issued)["used_by"]), (state, &used_by));
        }
    }
}
