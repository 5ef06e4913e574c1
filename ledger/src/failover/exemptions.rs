//! The protected containers that run without a fence, because no other site can take them over yet.
//!
//! A takeover needs a checkpoint that an owner has signed, or the copy of a former owner. Neither exists while a container stays at the
//! epoch at which it was protected, and its owner has signed nothing.
//!
//! Invariant: only an unprotected container becomes exempt, so a container of which this site knows nothing is fenced.

use std::collections::BTreeMap;

use godwit_protocol::{ContainerId, Epoch, Millis, SiteId};

use super::{Effect, Failover, Now};
use crate::state::State;

/// The containers that are exempt from the fence, each at one epoch. The host keeps them on disk.
pub type Exemptions = BTreeMap<ContainerId, Epoch>;

/// Whether a container's group is exempt. A confirmed copy overrules an entry, which may come from an old image of the disk.
pub(super) fn covers(exemptions: &Exemptions, state: &State, id: &ContainerId) -> bool {
    let leader = state.leader(id);
    state.container(&leader).is_some_and(|known| exemptions.get(&leader) == Some(&known.epoch))
        && state.succession(&leader).is_none_or(|succession| succession.confirmed.is_none())
}

/// The entries of a container's group. Each member has one, because it may succeed the leader.
fn entries(state: &State, id: &ContainerId) -> Exemptions {
    state.group_members(id).into_iter().filter_map(|member| Some((member, state.container(&member)?.epoch))).collect()
}

/// Drops the entries of containers that have changed their epoch or are gone, and adds those of new members.
pub(super) fn review(exemptions: &mut Exemptions, state: &State) {
    let leaders = exemptions.keys().filter(|id| state.leader(id) == **id && covers(exemptions, state, id));
    *exemptions = leaders.flat_map(|id| entries(state, id)).collect();
}

impl Failover {
    /// Adds the exemptions that the previous process has stored.
    #[must_use]
    pub fn with_exemptions(mut self, exemptions: Exemptions) -> Self {
        self.owner.exemptions = exemptions;
        self
    }

    /// Exempts a local container that has no fence, before its `Protect` is appended. Returns the exemptions to store, or none if
    /// the container is protected already.
    ///
    /// The host gets no [`Effect::Fence`] for that container, and must sign no checkpoint of it before [`Self::end_exemption`].
    pub fn exempt(&mut self, state: &State, container: &ContainerId) -> Option<&Exemptions> {
        let (leader, me) = (state.leader(container), SiteId::from(self.key.verifying_key()));
        if state.container(&leader)?.owner != me || state.protected(&leader).is_some() {
            return None;
        }
        self.owner.exemptions.extend(entries(state, &leader));
        Some(&self.owner.exemptions)
    }

    /// Whether a local container may run without a fence and a lease.
    #[must_use]
    pub fn is_exempt(&self, state: &State, container: &ContainerId) -> bool {
        covers(&self.owner.exemptions, state, container)
    }

    /// Ends the exemption of a leader's group, once `store` has synced the remaining exemptions to disk. Returns the
    /// [`Effect::Fence`] that must be in force before the first checkpoint is signed.
    ///
    /// Nothing changes while less than a third of a lease is left, because that fence would close before the next renewal.
    ///
    /// # Errors
    /// That of `store`. The container then stays exempt.
    pub fn end_exemption<E>(
        &mut self,
        now: Now,
        state: &State,
        leader: ContainerId,
        store: impl FnOnce(&Exemptions) -> Result<(), E>,
    ) -> Result<Option<Effect>, E> {
        let needed = now.uptime.after(Millis(state.lease_time().0 / 3));
        let lease = self.lease(&leader).filter(|lease| needed < lease.until.uptime && self.is_exempt(state, &leader));
        let mut remaining = self.owner.exemptions.clone();
        let Some((lease, epoch)) = lease.zip(remaining.remove(&leader)) else { return Ok(None) };
        review(&mut remaining, state);
        store(&remaining)?;
        self.owner.exemptions = remaining;
        Ok(Some(Effect::Fence(leader, epoch, lease)))
    }
}
