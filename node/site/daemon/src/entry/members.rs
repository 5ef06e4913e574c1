//! Chooses the members of a fleet that get this site's new connections: the fittest, and of those all that are about equally near.

use std::net::Ipv4Addr;

use godwit_api::view::{ContainerState, Health};
use godwit_daemon_core::snapshot::Snapshot;
use godwit_daemon_core::states::StateTable;
use godwit_daemon_core::volume_names;
use godwit_dataplane::detour::Detour;
use godwit_ledger::fleet::Fleet;
use godwit_ledger::state::{Container, State};
use godwit_protocol::container::Kind;
use godwit_protocol::fleet::Rule;
use godwit_protocol::record::fleet::Stage;
use godwit_protocol::site::about_as_near;
use godwit_protocol::{ContainerId, SiteId};

use super::heartbeats::Heartbeats;

/// A member's fitness for new connections, the best first. Only the best that any member has counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Serving,
    /// It is healthy, but is on trial or about to stop.
    Withdrawn,
    /// It has served, and no check has passed or failed since a move or a restart.
    Unchecked,
    /// Its site has just fallen silent, or is restarting Godwit.
    Unheard,
    /// Its site is away, or this one has only just started.
    Away,
    Down,
}

/// A member as this site sees it.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub container: ContainerId,
    pub address: Ipv4Addr,
    pub site: SiteId,
    fitness: Fitness,
    /// None for this site's own member in a fleet of every site or client, which shares with no other.
    round_trip_us: Option<u32>,
}

impl Candidate {
    pub fn is_down(&self) -> bool {
        self.fitness >= Fitness::Away
    }
}

/// The members of a fleet that this site may use, or those of them with one port.
#[derive(Clone, Debug, Default)]
pub(super) struct Candidates(pub Vec<Candidate>);

impl Candidates {
    pub fn of(
        fleet: &Fleet,
        state: &State,
        snapshot: &Snapshot,
        (states, heartbeats): (&StateTable, &Heartbeats),
    ) -> Self {
        // Another site's member has another site's data.
        let is_local = fleet.terms.rule == Rule::EverySite
            && fleet.allows(state, &snapshot.me)
            && !volume_names::of(&fleet.target().release.attributes).is_empty();
        let members = fleet.members.iter().filter_map(|(id, member)| Some((id, member.stage, state.container(id)?)));
        let candidate = |(id, stage, known): (&ContainerId, Stage, &Container)| {
            let (site, peer) = (known.owner, snapshot.observed.sites.get(&known.owner));
            let seen = (states.state(id, known, !heartbeats.is_silent(&site)).0, states.supervision(id, known).0);
            let restarts = known.open.is_some() && known.register.profile.kind == Kind::Stateless;
            let stage = if restarts { Stage::Withdrawn } else { stage };
            let fitness = match fitness(stage, seen) {
                _ if state.recovery(id).is_some() => Fitness::Down,
                last if !snapshot.is_heard(&site) => last.max(Fitness::Away),
                present => present,
            };
            let round_trip_us = match site == snapshot.me {
                true => matches!(fleet.terms.rule, Rule::Replicas(_)).then_some(0),
                false => Some(peer.and_then(|peer| peer.round_trip_us).unwrap_or(u32::MAX)),
            };
            Candidate { container: *id, address: known.register.address.0, site, fitness, round_trip_us }
        };
        Self(members.filter(|(.., known)| !is_local || known.owner == snapshot.me).map(candidate).collect())
    }

    fn best(&self) -> Option<Fitness> {
        self.0.iter().map(|one| one.fitness).min().filter(|best| *best != Fitness::Down)
    }

    /// Whether a member keeps its UDP flows, and the clients that dial its address.
    pub fn is_in_service(&self, one: &Candidate) -> bool {
        one.fitness == Fitness::Unchecked || Some(one.fitness) == self.best()
    }

    pub fn chosen(&self) -> Vec<&Candidate> {
        let best = self.best();
        let fit = || self.0.iter().filter(|one| Some(one.fitness) == best);
        let nearest = fit().map(|one| one.round_trip_us).min().flatten();
        let bound = nearest.map(about_as_near);
        fit().filter(|one| one.round_trip_us <= bound).collect()
    }

    /// The rules for the clients that dial a member which is out of service, or has left.
    pub fn detour(&self, fleet: &Fleet) -> Detour {
        let absent = self.0.iter().filter(|one| !self.is_in_service(one)).map(|one| one.address);
        Detour::Fleet {
            members: self.0.iter().map(|one| one.address).collect(),
            absent: absent.chain(fleet.spares.iter().map(|spare| spare.address.0)).collect(),
            chosen: self.chosen().iter().map(|one| one.address).collect(),
        }
    }
}

fn fitness(stage: Stage, seen: (ContainerState, Option<Health>)) -> Fitness {
    match (seen, stage == Stage::Serving) {
        ((ContainerState::Stopped | ContainerState::Failed, _) | (_, Some(Health::Unhealthy)), _)
        | ((ContainerState::Unknown, _) | (_, Some(Health::Starting)), false) => Fitness::Down,
        ((ContainerState::Unknown, _), true) => Fitness::Unheard,
        ((_, Some(Health::Starting)), true) => Fitness::Unchecked,
        (_, false) => Fitness::Withdrawn,
        (_, true) => Fitness::Serving,
    }
}

#[cfg(test)]
mod tests {
    use super::Fitness::{Down, Serving, Unchecked, Withdrawn};
    use super::*;

    fn chosen(members: &[(Fitness, Option<u32>)]) -> Vec<u8> {
        let candidate = |(n, &(fitness, round_trip_us))| Candidate {
            container: ContainerId([n; 16]),
            address: [10, 0, 0, n].into(),
            site: SiteId([n; 32]),
            fitness,
            round_trip_us,
        };
        Candidates((0..).zip(members).map(candidate).collect()).chosen().iter().map(|one| one.container.0[0]).collect()
    }

    #[test]
    fn health_comes_before_distance_and_equally_near_members_share() {
        assert_eq!(chosen(&[(Serving, Some(1)), (Serving, None), (Serving, None)]), [1, 2]);
        assert_eq!(
            chosen(&[(Withdrawn, None), (Serving, Some(400)), (Serving, Some(900)), (Serving, Some(30_000))]),
            [1, 2]
        );
        assert_eq!(chosen(&[(Down, None), (Unchecked, Some(u32::MAX))]), [1]);
        assert_eq!(chosen(&[(Down, None)]), [0; 0]);
    }
}
