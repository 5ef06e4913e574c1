//! The members of each group, indexed from the containers' attributes.

use godwit_protocol::group::GroupMember;
use godwit_protocol::{ContainerId, Hash};

use super::State;
use super::trie::Key;

impl State {
    /// A live container's place in a group.
    #[must_use]
    pub fn group(&self, id: &ContainerId) -> Option<GroupMember> {
        GroupMember::of(self.container_attributes(id), self.rules())
    }

    /// The container that offers name in place of this one: its group's leader, or itself.
    #[must_use]
    pub fn leader(&self, id: &ContainerId) -> ContainerId {
        self.group(id).map_or(*id, |group| group.leader)
    }

    /// The containers that move with this one, itself included: first the leader, and last those that share another's network.
    #[must_use]
    pub fn group_members(&self, id: &ContainerId) -> Vec<ContainerId> {
        let leader = self.leader(id);
        let Some(members) = self.extensions.groups.get(&leader) else { return vec![*id] };
        let mut members = Vec::from_iter(members.iter().copied());
        members.sort_by_cached_key(|member| (*member != leader, self.network_provider(member).is_some()));
        members
    }

    /// The member whose network namespace and address a container shares.
    #[must_use]
    pub fn network_provider(&self, id: &ContainerId) -> Option<ContainerId> {
        self.group(id)?.network
    }

    /// The leader of the group that has this name in a [name scope](Self::name_scope).
    #[must_use]
    pub fn group_named(&self, scope: Hash, name: &str) -> Option<ContainerId> {
        let namesakes = self.extensions.group_names.leaves_like(&name_key(name, ContainerId([0; 16])), 8 * Hash::BYTES);
        namesakes.map(|leaf| leaf.key.1).find(|leader| Self::name_scope(self.home(leader).as_ref()) == scope)
    }

    /// Adds a container to the index, once its attributes are in their table.
    pub(crate) fn index_group(&mut self, id: &ContainerId) {
        let Some(GroupMember { leader, name, .. }) = self.group(id) else { return };
        let mut members = self.extensions.groups.get(&leader).cloned().unwrap_or_default();
        members.insert(*id);
        self.extensions.groups.insert(leader, members);
        if leader == *id {
            self.extensions.group_names.insert(name_key(name.as_str(), leader), ());
        }
    }

    /// Takes a whole group out of the index.
    pub(crate) fn unindex_group(&mut self, group: &GroupMember) {
        self.extensions.groups.remove(&group.leader);
        self.extensions.group_names.remove(&name_key(group.name.as_str(), group.leader));
    }
}

fn name_key(name: &str, leader: ContainerId) -> (Hash, ContainerId) {
    (Hash::of(name.as_bytes()), leader)
}
