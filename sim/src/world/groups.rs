//! Groups: followers join and leave at any time, and a checker follows their owners by the ledger's events alone.
//!
//! A simulated engine moves a group as one copy, its leader's, so the checkers of copies hold for the whole group.

use std::collections::BTreeMap;

use godwit_ledger::replica::Commit;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::container::Profile;
use godwit_protocol::group::GroupMember;
use godwit_protocol::operator::{Home, Mandate};
use godwit_protocol::record::register::{Register, Retire};
use godwit_protocol::{Address, ContainerId, Event, Message, MilliCpu, OfferId, Signed, SiteId, Verified};

use super::found::key;
use super::{World, container};
use crate::check::Violation;
use crate::host::FOLLOWER_MEMORY;
use crate::marks::Mark;

/// The groups as the ledger's events describe them.
#[derive(Debug, Default)]
pub(super) struct Groups {
    /// Each follower's leader.
    leaders: BTreeMap<ContainerId, ContainerId>,
    /// The container of each open offer.
    offered: BTreeMap<OfferId, ContainerId>,
    /// The number of followers that sites have tried to register.
    tried: u16,
}

impl World {
    /// Every other container leads a group, in half of the runs.
    pub(super) fn led_group(&self, id: &ContainerId) -> Option<GroupMember> {
        let has_groups = self.plan.seed / 100 % 2 == 1 && !self.plan.works_alone() && !self.plan.has_fleets();
        let leads = has_groups && (0..self.plan.containers).step_by(2).any(|index| container(index) == *id);
        leads.then(|| GroupMember { name: Text::clipped(&id.to_string()), leader: *id, network: None })
    }

    /// The home of a member. One operator has all groups, so that followers can join at any site. Its sites give no commands.
    pub(super) fn group_home(&self, site: SiteId) -> Home {
        let mandate = Signed::sign(&self.mesh, &key(b"groups", 0), Mandate { site, commands: false });
        Home { site, mandate: mandate.ok().map(Verified::into_signed), tenant: None }
    }

    /// Whether a leader has no follower yet. Its owner waits with the protection, after which it adds none.
    pub(super) fn awaits_follower(&self, id: &ContainerId) -> bool {
        self.led_group(id).is_some() && self.now < self.until && self.witness.state().group_members(id).len() == 1
    }

    /// Runs each second: a site adds or removes a follower of its groups, whether or not they are moving.
    pub(super) fn tend_groups(&mut self, at: usize) -> Result<(), Violation> {
        let (state, site) = (self.witness.state(), self.hosts[at].id);
        let owned = state.containers().filter(|(_, known)| known.owner == site && self.now < self.until);
        for group in owned.filter_map(|(id, _)| self.led_group(id)).collect::<Vec<_>>() {
            let members = self.witness.state().group_members(&group.leader);
            let message = match members.len() {
                2.. if !self.dice.chance(2_000) => None,
                4.. => Some(Message::Retire(Retire { container: *self.dice.pick(&members[1..]) })),
                // The checkers expect a confirmed checkpoint to stay, and a new member voids it.
                _ if self.witness.state().protected(&group.leader).is_some() => None,
                _ => self.follower(site, group),
            };
            message.map_or(Ok(()), |message| self.write(at, message))?;
        }
        Ok(())
    }

    /// The registration of a new follower. Every other one shares its leader's address.
    fn follower(&mut self, site: SiteId, group: GroupMember) -> Option<Message> {
        self.groups.tried = self.groups.tried.checked_add(1)?;
        let (state, [high, low]) = (self.witness.state(), self.groups.tried.to_be_bytes());
        let (leading, mut id) = (state.container(&group.leader)?.register.clone(), group.leader);
        id.0[..3].copy_from_slice(&[low, high, 0xf0]);
        let network = low.is_multiple_of(2).then_some(group.leader);
        let register = Register {
            container: id,
            name: Text::clipped(&id.to_string()),
            profile: Profile { cpu: MilliCpu(10), memory: FOLLOWER_MEMORY, ..leading.profile },
            address: if network.is_some() {
                leading.address
            } else {
                Address([10, 77, 0x80 + high % 0x70, low].into())
            },
            clients: List::default(),
            image: leading.image,
        };
        let attributes = state.container_attributes(&group.leader).clone();
        let attributes = attributes.with(&self.group_home(site));
        Some(Message::Register(register).with_attributes(attributes.with(&GroupMember { network, ..group })))
    }

    /// No follower is offered, none joins or leaves during an offer, and after each block all are with their leader.
    pub(super) fn check_groups(&mut self, commit: &Commit) -> Result<(), Violation> {
        for event in &commit.events {
            let Groups { leaders, offered, .. } = &mut self.groups;
            let mut changed = None;
            match event {
                Event::ContainerTagged { container, attributes } if !leaders.contains_key(container) => {
                    changed = attributes.get().map(|its: GroupMember| its.leader).filter(|id| id != container);
                    leaders.extend(changed.map(|leader| (*container, leader)));
                }
                Event::Retired { container, .. } => changed = leaders.remove(container),
                Event::Opened { body, .. } if leaders.contains_key(&body.container) => {
                    return Err(Violation(format!("the follower {:?} is offered alone", body.container)));
                }
                Event::Opened { offer, body, .. } => drop(offered.insert(*offer, body.container)),
                Event::Closed { offer, .. } | Event::Ended { offer, .. } | Event::Returned { offer, .. } => {
                    offered.remove(offer);
                }
                Event::Followed { leader, .. } if commit.state.takeover(leader).is_some() => {
                    self.mark(Mark::GroupTakenOver);
                }
                Event::Followed { .. } => self.mark(Mark::GroupMoved),
                _ => {}
            }
            if let Some(leader) = changed.filter(|leader| self.groups.offered.values().any(|id| id == leader)) {
                return Err(Violation(format!("the group of {leader:?} changes during its offer")));
            }
        }
        let place = |id: &ContainerId| commit.state.container(id).map(|known| (known.owner, known.open));
        let apart = self.groups.leaders.iter().find(|(follower, leader)| place(follower) != place(leader));
        apart.map_or(Ok(()), |(follower, leader)| Err(Violation(format!("{follower:?} is apart from {leader:?}"))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::marks::Marks;
    use crate::plan::Plan;

    #[test]
    fn a_group_stays_whole_whatever_goes_wrong() {
        let mut marks = Marks::default();
        // These seeds have groups.
        for seed in (100..136).step_by(3) {
            let mut world = World::new(Plan { protected: seed % 2 == 0, ..Plan::drawn(seed) }, false);
            assert_eq!(world.go(), Ok(()), "seed {seed}");
            marks.add(&world.summary.marks);
        }
        assert!(marks.count(Mark::GroupMoved) > 0 && marks.count(Mark::GroupTakenOver) > 0, "{marks:?}");
    }
}
