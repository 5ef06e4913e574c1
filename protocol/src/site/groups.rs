//! Presents a group to the policies and handoffs as one container: its leader, with the sums of all members.

use alloc::collections::BTreeSet;

use super::{Known, Site, Use};
use crate::container::Profile;
use crate::event::Event;
use crate::group::GroupMember;
use crate::id::{ClientId, ContainerId};
use crate::units::Millis;

impl Site {
    pub(super) fn group(&self, container: &ContainerId) -> Option<GroupMember> {
        GroupMember::of(self.container_attributes(container), self.versions.ledger.rules)
    }

    /// The container that offers name in place of this one: its group's leader, or itself.
    pub(super) fn leader(&self, container: &ContainerId) -> ContainerId {
        self.group(container).map_or(*container, |group| group.leader)
    }

    pub(super) fn is_follower(&self, container: &ContainerId) -> bool {
        self.leader(container) != *container
    }

    /// A container and, if it leads a group, its followers.
    pub(super) fn group_members<'a>(&'a self, leader: &ContainerId) -> impl Iterator<Item = ContainerId> + use<'a> {
        let followers = self.followers.range((*leader, ContainerId([0; 16]))..=(*leader, ContainerId([0xff; 16])));
        core::iter::once(*leader).chain(followers.map(|(_, id)| *id))
    }

    fn known_members<'a>(&'a self, leader: &ContainerId) -> impl Iterator<Item = &'a Known> + use<'a> {
        self.group_members(leader).filter_map(|id| self.containers.get(&id))
    }

    /// The clients of a container and of its followers.
    pub(super) fn clients_of(&self, leader: &ContainerId) -> BTreeSet<ClientId> {
        self.known_members(leader).flat_map(|known| known.register.clients.iter().copied()).collect()
    }

    /// A container's profile. A leader's has its group's resources, and the tightest time limits of any member.
    pub(super) fn profile(&self, leader: &ContainerId) -> Option<Profile> {
        self.known_members(leader).map(|known| known.register.profile).reduce(|sum, one| Profile {
            cpu: sum.cpu.plus(one.cpu),
            memory: sum.memory.plus(one.memory),
            gpu: sum.gpu.saturating_add(one.gpu),
            max_delay_ms: sum.max_delay_ms.min(one.max_delay_ms),
            max_downtime_ms: tighter(sum.max_downtime_ms, one.max_downtime_ms),
            max_dependency_ms: tighter(sum.max_dependency_ms, one.max_dependency_ms),
            ..sum
        })
    }

    /// The measured use of a container and its followers; none if none of them runs here.
    pub(super) fn usage(&self, leader: &ContainerId) -> Option<Use> {
        let measured = &self.load.as_ref()?.containers;
        self.group_members(leader).filter_map(|id| measured.get(&id).copied()).reduce(|sum, one| Use {
            cpu: sum.cpu.plus(one.cpu),
            memory: sum.memory.plus(one.memory),
            layer: sum.layer.plus(one.layer),
        })
    }

    /// Whether a handoff of `moved` may touch a container. A retired container may have led any group, and its late
    /// cleanup would delete that group's new copy.
    pub(super) fn may_concern(&self, moved: &ContainerId, container: &ContainerId) -> bool {
        moved == container
            || self.group(container).is_some_and(|group| group.leader == *moved || !self.containers.contains_key(moved))
    }

    pub(super) fn index_followers(&mut self) {
        let tagged = self.versions.ledger.containers.keys();
        self.followers = tagged.map(|id| (self.leader(id), *id)).filter(|(leader, id)| leader != id).collect();
    }

    /// Updates the index of followers. Runs before the event changes the containers' attributes.
    pub(super) fn note_group(&mut self, event: &Event) {
        let (id, new) = match event {
            Event::ContainerTagged { container, attributes } => {
                (*container, GroupMember::of(attributes, self.versions.ledger.rules))
            }
            Event::Retired { container, .. } => (*container, None),
            _ => return,
        };
        let leader = self.leader(&id);
        if self.followers.remove(&(leader, id)) {
            // A smaller group, or other constraints, may find bidders, so the backoff ends.
            self.known(leader, |known| known.tried = None);
        }
        self.followers.extend(new.filter(|group| group.leader != id).map(|group| (group.leader, id)));
    }
}

/// The lower of two time limits, of which 0 means none.
fn tighter(one: Millis, other: Millis) -> Millis {
    [one, other].into_iter().filter(|limit| limit.0 > 0).min().unwrap_or(Millis(0))
}
