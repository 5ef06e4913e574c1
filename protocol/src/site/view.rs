//! The read-only view of a site from which a placement policy decides.

use alloc::vec::Vec;

use super::{Site, Use};
use crate::attributes::Attributes;
use crate::availability::Outlook;
use crate::capacity::Capacity;
use crate::container::Profile;
use crate::id::{ContainerId, SiteId};
use crate::policy::facts::{SiteClass, SiteTraits};
use crate::policy::mobility::Mobility;
use crate::policy::room::{Demand, Room};
use crate::policy::{Limits, Strategy};
use crate::record::membership::Role;
use crate::record::offer::OfferReason;
use crate::units::{Millis, Time};

/// A read-only view of a site at one moment. Lists are built on demand.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    pub(super) site: &'a Site,
    pub(super) now: Time,
}

/// A site that might take a container: a peer by its gossip, or a bidder as it sees itself.
#[derive(Clone, Copy, Debug)]
pub struct Prospect<'a> {
    /// The site's id.
    pub site: SiteId,
    /// The site's role in the mesh.
    pub role: Role,
    /// The site's class, power state and availability.
    pub traits: SiteTraits,
    /// The site's resources and thresholds.
    pub room: Room,
    /// The site's gossiped capacity.
    pub capacity: &'a Capacity,
    /// The attributes of the site's last announcement.
    pub attributes: &'a Attributes,
}

/// How a container came to its site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// The container was deployed at the site.
    Deployed,
    /// An operator's migration preferred the site. A restart of the site forgets this.
    Preferred,
    /// The container arrived by a handoff that did not prefer the site.
    Moved,
}

/// A container that the site owns.
#[derive(Clone, Copy, Debug)]
pub struct Resident<'a> {
    /// The container.
    pub container: ContainerId,
    /// The container's profile.
    pub profile: Profile,
    /// The attributes that the container was registered with.
    pub attributes: &'a Attributes,
    /// The container's measured usage; none if it does not run.
    pub usage: Option<Use>,
    /// The larger of the container's profile and its measured usage.
    pub demand: Demand,
    /// How the container came to this site.
    pub arrival: Arrival,
    /// The site that the container had to leave, or else this site.
    pub origin: SiteId,
    /// The container is on offer.
    pub is_leaving: bool,
    /// A policy may offer the container: it runs, can move, has stayed long enough, and is not in a backoff.
    pub may_go: bool,
    /// The container follows a client that reports or is attached.
    pub has_clients: bool,
}

impl<'a> View<'a> {
    /// The time of this view.
    #[must_use]
    pub const fn now(&self) -> Time {
        self.now
    }

    /// This site's id.
    #[must_use]
    pub const fn me(&self) -> SiteId {
        self.site.config.me
    }

    /// This site's role.
    #[must_use]
    pub fn role(&self) -> Option<Role> {
        self.site.members.get(&self.me()).copied()
    }

    /// This site's thresholds.
    #[must_use]
    pub const fn limits(&self) -> &'a Limits {
        &self.site.config.limits
    }

    /// The policy in force.
    #[must_use]
    pub const fn strategy(&self) -> &'a Strategy {
        &self.site.placement.strategy
    }

    /// The traits that this site announces.
    #[must_use]
    pub fn traits(&self) -> SiteTraits {
        self.site.own_traits(None)
    }

    /// A site's availability forecast: the worse of its own claim and of this site's observations.
    #[must_use]
    pub fn outlook(&self, site: &SiteId) -> Outlook {
        self.site.outlook(site)
    }

    /// Whether this is a cloud site.
    #[must_use]
    pub fn is_cloud(&self) -> bool {
        self.site.placement.config.class == SiteClass::Cloud
    }

    /// This site's resources; none before the first measurement.
    #[must_use]
    pub fn room(&self) -> Option<Room> {
        let traits = self.traits();
        Some(Room::new(&self.site.capacity(self.now)?, traits.gpu, traits.thresholds))
    }

    /// For how long this site's load has been below [`EcoLimits::light`](crate::policy::eco::EcoLimits::light).
    #[must_use]
    pub fn light_for(&self) -> Millis {
        self.site.placement.light_since.map_or(Millis(0), |since| self.now.since(since))
    }

    /// The members that may bid and whose gossip is fresh.
    pub fn peers(&self) -> impl Iterator<Item = Prospect<'a>> + use<'a> {
        let site = self.site;
        site.heard(self.now).filter_map(move |(peer, capacity)| site.prospect(peer, capacity))
    }

    /// Looks up one of [`View::peers`] by its id.
    #[must_use]
    pub fn peer(&self, site: &SiteId) -> Option<Prospect<'a>> {
        let peer = self.site.fresh_peer(self.now, site)?;
        self.site.prospect(site, &peer.capacity)
    }

    /// Whether a member has announced that it is a cloud site.
    #[must_use]
    pub fn is_cloud_site(&self, site: &SiteId) -> bool {
        self.site.traits(site).is_some_and(|traits| traits.class == SiteClass::Cloud)
    }

    /// Whether this site has a container that was forced to leave another site.
    #[must_use]
    pub fn has_guests(&self) -> bool {
        self.site.owned.iter().any(|id| self.site.origin(id) != self.me())
    }

    /// The containers that this site owns. A leader stands for its group.
    #[must_use]
    pub fn residents(&self) -> Vec<Resident<'a>> {
        let (site, now) = (self.site, self.now);
        let given = site.gpus_given();
        let resident = |id: &ContainerId| {
            let known = site.containers.get(id)?;
            let is_rested = site.may_go(now, known, site.config.limits.dwell, |tried| tried.rest);
            Some(Resident {
                container: *id,
                profile: site.profile(id)?,
                attributes: site.container_attributes(id),
                usage: site.usage(id),
                demand: site.demand(known, given),
                arrival: site.arrival(known),
                origin: site.origin(id),
                is_leaving: site.is_leaving(now, id),
                may_go: is_rested && !site.is_held(now, id),
                has_clients: site.mobility != Mobility::Off && !site.whereabouts(now, id).is_empty(),
            })
        };
        site.owned.iter().filter(|id| !site.is_follower(id)).filter_map(resident).collect()
    }

    /// The profile of any container in the mesh.
    #[must_use]
    pub fn profile(&self, container: &ContainerId) -> Option<Profile> {
        self.site.profile(container)
    }

    /// Whether a peer can run a local container and send it back, and would stay below its thresholds by the hysteresis with it.
    /// A replica must not meet more of its fleet there than here.
    #[must_use]
    pub fn has_ample_room(&self, peer: &Prospect<'_>, resident: &Resident<'_>) -> bool {
        let restores = |offer| self.site.check_platform(&offer, &peer.site, &peer.capacity.platform).is_ok();
        peer.capacity.accepting
            && !peer.traits.red
            && peer.room.check(&resident.demand, self.limits().hysteresis).is_ok()
            && self.site.draft(resident.container, OfferReason::Return).is_some_and(restores)
            && !self.site.is_incompatible(self.now, &peer.site, &resident.container)
            && !self.site.gathers_replicas(&resident.container, &self.me(), &peer.site)
    }

    /// The round trip between two sites in microseconds: measured, gossiped, or else assumed from networks and classes.
    #[must_use]
    pub fn round_trip_us(&self, from: &SiteId, to: &SiteId) -> u32 {
        self.site.estimated_round_trip(from, to)
    }
}

impl Site {
    /// The view that policies decide from.
    #[must_use]
    pub const fn view(&self, now: Time) -> View<'_> {
        View { site: self, now }
    }
}
