//! The local containers that sleep: they take no room here, and need their memory at the site where they wake.

use alloc::vec::Vec;

use super::Site;
use crate::effect::Effect;
use crate::record::offer::OfferReason;
use crate::{Bytes, ContainerId, Epoch, MilliCpu, Time};

impl Site {
    pub(super) fn note_asleep(&mut self, container: ContainerId, sleep: Option<(Epoch, Bytes)>) {
        let Some(sleep) = sleep else {
            let is_restart_due = self.placement.stays.get(&container).is_some_and(|stay| stay.is_restart_due);
            if self.placement.asleep.remove(&container).is_some() && is_restart_due {
                // During a backoff it would fall asleep again.
                self.known(container, |known| known.tried = None);
            }
            return;
        };
        if self.placement.asleep.insert(container, sleep).is_none() {
            self.end_pause(&container);
        }
    }

    /// The memory that a local container takes when it wakes; none unless it sleeps.
    pub(super) fn memory_asleep(&self, member: &ContainerId) -> Option<Bytes> {
        let (epoch, memory) = self.placement.asleep.get(member)?;
        (self.epoch_of(member) == Some(*epoch)).then_some(*memory)
    }

    pub(super) fn sleeps(&self, leader: &ContainerId) -> bool {
        self.group_members(leader).all(|member| self.memory_asleep(&member).is_some())
    }

    pub(super) fn memory_to_wake(&self, leader: &ContainerId) -> Bytes {
        self.group_members(leader).filter_map(|member| self.memory_asleep(&member)).fold(Bytes(0), Bytes::plus)
    }

    /// Whether a sleeper's memory keeps this site below its threshold, and whether it fits at all, beside that of others that wake.
    #[must_use]
    pub fn room_to_wake(&self, now: Time, leader: &ContainerId, reserved: Bytes) -> (bool, bool) {
        let Some(has) = self.capacity(now).filter(|_| self.sleeps(leader)) else { return (true, true) };
        let memory = self.memory_to_wake(leader).plus(reserved);
        (has.memory.load_with(memory) <= self.config.limits.memory, has.memory.used.plus(memory) <= has.memory.total)
    }

    /// The sleepers that the drain can move only by a restart. The caller wakes them, so that they get their stop signal.
    #[must_use]
    pub fn sleepers_to_restart(&self, now: Time) -> Vec<ContainerId> {
        let can_leave = |leader: &ContainerId| match self.deadline {
            Some(_) => self.is_to_leave(now, leader),
            None => {
                !self.must_stay(leader) && self.unasked_destinations(leader).any(|site| self.is_accepting(now, site))
            }
        };
        let leaders = self.placement.asleep.keys().copied().filter(|id| self.draining && !self.is_follower(id));
        leaders.filter(|id| self.wants_restart(id, &OfferReason::Drain) && can_leave(id)).collect()
    }

    /// Offers a sleeper for which this site has no room.
    pub(super) fn offer_to_wake(&mut self, now: Time, leader: ContainerId) -> Vec<Effect> {
        let Some(has) = self.capacity(now).filter(|_| self.may_offer(now, &leader)) else { return Vec::new() };
        let (cpu, memory) = (has.cpu.load_with(MilliCpu(0)), has.memory.load_with(self.memory_to_wake(&leader)));
        self.offer(now, leader, OfferReason::Overload { cpu, memory }).into_iter().collect()
    }
}
