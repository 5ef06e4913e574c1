//! The state of sites' operators and labels, of void mandates, and the test of a container's constraints. Rules 3.

use std::collections::BTreeMap;

use godwit_protocol::constraints::{Constraints, Exclusion, SiteIdentity};
use godwit_protocol::operator::Mandate;
use godwit_protocol::planted::{self, Bug};
use godwit_protocol::record::trust::Declaration;
use godwit_protocol::version::{CONSTRAINT_RULES, STRANGER_RULES};
use godwit_protocol::{ContainerId, Hash, OperatorId, Signed, SiteId};
use serde::{Deserialize, Serialize};

use super::{State, Table};

#[derive(Clone, Debug)]
pub(crate) struct TrustTables {
    pub sites: Table<SiteId, DeclaredSite>,
    /// By [`VoidMandates::key`].
    pub void: Table<Hash, VoidMandates>,
    /// The operator key under which a container was registered, if that key has been replaced.
    pub first_operators: Table<ContainerId, OperatorId>,
}

/// The state's entry for a member that has declared itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeclaredSite {
    pub declaration: Declaration,
    /// The replaced keys of which the site had a mandate.
    pub former_operators: Vec<OperatorId>,
    /// Its last mandate, if that was revoked. The thief of a key may revoke all mandates, and must not prevent its replacement so.
    pub revoked: Option<Signed<Mandate>>,
    /// The block time, in ms, up to which its declarations have used its allowance.
    pub spent_until_ms: u64,
    /// The number of [`VoidMandates`] that the site's records have added.
    pub voided: u16,
}

/// An operator key's mandates for one site, or without a site, all those that are not declared yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoidMandates {
    pub operator: OperatorId,
    pub site: Option<SiteId>,
}

impl VoidMandates {
    pub fn key(&self) -> Hash {
        Hash::of_parts("godwit/void-mandates", &[&self.operator.0, self.site.as_ref().map_or(&[], |site| &site.0)])
    }
}

impl TrustTables {
    pub fn new() -> Self {
        Self { sites: Table::new(), void: Table::new(), first_operators: Table::new() }
    }
}

impl State {
    /// A member's last declaration, without a mandate that has been revoked since.
    #[must_use]
    pub fn declaration(&self, site: &SiteId) -> Option<&Declaration> {
        Some(&self.extensions.trust.sites.get(site)?.declaration)
    }

    /// The revoked mandate of a member that has declared no other since.
    #[must_use]
    pub fn revoked_mandate(&self, site: &SiteId) -> Option<&Signed<Mandate>> {
        self.extensions.trust.sites.get(site)?.revoked.as_ref()
    }

    /// A member's operator.
    #[must_use]
    pub fn operator_of(&self, site: &SiteId) -> Option<OperatorId> {
        Some(self.declaration(site)?.mandate.as_ref()?.author)
    }

    /// Whether any member has an operator.
    #[must_use]
    pub fn has_operators(&self) -> bool {
        self.extensions.trust.sites.iter().any(|(site, _)| self.operator_of(site).is_some())
    }

    /// Whether two members are of one operator. Without a mandate they are so only in a mesh without operators.
    #[must_use]
    pub fn are_of_one_operator(&self, one: &SiteId, other: &SiteId) -> bool {
        let operator = self.operator_of(one);
        one == other || operator == self.operator_of(other) && (operator.is_some() || !self.has_operators())
    }

    /// The operator for whom a member may give commands.
    pub(crate) fn commands_for(&self, site: &SiteId) -> Option<OperatorId> {
        Some(self.declaration(site)?.mandate.as_ref().filter(|mandate| mandate.body.commands)?.author)
    }

    /// A member's operator and labels.
    #[must_use]
    pub fn identity(&self, site: &SiteId) -> SiteIdentity {
        let labels = self.declaration(site).map(|declared| declared.labels.clone()).unwrap_or_default();
        SiteIdentity { operator: self.operator_of(site), labels }
    }

    /// The argument of [`godwit_protocol::site::Site::recover_identities`].
    #[must_use]
    pub fn identities(&self) -> BTreeMap<SiteId, SiteIdentity> {
        self.extensions.trust.sites.iter().map(|(site, _)| (*site, self.identity(site))).collect()
    }

    /// Whether one of an operator's sites has accepted a successor of this key.
    #[must_use]
    pub fn is_replaced(&self, operator: OperatorId) -> bool {
        self.extensions.trust.void.contains(&VoidMandates { operator, site: None }.key())
    }

    /// Whether the rules in force record the sites' operators and labels.
    #[must_use]
    pub const fn records_operators(&self) -> bool {
        self.rules() >= CONSTRAINT_RULES
    }

    /// Whether the rules in force protect an operator from the sites of others.
    pub(crate) const fn distrusts_strangers(&self) -> bool {
        self.rules() >= STRANGER_RULES
    }

    /// Whether an operator key has revoked its mandates for a site.
    pub(crate) fn is_revoked(&self, operator: OperatorId, site: &SiteId) -> bool {
        self.extensions.trust.void.contains(&VoidMandates { operator, site: Some(*site) }.key())
    }

    /// The replaced keys of which a member had a mandate, the oldest first.
    pub(crate) fn former_operators(&self, site: &SiteId) -> &[OperatorId] {
        self.extensions.trust.sites.get(site).map_or(&[], |declared| &declared.former_operators)
    }

    /// A member's operator key, and then its replaced keys that have not revoked it, the newest first.
    pub(crate) fn operator_keys(&self, site: &SiteId) -> impl Iterator<Item = OperatorId> {
        let former = self.former_operators(site).iter().rev().filter(|key| !self.is_revoked(**key, site));
        self.operator_of(site).into_iter().chain(former.copied())
    }

    /// Whether a mandate is revoked, or is by a replaced key and gives its site more than that had declared before.
    #[must_use]
    pub fn is_void(&self, mandate: &Signed<Mandate>) -> bool {
        let (operator, Mandate { site, commands }) = (mandate.author, mandate.body);
        let declared = if commands { self.commands_for(&site) } else { self.operator_of(&site) };
        self.is_revoked(operator, &site) || (self.is_replaced(operator) && declared != Some(operator))
    }

    /// A live container's constraints, if it has any.
    #[must_use]
    pub fn constraints(&self, id: &ContainerId) -> Option<Constraints> {
        self.container_attributes(id).get().filter(|_| self.rules() >= CONSTRAINT_RULES)
    }

    /// The constraints that bind a live container: those of every member of its group, and of their LAN addresses.
    pub(crate) fn group_constraints(&self, id: &ContainerId) -> Vec<Constraints> {
        let of_member = |id| [self.constraints(&id), self.lan_address(&id).map(|its| its.constraints())];
        self.group_members(id).into_iter().flat_map(of_member).flatten().collect()
    }

    /// Checks that constraints let `site` have a container that `owner` has now.
    ///
    /// # Errors
    /// The first constraint that excludes the site.
    pub fn check_constraints(&self, constraints: &Constraints, owner: &SiteId, site: &SiteId) -> Result<(), Exclusion> {
        constraints.check_under(self.rules(), owner, site, Some(&self.identity(site)))
    }

    /// The constraint that keeps a live container, or a member of its group, from a site.
    #[must_use]
    pub fn exclusion(&self, id: &ContainerId, site: &SiteId) -> Option<Exclusion> {
        let owner = self.container(id).filter(|_| !planted::is(Bug::IgnoreConstraints))?.owner;
        self.group_members(id).iter().find_map(|member| {
            let by_lan = self.lan_address(member).and_then(|its| its.exclusion(&self.identity(site)));
            by_lan.or_else(|| self.check_constraints(&self.constraints(member)?, &owner, site).err())
        })
    }

    /// Whether a container's constraints allow a site.
    #[must_use]
    pub fn allows(&self, id: &ContainerId, site: &SiteId) -> bool {
        self.exclusion(id, site).is_none()
    }

    /// Whether a container's constraints exclude every member but its owner.
    #[must_use]
    pub fn must_stay(&self, id: &ContainerId) -> bool {
        let constraints = self.group_constraints(id);
        let Some(known) = self.container(id).filter(|_| !constraints.is_empty()) else { return false };
        let others = self.members().map(|member| &member.site).filter(|site| **site != known.owner);
        let mut others = others.filter(|site| self.is_eligible(site)).peekable();
        // Without another site, the constraints are not what keeps it.
        constraints.iter().any(|its| its.pinned) || others.peek().is_some() && !others.any(|site| self.allows(id, site))
    }
}
