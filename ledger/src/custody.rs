//! Derives from a ledger's blocks which sites were given a container's memory or files. This implements `godwit custody`.
//!
//! Non-goal: what a site did with its copy. The ledger shows when a site had to delete one, and cannot show that it did.

use std::collections::{BTreeMap, BTreeSet};

use godwit_protocol::group::GroupMember;
use godwit_protocol::operator::Home;
use godwit_protocol::record::register::Register;
use godwit_protocol::version::CONSTRAINT_RULES;
use godwit_protocol::{ContainerId, Event, Message, OfferId, OperatorId, RecordId, SiteId, Time};
use serde::Serialize;

use crate::block::Block;
use crate::rules::Applied;
use crate::state::{Phase, State};

/// The history of one container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Custody {
    /// The container's id.
    pub container: ContainerId,
    /// Its name.
    pub name: String,
    /// Its tenant.
    pub tenant: Option<String>,
    /// The periods in the order of their beginnings.
    pub periods: Vec<Period>,
    /// Its offers that were open at some time in the last block.
    #[serde(skip)]
    offers: Vec<OfferId>,
    /// Its group's leader, or itself.
    #[serde(skip)]
    leader: ContainerId,
}

/// The time for which a site had one role under one operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Period {
    /// The site.
    pub site: SiteId,
    /// The site's name.
    pub site_name: String,
    /// The site's operator, if the ledger has its mandate.
    pub operator: Option<OperatorId>,
    /// The reason why the site had the container.
    pub role: CustodyRole,
    /// The block that began the period.
    pub from: Boundary,
    /// The block that ended it; none if it lasts.
    pub to: Option<Boundary>,
}

/// The reason why a site had a container's memory or files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum CustodyRole {
    /// It had won an offer, so that the source served it.
    Winner,
    /// It owned the container.
    Owner,
    /// It had lost the container by a handoff or takeover, and had yet to end its copy.
    FormerOwner,
    /// It had the container's checkpoints.
    Standby,
}

/// A block at which a period begins or ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Boundary {
    /// The block's height.
    pub height: u64,
    /// The block's time.
    pub time_ms: Time,
    /// The records that caused the change.
    pub records: Vec<CitedRecord>,
}

/// A record that `godwit prove` can prove.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct CitedRecord {
    /// Its id.
    pub record: RecordId,
    /// Its kind, as `godwit log` names it.
    pub kind: &'static str,
}

/// Follows the containers that a predicate selects, block by block from the genesis.
#[derive(Debug)]
pub struct CustodyTracker<F> {
    selects: F,
    found: Vec<Custody>,
    /// Each site's last name and operator, which outlast its membership.
    sites: BTreeMap<SiteId, (String, Option<OperatorId>)>,
}

impl CustodyRole {
    /// Its name in JSON and in tables.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Winner => "winner",
            Self::Owner => "owner",
            Self::FormerOwner => "former-owner",
            Self::Standby => "standby",
        }
    }
}

impl<F: Fn(&Register) -> bool> CustodyTracker<F> {
    /// A tracker before the first block.
    pub const fn new(selects: F) -> Self {
        Self { selects, found: Vec::new(), sites: BTreeMap::new() }
    }

    /// Takes the next block.
    pub fn follow(&mut self, block: &Block, applied: &Applied) {
        for record in block.records.iter() {
            let message = &record.body.message;
            let Message::Register(register) = message.untagged() else { continue };
            let home = message.attributes().get::<Home>();
            // Before rules 3 a site shows its mandate only when it registers a container.
            self.sites.entry(record.author).or_default().1 =
                home.as_ref().and_then(|its| Some(its.mandate.as_ref()?.author));
            let is_followed = self.found.iter().any(|its| its.container == register.container && its.is_open());
            if (self.selects)(register) && !is_followed {
                let (name, tenant) = (register.name.to_string(), home.and_then(|home| Some(home.tenant?.to_string())));
                self.found.push(Custody {
                    container: register.container,
                    name,
                    tenant,
                    periods: Vec::new(),
                    offers: Vec::new(),
                    leader: register.container,
                });
            }
        }
        let (state, sites) = (&applied.state, &mut self.sites);
        let mut describe = |site: SiteId| {
            let known = sites.entry(site).or_default();
            if let Some(member) = state.member(&site) {
                let is_declared = state.rules() >= CONSTRAINT_RULES && state.declaration(&site).is_some();
                *known = (member.name.to_string(), if is_declared { state.operator_of(&site) } else { known.1 });
            }
            known.clone()
        };
        for custody in self.found.iter_mut().filter(|custody| custody.is_open()) {
            custody.follow(block, applied, &mut describe);
        }
    }

    /// The selected containers, in the order of their registration.
    #[must_use]
    pub fn finish(self) -> Vec<Custody> {
        self.found
    }
}

impl Custody {
    fn is_open(&self) -> bool {
        self.periods.is_empty() || self.periods.iter().rev().any(|period| period.to.is_none())
    }

    fn follow(
        &mut self,
        block: &Block,
        applied: &Applied,
        describe: &mut impl FnMut(SiteId) -> (String, Option<OperatorId>),
    ) {
        // A role may begin and end within one block, so the events count beside the state.
        let begun: Vec<_> =
            applied.events.iter().filter_map(|event| self.role_from(event, block.header.rules)).collect();
        let lasting = roles(&applied.state, self.container);
        for (role, site) in begun.into_iter().chain(lasting.iter().copied()) {
            let (site_name, operator) = describe(site);
            let is_it = |its: &Period| its.to.is_none() && (its.role, its.site, its.operator) == (role, site, operator);
            if !self.periods.iter().rev().any(is_it) {
                let mut from = self.boundary(block, applied, site);
                // An award is derived, and has no record of its own.
                let offer = self.offers.last().filter(|_| role == CustodyRole::Winner);
                let offer = offer.map(|offer| CitedRecord { record: RecordId(offer.0), kind: "offer" });
                from.records.splice(0..0, offer);
                self.periods.push(Period { site, site_name, operator, role, from, to: None });
            }
        }
        for index in 0..self.periods.len() {
            let Period { role, site, operator, to: None, .. } = self.periods[index] else { continue };
            if !lasting.contains(&(role, site)) || describe(site).1 != operator {
                self.periods[index].to = Some(self.boundary(block, applied, site));
            }
        }
        self.offers.retain(|offer| applied.state.offer(offer).is_some());
    }

    /// The role that an event gives to a site. Also notes the container's leader and new offers.
    fn role_from(&mut self, event: &Event, rules: u16) -> Option<(CustodyRole, SiteId)> {
        match event {
            Event::ContainerTagged { container, attributes } if *container == self.container => {
                self.leader = GroupMember::of(attributes, rules).map_or(*container, |group| group.leader);
                None
            }
            Event::Retired { container, .. } if *container == self.container => {
                self.leader = *container;
                None
            }
            Event::Opened { offer, body, .. } if body.container == self.leader => {
                self.offers.push(*offer);
                None
            }
            Event::Awarded { offer, award } if self.offers.contains(offer) => {
                Some((CustodyRole::Winner, award.winner(1)?))
            }
            Event::Passed { offer, winner, .. } if self.offers.contains(offer) => Some((CustodyRole::Winner, *winner)),
            Event::Registered { owner, register: Register { container, .. } }
            | Event::Received { container, owner, .. }
            | Event::TakenOver { container, owner, .. }
            | Event::PassedOn { container, owner, .. }
            | Event::Followed { container, owner, .. }
                if *container == self.container =>
            {
                Some((CustodyRole::Owner, *owner))
            }
            Event::StandbyAppointed { container, standby } if *container == self.leader => {
                Some((CustodyRole::Standby, *standby))
            }
            _ => None,
        }
    }

    /// Cites a block's records about this container, or without any, those about members and operators.
    fn boundary(&self, block: &Block, applied: &Applied, site: SiteId) -> Boundary {
        let cite = |is_cause: &dyn Fn(SiteId, &Message) -> bool| -> Vec<CitedRecord> {
            let records = block.records.iter().zip(&applied.records);
            let causes = records.filter(|(record, _)| is_cause(record.author, record.body.message.untagged()));
            causes.map(|(record, id)| CitedRecord { record: *id, kind: record.body.message.name() }).collect()
        };
        let mut records = cite(&|author, message| match message {
            Message::Register(register) => register.container == self.container,
            Message::Retire(retire) => retire.container == self.container,
            Message::Failover(record) => {
                record.change.container().is_some_and(|id| id == self.container || id == self.leader)
            }
            Message::Trust(record) => record.change.container() == Some(self.container),
            Message::Bid(_) | Message::Decline(_) if author != site => false,
            other => other.offer().is_some_and(|offer| self.offers.contains(&offer)),
        });
        if records.is_empty() {
            records =
                cite(&|_, message| matches!(message, Message::Membership(_) | Message::Amend(_) | Message::Trust(_)));
        }
        Boundary { height: applied.state.height().0, time_ms: applied.state.time(), records }
    }
}

/// The sites that have a container's memory or files in a state.
fn roles(state: &State, id: ContainerId) -> BTreeSet<(CustodyRole, SiteId)> {
    let known = state.container(&id);
    let auction = known.and_then(|known| state.offer(&known.open?)).filter(|auction| auction.phase != Phase::Received);
    let standbys = state.holders(&state.leader(&id)).into_iter().filter(|holder| holder.term.is_some());
    let lost = state.leftovers().filter(|leftover| leftover.container == id).map(|leftover| leftover.site);
    let mut roles = BTreeSet::from_iter(known.map(|known| (CustodyRole::Owner, known.owner)));
    roles.extend(auction.and_then(|auction| Some((CustodyRole::Winner, auction.winner()?))));
    roles.extend(standbys.map(|holder| (CustodyRole::Standby, holder.site)));
    roles.extend(lost.chain(state.frozen_source(&id)).map(|site| (CustodyRole::FormerOwner, site)));
    roles
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use godwit_protocol::record::failover::FailoverChange::{Evicted, Suspect};

    use super::*;
    use crate::audit::Auditor;
    use crate::genesis::VersionedGenesis;
    use crate::testing::failover::{checkpoint, protected, takeover};
    use crate::testing::{Mesh, bid, container, decline, done, site};

    /// Each period of container 1, with the kinds of its first and last records.
    fn periods(mesh: &Mesh) -> Vec<String> {
        let genesis = VersionedGenesis { rules: mesh.state.rules(), body: mesh.genesis.clone() };
        let mut tracker = CustodyTracker::new(|register: &Register| register.container == container(1));
        let (auditor, blocks) =
            (Auditor::founded(&genesis).unwrap(), mesh.chain.iter().cloned().map(Ok::<_, Infallible>));
        auditor.replay(blocks, &mut |_| (), &mut |block, applied| tracker.follow(block, applied)).unwrap();
        let line = |one: &Period| {
            let to = one.to.as_ref().map_or("", |to| to.records.last().unwrap().kind);
            format!("{} {} {}..{to}", one.site_name, one.role.name(), one.from.records[0].kind)
        };
        tracker.finish()[0].periods.iter().map(line).collect()
    }

    #[test]
    fn a_winner_that_declines_in_the_block_of_its_award_is_listed_and_a_mere_bidder_is_not() {
        // Under these rules the loads alone rank the bids.
        let mut mesh = Mesh::founded_at(1);
        let offer = mesh.offered(1);
        let records = [(1, bid(offer, 0)), (2, bid(offer, 400)), (3, bid(offer, 900)), (1, decline(offer, 1))];
        let records = records.map(|(by, message)| mesh.sign(by, message));
        mesh.commit(records.into());
        mesh.say(2, mesh.receipt(offer, 2, 2));
        mesh.say(2, done(offer));
        mesh.received(2);
        let expected = [
            "site-0 owner register..receipt",
            "site-1 winner offer..decline",
            "site-2 winner offer..receipt",
            "site-2 owner receipt..",
            "site-0 former-owner receipt..done",
        ];
        assert_eq!(periods(&mesh), expected);
    }

    #[test]
    fn a_lost_owner_is_listed_until_it_has_ended_its_copy() {
        let mut mesh = protected();
        let copy = checkpoint(&mesh, 0);
        mesh.say(1, Suspect { site: site(0) }.into());
        mesh.say(1, takeover(&mesh, &copy, &[1, 2, 3]));
        mesh.say(0, Evicted { container: container(1) }.into());
        let expected = [
            "site-0 owner register..takeover",
            "site-1 standby standby-bid..takeover",
            "site-1 owner takeover..",
            "site-0 former-owner takeover..evicted",
        ];
        assert_eq!(periods(&mesh), expected);
    }
}
