//! Simulates the operators' joint decisions: membership changes and reclaims.

use ed25519_dalek::SigningKey;
use godwit_ledger::block::is_quorum;
use godwit_protocol::bounded::List;
use godwit_protocol::record::abort::{Reclaim, ReclaimApproval};
use godwit_protocol::record::membership::{Change, Membership, Proposal, Role, Rotation};
use godwit_protocol::{Message, Millis, OfferId, Signable, Signed, SiteId};

use super::{Happening, World};
use crate::check::Violation;
use crate::host::RETAINED;
use crate::marks::Mark;
use crate::plan::{FEWEST, tolerated};

use super::found::member;

/// After what operators look whether a change is in force, and try again.
const AGAIN: Millis = Millis(4_000);

impl World {
    /// A member becomes a validator or ceases to be one, if the mesh can bear its faults afterwards.
    pub(super) fn change_validators(&mut self) {
        let at = self.dice.index(self.hosts.len());
        let id = self.hosts[at].id;
        let Some(known) = self.witness.state().member(&id) else { return };
        let votes = known.role == Role::Validator;
        let change = Change::Put(member(&self.hosts[at], !votes));
        if self.bears(&self.validators_after(&change), None) && !self.hosts[at].is_lost {
            self.put(Millis(0), Happening::Reform(Box::new(change)));
        }
    }

    /// A member leaves the mesh in the middle of a handoff, which it may finish. Later it is admitted again.
    pub(super) fn dismiss(&mut self) {
        let state = self.witness.state();
        let parties = state.offers().flat_map(|(_, auction)| [Some(auction.source), auction.winner()]).flatten();
        let is_member = |site: &SiteId| state.member(site).is_some_and(|member| member.role == Role::Member);
        let members: Vec<SiteId> = parties.filter(is_member).collect();
        if !members.is_empty() {
            let site = *self.dice.pick(&members);
            self.put(Millis(0), Happening::Reform(Box::new(Change::Remove(site))));
        }
    }

    fn readmit(&mut self, site: SiteId) {
        let Some(at) = self.place(&site) else { return };
        let (back, after) = (Change::Put(member(&self.hosts[at], false)), self.dice.span(5_000..40_000));
        self.put(after, Happening::Reform(Box::new(back)));
    }

    /// A site is to go on under another key.
    pub(super) fn change_key(&mut self, at: usize) {
        let (key, host) = (SigningKey::from_bytes(&self.dice.bytes()), &mut self.hosts[at]);
        if !host.is_sound() || host.next_key.is_some() {
            return;
        }
        let rotation = Signed::sign(&self.mesh, &key, Rotation { old: host.id }).expect("small").into_signed();
        host.next_key = Some(key);
        self.put(Millis(0), Happening::Reform(Box::new(Change::Rotate(rotation))));
    }

    /// A site starts under the key that the ledger knows it by now. To the others it is another site.
    pub(super) fn rotate(&mut self, at: usize) -> Result<(), Violation> {
        let state = self.witness.state_at(self.hosts[at].disk.height);
        let Some(old) = self.hosts[at].rotate(state) else { return Ok(()) };
        self.mark(Mark::Rotated);
        let new = self.hosts[at].id;
        self.say(|| format!("         site {at} is {new:?} and no longer {old:?}"));
        self.places.insert(new, at);
        for other in self.others(at) {
            if self.links.learn(other, at, false) {
                self.tell_connection(other, old, false)?;
            }
        }
        Ok(())
    }

    /// Nobody holds this key any more: its site has another by now, or will have as soon as it sees it.
    fn has_gone(&self, site: SiteId) -> bool {
        let host = self.place(&site).map(|at| &self.hosts[at]);
        host.is_some_and(|host| host.id != site || host.is_renewed_in(self.witness.state()))
    }

    /// Whether the mesh goes on with these validators, whatever its faulty sites do, and one more that would be lost.
    fn bears(&self, validators: &[SiteId], lost: Option<usize>) -> bool {
        let more = lost.is_some_and(|lost| validators.iter().any(|site| self.hosts[lost].is_known_as(*site)));
        if self.plan.works_alone() {
            let spare = self.witness.state().quorum().spare();
            return !self.lost_quorum.is_under_way() && self.faulty_among(validators) + usize::from(more) <= spare;
        }
        validators.len() >= FEWEST && self.faulty_among(validators) + usize::from(more) <= tolerated(validators.len())
    }

    /// Whether the mesh bears the loss of a site: as it is, and after any change that is approved of and may yet be decided.
    pub(super) fn bears_loss_of(&self, at: usize) -> bool {
        let epoch = self.witness.state().membership_epoch();
        let may_come = self.approved.iter().filter(|(in_epoch, _)| *in_epoch == epoch);
        self.bears(self.witness.state().validators(), Some(at))
            && may_come.map(|(_, change)| self.validators_after(change)).all(|after| self.bears(&after, Some(at)))
    }

    fn validators_after(&self, change: &Change) -> Vec<SiteId> {
        let mut after = self.witness.state().validators().to_vec();
        match change {
            Change::Put(member) => {
                after.retain(|validator| *validator != member.site);
                after.extend((member.role == Role::Validator).then_some(member.site));
            }
            Change::Remove(site) => after.retain(|validator| validator != site),
            Change::Rotate(_) => {}
        }
        after
    }

    /// A change that enough validators approve of is submitted until it is in force or no longer makes sense.
    pub(super) fn reform(&mut self, change: Box<Change>) -> Result<(), Violation> {
        let state = self.witness.state();
        // Another change may have undone it since, and the two would undo each other for ever.
        let was_committed = self.reformed.iter().any(|(at, done)| self.now.since(*at) <= AGAIN && *done == *change);
        let is_moot = match &*change {
            Change::Put(wanted) => state.member(&wanted.site) == Some(wanted) || self.has_gone(wanted.site),
            Change::Rotate(rotation) => state.member(&rotation.body.old).is_none(),
            Change::Remove(site) if was_committed || state.member(site).is_none() => {
                self.readmit(*site);
                return Ok(());
            }
            Change::Remove(_) => false,
        };
        if is_moot || was_committed || !self.bears(&self.validators_after(&change), None) {
            return Ok(());
        }
        let epoch = state.membership_epoch();
        let proposal = Proposal { epoch, change: (*change).clone() };
        let approvals = List::first(self.approvals(&proposal));
        self.approved.retain(|(at, _)| *at == epoch);
        if !self.approved.iter().any(|(_, approved)| *approved == *change) {
            self.approved.push((epoch, (*change).clone()));
        }
        self.put(AGAIN, Happening::Reform(change));
        self.submit_as_validator(Message::Membership(Membership { proposal, approvals }))
    }

    /// An archive waits for a block that no site on its side of a wall keeps any more: its operator lets it keep fewer.
    pub(super) fn look_after_archives(&mut self) -> Result<(), Violation> {
        for at in 0..self.hosts.len() {
            let next = self.hosts[at].disk.height.next();
            let waits = self.hosts[at].retain.is_none() && next <= self.witness.height();
            let serves = |other: usize| {
                self.hosts[other].keeps(next) && self.links.is_behind_wall(other) == self.links.is_behind_wall(at)
            };
            if waits && !(0..self.hosts.len()).any(serves) {
                self.hosts[at].retain = Some(RETAINED);
                if self.hosts[at].is_up() {
                    self.restart(at)?;
                }
            }
        }
        Ok(())
    }

    /// What a faulty site has taken over and does not give back is reclaimed, after a time.
    pub(super) fn look_after_the_stuck(&mut self) {
        let sound = |site: SiteId| self.place(&site).is_some_and(|at| self.hosts[at].is_sound());
        let stuck: Vec<(OfferId, SiteId)> = self
            .witness
            .state()
            .offers()
            .filter(|(_, auction)| sound(auction.source))
            .filter_map(|(id, _)| Some((*id, self.witness.state().taker(id).filter(|winner| !sound(*winner))?)))
            .collect();
        for (offer, taker) in stuck {
            let after = self.dice.span(5_000..30_000);
            self.put(after, Happening::Reclaim(offer, taker));
        }
    }

    pub(super) fn reclaim(&mut self, offer: OfferId, taker: SiteId) -> Result<(), Violation> {
        let Some(auction) = self.witness.state().offer(&offer) else { return Ok(()) };
        let Some(known) = self.witness.state().container(&auction.body.container) else { return Ok(()) };
        let Some(source) = self.place(&auction.source).filter(|_| self.witness.state().taker(&offer) == Some(taker))
        else {
            return Ok(());
        };
        let approvals = List::first(self.approvals(&ReclaimApproval { offer, epoch: known.epoch }));
        self.write(source, Message::Reclaim(Reclaim { offer, approvals }))
    }

    /// The signatures of as many sound validators as it takes.
    pub(super) fn approvals<T: Signable<Author = SiteId> + Clone>(&self, body: &T) -> Vec<Signed<T>> {
        let validators = self.witness.state().validators();
        let needed = (0..=validators.len()).find(|votes| is_quorum(*votes, validators.len())).unwrap_or(0);
        self.hosts
            .iter()
            .filter(|host| host.is_sound() && validators.contains(&host.id))
            .take(needed)
            .map(|host| Signed::sign(&self.mesh, &host.key, body.clone()).expect("small").into_signed())
            .collect()
    }

    pub(super) fn submit_as_validator(&mut self, message: Message) -> Result<(), Violation> {
        let validators = self.witness.state().validators();
        let able = |host: &crate::host::Host| host.is_sound() && host.is_up() && validators.contains(&host.id);
        let able: Vec<usize> = (0..self.hosts.len()).filter(|at| able(&self.hosts[*at])).collect();
        if able.is_empty() {
            return Ok(());
        }
        let at = *self.dice.pick(&able);
        self.write(at, message)
    }
}

#[cfg(test)]
mod tests {
    use godwit_ledger::state::Phase;

    use super::*;
    use crate::plan::{Faults, Plan};

    /// Both ends notice at once whether they are connected.
    fn connect(world: &mut World, site: usize, others: &[usize], connected: bool) {
        for other in others {
            for (from, to) in [(site, *other), (*other, site)] {
                world.links.block(from, to, !connected);
            }
            for (at, far) in [(site, *other), (*other, site)] {
                world.notice(at, far).expect("no promise is broken");
            }
        }
    }

    /// It is cut off just before it sees that a container is its own, and then first meets a site that knows only that.
    #[test]
    fn who_was_only_cut_off_does_not_run_what_was_reclaimed_meanwhile() {
        let mut world = World::new(Plan { sites: 6, ..Plan::new(7, Faults::NONE) }, false);
        // Whoever comes back fetches blocks, not a state.
        world.hosts.iter_mut().for_each(|host| host.retain = None);
        let run = |world: &mut World, ms: u64| {
            let end = world.now.after(Millis(ms));
            world.run_until(end).expect("no promise is broken");
        };
        let unaware = (0..60_000).find_map(|_| {
            run(&mut world, 1);
            world.witness.state().offers().find_map(|(id, auction)| {
                let (source, target) = (world.place(&auction.source)?, world.place(&auction.receiver()?)?);
                let seen = world.witness.state_at(world.hosts[target].disk.height).offer(id)?;
                (seen.phase < Phase::Received).then_some((*id, source, target))
            })
        });
        let (offer, source, target) = unaware.expect("some target is not the first to see its receipt");
        // From now on nobody wants anything else.
        world.until = world.now;
        let behind = (0..6).rfind(|at| ![source, target].contains(at)).expect("there are others");

        let others = world.others(target);
        connect(&mut world, target, &others, false);
        run(&mut world, 1_000);
        let others = world.others(behind);
        connect(&mut world, behind, &others, false);
        let seen = world.witness.state_at(world.hosts[behind].disk.height).offer(&offer);
        assert!(seen.is_some_and(|auction| auction.phase == Phase::Received));
        world.reclaim(offer, world.hosts[target].id).expect("no promise is broken");
        run(&mut world, 10_000);
        assert!(world.witness.state().offer(&offer).is_none(), "it is not given back");

        connect(&mut world, target, &[behind], true);
        run(&mut world, 10_000);
        assert_eq!(world.go(), Ok(()));
    }

    /// Else the simulator takes more votes away than the mesh bears, and blames the mesh.
    #[test]
    fn who_is_lost_counts_as_lost_by_the_key_that_it_was_to_have() {
        let mut world = World::new(Plan::new(7, Faults::NONE), false);
        let mut validators = world.witness.state().validators().to_vec();
        let [renewed, other] = [0, 1].map(|n| world.place(&validators[n]).expect("a founder"));
        let key = SigningKey::from_bytes(&[9; 32]);
        validators[0] = key.verifying_key().into();
        world.hosts[renewed].next_key = Some(key);
        for (lost, one_more) in [(renewed, other), (other, renewed)] {
            world.hosts[lost].is_lost = true;
            assert!(world.bears(&validators, None) && !world.bears(&validators, Some(one_more)));
            world.hosts[lost].is_lost = false;
        }
    }
}
