//! Decides which offers are [moves of files](crate::handoff::files), and how their bidders see the container.

use super::Site;
use crate::capacity::Platform;
use crate::container::{Kind, Mode, Profile};
use crate::handoff::Open;
use crate::handoff::files::{FileMove, MayRestart, RestartOnDrain};
use crate::id::{ContainerId, OfferId, SiteId};
use crate::record::bid::Reason;
use crate::record::offer::{Offer, OfferReason, SECOND_WINDOW};
use crate::units::{Bytes, Epoch, Millis};

impl Site {
    pub(super) fn note_stopped(&mut self, container: ContainerId, epoch: Option<Epoch>) {
        match epoch {
            Some(epoch) => self.placement.stopped.insert(container, epoch),
            None => self.placement.stopped.remove(&container),
        };
    }

    fn is_member_stopped(&self, member: &ContainerId) -> bool {
        self.placement.stopped.get(member).is_some_and(|epoch| self.epoch_of(member) == Some(*epoch))
    }

    /// Whether a local container and all its followers are stopped or asleep.
    pub(super) fn moves_stopped(&self, leader: &ContainerId) -> bool {
        self.sleeps(leader) || self.group_members(leader).all(|id| self.is_member_stopped(&id))
    }

    /// The size of the files that would move with a local container's group, with its checkpoint if it sleeps.
    pub(super) fn file_bytes(&self, leader: &ContainerId) -> Bytes {
        self.data_footprint(leader).files.size.plus(self.memory_to_wake(leader))
    }

    /// Whether a member of a group allows a restart, and so does each that runs.
    pub(super) fn allows_restart(&self, leader: &ContainerId, is_drain: bool) -> bool {
        let allows = |member: ContainerId| {
            let attributes = self.container_attributes(&member);
            attributes.has::<MayRestart>() || is_drain && attributes.has::<RestartOnDrain>()
        };
        self.group_members(leader).any(allows)
            && self.group_members(leader).all(|member| allows(member) || self.is_member_stopped(&member))
    }

    /// Changes the count of declines, if an offer is this site's own.
    pub(super) fn count_declines(&mut self, offer: &OfferId, count: impl FnOnce(usize) -> usize) {
        if let Some(open) = self.offers.get(offer).filter(|open| open.source == self.config.me) {
            let stay = self.placement.stays.entry(open.body.container).or_default();
            stay.declines = count(stay.declines);
        }
    }

    /// Whether a drain's offer without bids is repeated with a longer window before its container is restarted, because a named
    /// site has not answered.
    pub(super) fn awaits_late_site(&self, offer: &Offer) -> bool {
        let stay = self.placement.stays.get(&offer.container).copied().unwrap_or_default();
        let is_first = offer.window < SECOND_WINDOW && !stay.is_restart_due;
        let has_time = offer.why == OfferReason::Drain && self.deadline.is_none();
        is_first && has_time && stay.declines < offer.named.len() && self.allows_restart(&offer.container, true)
    }

    /// Notes that the offer of a drain or an overload has failed. Returns whether an offer with a restart follows at once. The two
    /// kinds alternate, so that a container keeps its memory if a fitting site turns up. A sleeper must wake first, which only
    /// a drain has room for.
    pub(super) fn falls_back_to_restart(&mut self, leader: ContainerId, is_drain: bool) -> bool {
        if !(self.owns(&leader) && self.is_stateful(&leader) && self.is_movable(&leader)) {
            return false;
        }
        let may_follow = self.draining == is_drain && self.allows_restart(&leader, is_drain);
        let sleeps = self.sleeps(&leader);
        let stay = self.placement.stays.entry(leader).or_default();
        stay.is_restart_due = may_follow && if sleeps { is_drain } else { !stay.is_restart_due };
        stay.is_restart_due && !sleeps
    }

    /// Whether the next offer of a local container gives up its memory, provided that it is awake.
    pub(super) fn wants_restart(&self, leader: &ContainerId, why: &OfferReason) -> bool {
        let stay = self.placement.stays.get(leader).copied().unwrap_or_default();
        let loses_memory = || match why {
            _ if !self.is_movable(leader) => true,
            OfferReason::Manual { prefer: Some(site) } if stay.only_to == Some(*site) => {
                self.fits_only_restarted(leader, [site].into_iter())
            }
            OfferReason::Drain | OfferReason::Overload { .. } if stay.is_restart_due => true,
            OfferReason::Manual { prefer: Some(_) } => self.fits_only_restarted(leader, self.destinations(leader)),
            _ => self.fits_only_restarted(leader, self.unasked_destinations(leader)),
        };
        matches!(why, OfferReason::Manual { .. }) && stay.is_restart_requested
            || !why.is_elective() && self.allows_restart(leader, *why == OfferReason::Drain) && loses_memory()
    }

    /// The attribute for an offer of a local container; none if its processes move. A sleeper's offer always keeps its memory,
    /// because its processes would end without their stop signal.
    pub(super) fn file_move(&self, leader: &ContainerId, why: &OfferReason) -> Option<FileMove> {
        let (is_stopped, is_asleep) = (self.moves_stopped(leader), self.sleeps(leader));
        let may_restart = !is_asleep && self.wants_restart(leader, why);
        (is_stopped || may_restart || !self.is_stateful(leader)).then_some(FileMove {
            is_stopped,
            may_restart,
            is_asleep,
        })
    }

    /// Whether a local container is to leave as files, for which this machine needs no CRIU.
    #[must_use]
    pub fn leaves_as_files(&self, leader: &ContainerId) -> bool {
        self.file_move(leader, &OfferReason::Manual { prefer: None }).is_some()
            || self.draining && self.file_move(leader, &OfferReason::Drain).is_some()
    }

    /// A draft with the needs of what it carries; none if that is processes, and this machine cannot dump them.
    pub(super) fn as_carried(&self, offer: Offer) -> Option<Offer> {
        match self.file_move(&offer.container, &offer.why) {
            Some(files) if files.keeps_memory() => Some(Offer { size: self.file_bytes(&offer.container), ..offer }),
            Some(_) => Some(Offer { size: self.file_bytes(&offer.container), needs: offer.needs.for_files(), ..offer }),
            None => self.is_movable(&offer.container).then_some(offer),
        }
    }

    pub(super) fn offered_files(&self, open: &Open) -> Option<FileMove> {
        self.offer_attributes(&open.id).get()
    }

    /// An offered container's profile, with the mode and the limit of downtime of a move to this site.
    pub(super) fn profile_here(&self, open: &Open) -> Option<Profile> {
        let profile = self.profile(&open.body.container)?;
        let mode = self.offered_mode(&open.id, self.mode_towards(&self.config.me, profile.mode));
        let max_downtime_ms = if self.is_without_postcopy(&open.id) { Millis(0) } else { profile.max_downtime_ms };
        Some(Profile { mode, max_downtime_ms, ..profile })
    }

    /// The profile by which a bidder judges an offer. No downtime limit holds for a stopped container, or a permitted restart.
    pub(super) fn offered_profile(&self, open: &Open) -> Option<Profile> {
        let profile = self.profile_here(open)?;
        let Some(FileMove { is_stopped, may_restart, .. }) = self.offered_files(open) else { return Some(profile) };
        let max_downtime_ms = if is_stopped || may_restart { Millis(0) } else { profile.max_downtime_ms };
        Some(Profile { kind: Kind::Stateless, mode: Mode::Restart, max_downtime_ms, ..profile })
    }

    /// The profile for the target's state machine. Files are complete before the `Receipt`, as memory is in `stop-and-copy`.
    pub(super) fn target_profile(&self, open: &Open) -> Option<Profile> {
        let profile = self.profile_here(open)?;
        Some(Profile { mode: self.offered_files(open).map_or(profile.mode, |_| Mode::StopAndCopy), ..profile })
    }

    /// The architecture of this site, or of a peer by its last gossip.
    #[must_use]
    pub fn architecture_of(&self, site: &SiteId) -> Option<&str> {
        let platform =
            if *site == self.config.me { &self.config.platform } else { &self.peers.get(site)?.capacity.platform };
        Some(platform.architecture.as_str())
    }

    /// Whether each member of a container's group has an image for a platform.
    pub(super) fn has_variants(&self, leader: &ContainerId, platform: &Platform) -> bool {
        self.group_members(leader).all(|member| self.variant(&member, platform).is_some())
    }

    /// Refuses a stateful container from another architecture, unless it may lose its writable layer.
    pub(super) fn check_layer_fits(&self, open: &Open) -> Result<(), Reason> {
        let fits = open.body.needs.architecture == self.config.platform.architecture
            || !self.is_stateful(&open.body.container)
            || self.offered_files(open).is_some_and(|files| files.may_restart);
        if fits { Ok(()) } else { Err(Reason::Architecture) }
    }
}
