//! Applies containers' constraints to a site's own decisions, so that it appends no offer or bid that the ledger would refuse.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::Site;
use crate::bounded::Text;
use crate::constraints::{Constraints, SiteIdentity};
use crate::id::{ContainerId, SiteId};
use crate::lan::LanAddress;
use crate::record::bid::Reason;

impl Site {
    /// Takes the sites' operators and labels from the state that [`Site::recover`] is about to be given.
    pub fn recover_identities(&mut self, identities: BTreeMap<SiteId, SiteIdentity>) {
        self.identities = identities;
    }

    /// The constraints of a container and of its followers.
    pub(super) fn constraints(&self, container: &ContainerId) -> Vec<Constraints> {
        let of_member = |id| {
            let attributes = self.container_attributes(&id);
            [attributes.get(), LanAddress::of(attributes, self.versions.ledger.rules).map(|its| its.constraints())]
        };
        self.group_members(container).flat_map(of_member).flatten().collect()
    }

    /// A test of whether a site is eligible, and allowed to have a local container.
    pub(super) fn may_have<'a>(&'a self, container: &ContainerId) -> impl Fn(&SiteId) -> bool + use<'a> {
        let (constraints, rules) = (self.constraints(container), self.versions.ledger.rules);
        move |site| {
            self.is_eligible(site)
                && constraints
                    .iter()
                    .all(|its| its.check_under(rules, &self.config.me, site, self.identities.get(site)).is_ok())
        }
    }

    /// The other members that may have a local container.
    pub(super) fn destinations<'a>(&'a self, container: &ContainerId) -> impl Iterator<Item = &'a SiteId> + use<'a> {
        let may_have = self.may_have(container);
        self.members.keys().filter(move |site| **site != self.config.me && may_have(site))
    }

    /// Whether a local container's constraints exclude every other member.
    pub(super) fn must_stay(&self, container: &ContainerId) -> bool {
        self.constraints(container).iter().any(|its| its.pinned || self.destinations(container).next().is_none())
    }

    /// Checks that this site may have a container of `owner`.
    pub(super) fn check_constraints(&self, owner: &SiteId, container: &ContainerId) -> Result<(), Reason> {
        let (constraints, me) = (self.constraints(container), &self.config.me);
        let verdict = constraints
            .iter()
            .try_for_each(|its| its.check_under(self.versions.ledger.rules, owner, me, self.identities.get(me)));
        verdict.map_err(|exclusion| Reason::Failed(Text::clipped(&exclusion.to_string())))
    }
}
