//! An operator's commands, and the migrations that they request: to the best bidder, with a preferred site, or to one site alone.

use alloc::vec;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::Site;
use crate::effect::Effect;
use crate::handoff::Open;
use crate::id::{ContainerId, OfferId, SiteId};
use crate::record::offer::{Offer, OfferReason, PreferredOnly};
use crate::units::Time;

/// An operator's request to a site. No request makes another site take a container: that site must bid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperatorCommand {
    /// Offer one container to other sites.
    Migrate {
        /// The container to migrate.
        container: ContainerId,
        /// The preferred target, which gets a bonus in the score.
        prefer: Option<SiteId>,
    },
    /// Start or stop draining. A draining site offers all its containers and accepts none.
    Drain(bool),
    /// Offer one container to one site. It stays if that site does not take it.
    MigrateTo {
        /// The container to migrate.
        container: ContainerId,
        /// The only site that may get it.
        target: SiteId,
    },
    /// Offer one container as files: it is stopped here, and started at its target.
    Restart {
        /// The container to migrate.
        container: ContainerId,
        /// The preferred target.
        prefer: Option<SiteId>,
        /// Whether no other site may get it.
        is_only: bool,
    },
}

/// The sites to which an operator lets a container move.
#[derive(Clone, Copy, Debug)]
pub(super) enum Destination {
    Best { prefer: Option<SiteId> },
    Only(SiteId),
}

impl Site {
    /// Offers a container regardless of its dwell time and backoff, after an offer ahead of time has been withdrawn.
    pub(super) fn migrate(
        &mut self,
        now: Time,
        container: ContainerId,
        destination: Destination,
        restarts: bool,
    ) -> Vec<Effect> {
        if !self.owns(&container) {
            return vec![];
        }
        let stay = self.placement.stays.entry(container).or_default();
        stay.is_restart_requested = restarts;
        stay.only_to = if let Destination::Only(site) = destination { Some(site) } else { None };
        if self.may_offer(now, &container) {
            self.offer_for_operator(now, container, destination).into_iter().collect()
        } else if self.is_offered_ahead(now, &container) {
            self.following.entry(container).or_default().migration = Some(destination);
            self.make_way(now, &container)
        } else {
            self.placement.stays.entry(container).or_default().is_restart_requested = false;
            vec![]
        }
    }

    pub(super) fn offer_for_operator(
        &mut self,
        now: Time,
        id: ContainerId,
        destination: Destination,
    ) -> Option<Effect> {
        match destination {
            Destination::Best { prefer } => self.offer(now, id, OfferReason::Manual { prefer }),
            Destination::Only(site) => match self.offer(now, id, OfferReason::Manual { prefer: Some(site) })? {
                Effect::Append(offer) => {
                    let attributes = offer.attributes().clone().with(&PreferredOnly);
                    Some(Effect::Append(offer.with_attributes(attributes)))
                }
                _ => unreachable!("an offer is appended"),
            },
        }
    }

    /// The one site that may win an offer, if the operator has named one.
    pub(super) fn only_target(&self, id: &OfferId, offer: &Offer) -> Option<SiteId> {
        offer.preferred().filter(|_| self.offer_attributes(id).has::<PreferredOnly>())
    }

    /// Whether an operator has asked for an offer, and prefers no other site.
    pub(super) fn is_wanted_here(&self, offer: &Offer) -> bool {
        matches!(offer.why, OfferReason::Manual { prefer } if prefer.is_none_or(|site| site == self.config.me))
    }

    /// Whether this site still cleans up after an earlier handoff of a container that is wanted here. The site then bids
    /// and reserves room, and [`Site::stand_by`] joins the handoff after the cleanup.
    pub(super) fn awaits_cleanup(&self, open: &Open) -> bool {
        self.is_wanted_here(&open.body)
            && open.source != self.config.me
            && !self.targets.contains_key(&open.id)
            && self.is_busy(&open.body.container)
    }
}
