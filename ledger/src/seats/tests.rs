use godwit_protocol::Signed;
use godwit_protocol::bounded::Text;
use godwit_protocol::parameters::Setting;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::membership::Role;
use godwit_protocol::record::trust::{Revocation, TrustChange};

use super::*;
use crate::testing::seats::{OURS, THEIRS, sites};
use crate::testing::{Mesh, key, site};

const SOUND: Sighting = Sighting {
    is_connected: true,
    is_caught_up: true,
    willingness: Some(Willingness::Willing),
    silence: Millis(0),
    is_relayed: false,
    failures: 0,
};
const AWAY: Sighting = Sighting { is_connected: false, willingness: None, silence: Millis(3_599_999), ..SOUND };
const LOST: Sighting = Sighting { silence: Millis(3_600_000), ..AWAY };
const BEHIND: Sighting = Sighting { is_caught_up: false, ..SOUND };
const RELAYED: Sighting = Sighting { is_relayed: true, ..SOUND };
const FLAKY: Sighting = Sighting { failures: 100, ..SOUND };
const UNFIT: Sighting = Sighting { willingness: Some(Willingness::Unfit), ..SOUND };
const UNWILLING: Sighting = Sighting { willingness: Some(Willingness::Unwilling), ..SOUND };
const LEAVING: Sighting = Sighting { willingness: Some(Willingness::Leaving), ..SOUND };

/// The sites that are not sound.
type Seen<'a> = &'a [(u8, Sighting)];

fn see(seen: Seen<'_>) -> impl Fn(&SiteId) -> Sighting {
    move |id| seen.iter().find(|(n, _)| site(*n) == *id).map_or(SOUND, |(_, sighting)| *sighting)
}

fn seating(seated: &[u8], unseated: &[u8]) -> Seating {
    let list = |numbers: &[u8]| List::first(numbers.iter().copied().map(site));
    Seating { seated: list(seated), unseated: list(unseated) }
}

/// So many sites of one operator, of which the mesh has seated the first.
fn seated(validators: u8, of: usize) -> Mesh {
    let mut mesh = Mesh::operated(4, &vec![OURS; of]);
    if validators > 1 {
        mesh.agree(MeshChange::Seats(seating(&Vec::from_iter(1..validators), &[])));
    }
    mesh
}

fn want(mesh: &mut Mesh, validators: Option<&str>) {
    let setting = Setting { key: Text::clipped("validators"), value: validators.map(Text::clipped) };
    mesh.agree(MeshChange::Parameters(List::first([setting])));
}

/// Commits the changes that the mesh makes by itself, until it makes none. Checks its validators, and that a light client follows.
#[track_caller]
fn settles(mut mesh: Mesh, seen: Seen<'_>, expected: &[u8]) {
    for _ in 0..4 {
        let Some(change) = Seats::new(&mesh.state, see(seen)).next_change(mesh.now) else { break };
        mesh.agree(MeshChange::Seats(change));
    }
    let next = Seats::new(&mesh.state, see(seen)).next_change(mesh.now);
    assert_eq!((&mesh.numbers()[..], next), (expected, None), "{seen:?}");
    let light = mesh.lineage().follow(&mesh.versioned()).unwrap();
    assert_eq!(light.sites(), Vec::from_iter(sites(expected)));
}

#[test]
fn a_mesh_grows_from_one_to_three_and_four_but_never_to_two() {
    let cases: [(usize, Seen<'_>, &[u8]); 9] = [
        (1, &[], &[0]),
        (2, &[], &[0]),
        (3, &[], &[0, 1, 2]),
        (4, &[], &[0, 1, 2, 3]),
        (3, &[(2, AWAY)], &[0]),
        (3, &[(2, BEHIND)], &[0]),
        (5, &[(1, UNWILLING), (2, UNFIT)], &[0, 3, 4]),
        (6, &[(1, RELAYED), (3, FLAKY)], &[0, 2, 4, 5]),
        (5, &[(1, RELAYED), (3, FLAKY)], &[0, 2, 3, 4]),
    ];
    cases.into_iter().for_each(|(of, seen, expected)| settles(seated(1, of), seen, expected));
}

#[test]
fn a_seat_passes_on_after_an_hour_of_silence_or_when_its_site_resigns() {
    let cases: [(u8, usize, Seen<'_>, &[u8]); 11] = [
        (4, 5, &[(0, AWAY)], &[0, 1, 2, 3]),
        (4, 5, &[(0, UNFIT)], &[0, 1, 2, 3]),
        (4, 5, &[(0, LOST)], &[1, 2, 3, 4]),
        (4, 5, &[(0, UNWILLING)], &[1, 2, 3, 4]),
        (4, 5, &[(0, LEAVING)], &[1, 2, 3, 4]),
        (4, 4, &[(0, LOST)], &[1, 2, 3]),
        (3, 3, &[(0, LOST)], &[0, 1, 2]),
        (3, 3, &[(0, LEAVING), (1, FLAKY)], &[2]),
        (1, 2, &[(0, LEAVING)], &[1]),
        (1, 1, &[(0, LEAVING)], &[0]),
        (4, 5, &[(0, LOST), (1, AWAY), (2, AWAY)], &[0, 1, 2, 3]),
    ];
    cases.into_iter().for_each(|(validators, of, seen, expected)| settles(seated(validators, of), seen, expected));
}

#[test]
fn a_validator_that_has_lied_or_lost_its_mandate_gives_up_its_seat_and_gets_no_other() {
    let faults: [fn(&mut Mesh); 2] = [
        |mesh| _ = mesh.say(0, mesh.accuse(3, mesh.state.height().next().0)),
        |mesh| {
            let revocation = Signed::sign(&mesh.state.mesh(), &key(OURS), Revocation { site: site(3) }).unwrap();
            mesh.say(0, TrustChange::Revoke(revocation.into_signed()).into());
        },
    ];
    for (of, expected) in [(5, &[0, 1, 2, 4][..]), (4, &[0, 1, 2])] {
        for fault in faults {
            let mut mesh = seated(4, of);
            fault(&mut mesh);
            settles(mesh, &[], expected);
        }
    }
}

#[test]
fn a_decision_of_the_admins_stands_unless_the_site_leaves() {
    let promoted = || {
        let mut mesh = seated(3, 5);
        mesh.put(3, Role::Validator);
        mesh
    };
    settles(promoted(), &[(3, LOST)], &[0, 1, 2, 3]);
    settles(promoted(), &[(3, UNWILLING)], &[0, 1, 2, 3]);
    settles(promoted(), &[(3, LEAVING)], &[0, 1, 2, 4]);
    let mut demoted = seated(4, 4);
    demoted.put(3, Role::Member);
    settles(demoted, &[], &[0, 1, 2]);
}

#[test]
fn a_seat_stays_with_its_operator_and_goes_only_to_a_commanding_site() {
    settles(Mesh::operated(4, &[OURS, THEIRS, THEIRS, OURS]), &[], &[0]);
    let mixed = |fifth| {
        let mut mesh = Mesh::operated(4, &[OURS, OURS, OURS, THEIRS, fifth]);
        mesh.agree(MeshChange::Seats(seating(&[1, 2], &[])));
        mesh.put(3, Role::Validator);
        want(&mut mesh, Some("7"));
        mesh
    };
    settles(mixed(OURS), &[], &[0, 1, 2, 3]);
    settles(mixed(OURS), &[(1, LOST)], &[0, 2, 3, 4]);
    settles(mixed(THEIRS), &[(1, LOST)], &[0, 1, 2, 3]);
    let mut mesh = seated(1, 3);
    mesh.declare(2, OURS, false);
    settles(mesh, &[], &[0]);
}

#[test]
fn an_old_mesh_keeps_its_own_validators_only_by_the_parameter_and_skips_three() {
    for (of, wanted, expected) in [(4, None, &[0][..]), (3, Some("4"), &[0]), (4, Some("4"), &[0, 1, 2, 3])] {
        let mut mesh = Mesh::operated(3, &vec![OURS; of]);
        wanted.iter().for_each(|wanted| want(&mut mesh, Some(wanted)));
        settles(mesh, &[], expected);
    }
    let mut mesh = seated(1, 4);
    want(&mut mesh, None);
    settles(mesh, &[], &[0]);
}

#[test]
fn a_protected_container_keeps_the_mesh_from_going_back_to_one() {
    settles(seated(3, 3).with_protected(), &[(2, LEAVING)], &[0, 1, 2]);
}

#[test]
fn a_validator_approves_only_what_it_has_seen_itself() {
    let mesh = seated(4, 5);
    let cases: [(Seen<'_>, _); 4] = [
        (&[(0, LOST)], None),
        (&[(0, AWAY)], Some("a validator is sound")),
        (&[(0, LOST), (4, BEHIND)], Some("a site is not connected, caught up and willing")),
        (&[(0, LOST), (1, AWAY), (2, AWAY)], Some("no quorum of the new validators is connected")),
    ];
    for (seen, objection) in cases {
        let verdict = Seats::new(&mesh.state, see(seen)).check(&seating(&[4], &[0]), mesh.now);
        assert_eq!(verdict.err(), objection.map(Refusal::Seating), "{seen:?}");
    }
}

#[test]
fn the_ledger_refuses_a_malformed_change_whoever_approves_it() {
    let mut mesh = Mesh::operated(4, &[OURS, OURS, OURS, OURS, OURS, THEIRS]);
    for (change, why) in [
        (seating(&[], &[]), "it names no site, or one twice"),
        (seating(&[1, 1], &[]), "it names no site, or one twice"),
        (seating(&[9], &[]), "a site is no candidate"),
        (seating(&[1], &[2]), "a site has no seat to give up"),
        (seating(&[], &[0]), "it leaves no validator, or too many"),
        (seating(&[1, 2, 3, 4], &[]), "it exceeds the parameter `validators`"),
        (seating(&[5], &[0]), "a seat would pass to another operator"),
        (seating(&[5], &[]), "the validators have several operators"),
    ] {
        assert_eq!(mesh.refusal(0, mesh.amendment(MeshChange::Seats(change), &[0])), Refusal::Seating(why));
    }
}

#[test]
fn changes_are_rationed_and_only_rules_4_limit_their_number() {
    let mut mesh = seated(1, 2);
    let pass_on = |mesh: &Mesh| Seats::new(&mesh.state, see(&[(mesh.numbers()[0], LEAVING)])).next_change(mesh.now);
    let mut bursts = Vec::new();
    for hours in [0, 5, 1, 12, 1_000] {
        mesh.now = mesh.now.after(Millis(hours * 3_600_000));
        let burst = std::iter::from_fn(|| pass_on(&mesh).map(|change| mesh.agree(MeshChange::Seats(change))));
        bursts.push(burst.count());
    }
    assert_eq!(bursts, [16, 0, 1, 2, 16]);
    mesh.now = mesh.now.after(Millis(1_000 * 3_600_000));
    for (made, is_used_up) in [(255, false), (256, true)] {
        mesh.state.charter_mut().seat_changes = made;
        assert_eq!((are_used_up(&mesh.state), pass_on(&mesh).is_none()), (is_used_up, is_used_up));
    }
    let mut mesh = seated(1, 2);
    mesh.agree(MeshChange::Upgrade { rules: 5 });
    mesh.state.charter_mut().seat_changes = u16::MAX;
    assert!(!are_used_up(&mesh.state) && pass_on(&mesh).is_some());
}
