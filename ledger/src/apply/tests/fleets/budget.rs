//! The replicas that a fleet can spare.

use godwit_protocol::fleet::Rule;
use godwit_protocol::record::fleet::FleetChange::Claim;
use godwit_protocol::record::fleet::Verdict;
use godwit_protocol::{ContainerId, Message};

use super::{filled, release, say, slot};
use crate::fleet::Condition::{self, Healthy, Sick, Starting, Unknown};
use crate::fleet::Shortage::{self, Last, LastForNow, Parallelism};
use crate::testing::{Mesh, container, offer, site};

fn replicas(count: usize, parallelism: u16) -> Mesh {
    let rule = Rule::Replicas(count.try_into().unwrap());
    filled(&Verdict::Passed, |terms| (terms.rule, terms.update.parallelism) = (rule, parallelism))
}

/// The reason why the replica at site `n` must not stop.
fn shortage(mesh: &Mesh, n: u8, conditions: &[Condition]) -> Option<Shortage> {
    let reported = |id: &ContainerId| conditions[(0..3).position(|n| container(n) == *id).unwrap()];
    mesh.state.needed_replicas(&site(n), mesh.now, reported).pop().map(|(_, shortage)| shortage)
}

#[test]
fn a_healthy_replica_stops_only_while_another_serves() {
    let cases: [(&[Condition], u16, Option<Shortage>); 13] = [
        (&[Healthy], 1, None),
        (&[Healthy, Healthy], 1, None),
        (&[Healthy, Sick], 1, Some(Last)),
        (&[Healthy, Unknown], 1, Some(Last)),
        (&[Unknown, Unknown], 1, Some(Last)),
        (&[Healthy, Starting], 1, Some(LastForNow)),
        (&[Sick, Sick], 1, None),
        (&[Healthy, Sick], 0, None),
        (&[Healthy, Sick], 2, None),
        (&[Healthy, Healthy, Unknown], 1, None),
        (&[Healthy, Healthy, Starting], 1, Some(Parallelism)),
        (&[Healthy, Healthy, Starting], 2, None),
        (&[Healthy, Sick, Unknown], 2, Some(Last)),
    ];
    for (conditions, parallelism, expected) in cases {
        let mesh = replicas(conditions.len(), parallelism);
        assert_eq!(shortage(&mesh, 0, conditions), expected, "{conditions:?}, {parallelism} at once");
    }
}

#[test]
fn replicas_that_have_never_been_healthy_do_not_wait_for_each_other() {
    assert_eq!(shortage(&filled(&Verdict::Released, |_| ()), 0, &[Starting, Starting]), None);
}

#[test]
fn of_two_simultaneous_turns_or_offers_only_one_stops_its_replica() {
    for are_offers in [[false, false], [false, true], [true, true]] {
        let mut mesh = replicas(3, 2);
        mesh.say(0, release(&mesh));
        for (n, is_offer) in (0..2).zip(are_offers) {
            if is_offer {
                mesh.say(n, Message::Offer(offer(n, 1, &[])));
            } else {
                say(&mut mesh, n, Claim(slot(n), 2));
            }
        }
        let stopping = |third| (0..2).filter(|n| shortage(&mesh, *n, &[Healthy, Healthy, third]).is_none()).count();
        assert_eq!([Healthy, Sick].map(stopping), [2, 1], "{are_offers:?}");
    }
}
