//! Keeps containers from the sites that may vanish or are not trusted, unless a user has named the site.
//!
//! The rule binds no ledger: the bidder declines, and the source refuses a winner that has bid all the same.

use alloc::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Site;
use crate::attributes::Tag;
use crate::constraints::Constraints;
use crate::fleet::{FleetSlot, Slot};
use crate::handoff::Open;
use crate::operator::Home;
use crate::returns::Returning;
use crate::{ContainerId, SiteId, ephemeral};

/// The properties for which a site gets data only if a user names it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Caveats {
    /// The site is [ephemeral].
    pub is_ephemeral: bool,
    /// Its mandate gives it no commands.
    pub lacks_commands: bool,
}

/// The reason why a site gets a container or a volume only if a user names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NamedOnly {
    /// The site may vanish.
    #[error("the site is ephemeral, and gets an only copy only if `migrate --to` or `--sites` names it")]
    Ephemeral,
    /// The site is not trusted, and makes no backups.
    #[error("the site joined with `--no-commands`, and gets a container only if `migrate --to` or `--sites` names it")]
    NoCommands,
}

impl Caveats {
    /// Why `site`, which has these caveats, gets no only copy with these constraints. Any site can claim a label, so a required
    /// label never stands for trust.
    #[must_use]
    pub fn against(self, site: &SiteId, constraints: &[Constraints]) -> Option<NamedOnly> {
        let mut required = constraints.iter().flat_map(|its| its.require.iter()).filter(|test| !test.negated);
        if constraints.iter().any(|its| its.sites.contains(site)) {
            None
        } else if self.lacks_commands {
            Some(NamedOnly::NoCommands)
        } else {
            (self.is_ephemeral && !required.any(|test| ephemeral::is_label(&test.label)))
                .then_some(NamedOnly::Ephemeral)
        }
    }
}

/// The attribute of an offer whose replica may have volumes. They have no names, so the ledger does not list them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WithVolumes;

// Asserted by the container's owner, in its offer.
// Checked by nobody: it only keeps that container from some bidders.
impl Tag for WithVolumes {
    const TAG: u16 = 211;
    const CRITICAL: bool = false;
}

/// What the host has told the site for this rule.
#[derive(Clone, Debug, Default)]
pub(super) struct OnlyCopies {
    caveats: BTreeMap<SiteId, Caveats>,
    with_lasting_standby: BTreeSet<ContainerId>,
    without_volumes: BTreeSet<ContainerId>,
}

impl Site {
    /// Takes the members that have caveats, and the containers whose standby is not ephemeral. The host calls this after each block.
    pub fn set_caveats(&mut self, caveats: BTreeMap<SiteId, Caveats>, with_lasting_standby: BTreeSet<ContainerId>) {
        (self.only_copies.caveats, self.only_copies.with_lasting_standby) = (caveats, with_lasting_standby);
    }

    /// Takes the local replicas that are known to have no volume. Any other counts as an only copy.
    pub fn set_replicas_without_volumes(&mut self, replicas: BTreeSet<ContainerId>) {
        self.only_copies.without_volumes = replicas;
    }

    /// Why a container with its group goes to a site only by a command that names the site.
    #[must_use]
    pub fn named_only(&self, container: &ContainerId, site: &SiteId) -> Option<NamedOnly> {
        self.check_caveats(container, site, self.only_copies.with_lasting_standby.contains(container))
    }

    /// Whether a site may keep a container's checkpoints, which are never the only copy.
    pub(super) fn may_be_standby(&self, container: &ContainerId, site: &SiteId) -> bool {
        self.check_caveats(container, site, true).is_none()
    }

    fn check_caveats(&self, container: &ContainerId, site: &SiteId, has_other_copy: bool) -> Option<NamedOnly> {
        let caveats = self.only_copies.caveats.get(site)?;
        // Its fleet could have started it there.
        if self.is_replica(container) && !self.may_have_volumes(container) {
            return None;
        }
        let is_home = self.container_attributes(container).get().is_some_and(|home: Home| home.site == *site);
        let caveats = Caveats {
            is_ephemeral: caveats.is_ephemeral && !has_other_copy,
            lacks_commands: caveats.lacks_commands && !is_home,
        };
        caveats.against(site, &self.constraints(container))
    }

    fn is_replica(&self, container: &ContainerId) -> bool {
        self.container_attributes(container).get().is_some_and(|its: FleetSlot| matches!(its.slot, Slot::Replica(_)))
    }

    /// Only a replica's owner can find this out. Other sites read it from the offer.
    fn may_have_volumes(&self, replica: &ContainerId) -> bool {
        if self.owned.contains(replica) {
            return !self.only_copies.without_volumes.contains(replica);
        }
        let mut offers = self.offers.values().filter(|open| open.body.container == *replica);
        offers.any(|open| self.offer_attributes(&open.id).has::<WithVolumes>())
    }

    /// The attribute for an offer of a local container, in a mesh where it matters.
    pub(super) fn offered_volumes(&self, container: &ContainerId) -> Option<WithVolumes> {
        let matters = !self.only_copies.caveats.is_empty() && self.is_replica(container);
        (matters && self.may_have_volumes(container)).then_some(WithVolumes)
    }

    /// Why a site may not win an offer. The site that a return prefers is the ledger's choice, and no user's.
    pub(super) fn named_only_for(&self, open: &Open, site: &SiteId) -> Option<NamedOnly> {
        let is_named = open.body.preferred() == Some(*site) && !self.offer_attributes(&open.id).has::<Returning>();
        self.named_only(&open.body.container, site).filter(|_| !is_named)
    }

    /// A test of whether a site may get a local container by a move that names no site.
    pub(super) fn may_get_unasked<'a>(&'a self, container: &ContainerId) -> impl Fn(&SiteId) -> bool + use<'a> {
        let (may_have, container) = (self.may_have(container), *container);
        move |site| may_have(site) && self.named_only(&container, site).is_none()
    }

    /// The other members that may get a local container by a move that names no site.
    pub(super) fn unasked_destinations<'a>(
        &'a self,
        container: &ContainerId,
    ) -> impl Iterator<Item = &'a SiteId> + use<'a> {
        let id = *container;
        self.destinations(container).filter(move |site| self.named_only(&id, site).is_none())
    }

    pub(super) fn is_ephemeral(&self, site: &SiteId) -> bool {
        self.only_copies.caveats.get(site).is_some_and(|its| its.is_ephemeral)
    }
}
