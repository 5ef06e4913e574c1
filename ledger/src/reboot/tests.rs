//! Rounds of reboots, driven by the duties of their sites.

use godwit_protocol::bounded::List;
use godwit_protocol::record::membership::Role;
use godwit_protocol::record::reboot::{RebootChange, RebootStep};
use godwit_protocol::{ContainerId, Hash, Message, Millis, SiteId};

use super::{Action, Duty, Machine, Stage, duty};
use crate::fleet::Condition;
use crate::refusal::Refusal;
use crate::testing::{Mesh, site};

const TIMEOUT: Millis = Millis(60_000);

/// A drained machine that asks for no reboot, and whose containers do not move live.
#[derive(Clone, Copy)]
pub(crate) struct Host {
    pub boots: u8,
    pub silent: Option<SiteId>,
    pub failing: Option<ContainerId>,
    pub problem: Option<&'static str>,
}

pub(crate) const UP: Host = Host { boots: 0, silent: None, failing: None, problem: None };
const BACK: Host = Host { boots: 1, ..UP };

impl Machine for Host {
    fn boot(&self) -> Hash {
        Hash([self.boots; 32])
    }
    fn needs_reboot(&self) -> bool {
        false
    }
    fn obstacle(&self) -> Option<String> {
        None
    }
    fn hears(&self, site: &SiteId) -> bool {
        self.silent != Some(*site)
    }
    fn condition(&self, member: &ContainerId) -> Condition {
        if self.failing == Some(*member) { Condition::Sick } else { Condition::Healthy }
    }
    fn moves_live(&self, _: &ContainerId) -> bool {
        false
    }
    fn is_drained(&self) -> bool {
        true
    }
    fn losses(&self) -> Option<String> {
        None
    }
    fn problem(&self) -> Option<String> {
        self.problem.map(str::to_owned)
    }
}

pub(crate) fn ask(sites: &[u8], if_needed: bool) -> Message {
    RebootChange::Ask { sites: List::first(sites.iter().copied().map(site)), if_needed, timeout: TIMEOUT }.into()
}

/// Appends a site's records until it has none, and returns whether its machine is to reboot.
pub(crate) fn reboots(mesh: &mut Mesh, n: u8, host: Host) -> bool {
    match duty(&mesh.state, site(n), mesh.now, &host).action {
        Some(Action::Append(change)) => {
            mesh.say(n, change.into());
            reboots(mesh, n, host)
        }
        action => action.is_some(),
    }
}

fn stages(mesh: &Mesh) -> Vec<Stage> {
    mesh.state.reboot_round(&site(0)).unwrap().reboots.iter().map(|reboot| reboot.stage).collect()
}

fn take(mesh: &Mesh, n: u8) -> Message {
    RebootChange::Step(mesh.state.reboot_round(&site(n)).unwrap().since, RebootStep::Take(UP.boot())).into()
}

#[track_caller]
fn refuses(mesh: &mut Mesh, by: u8, message: Message, words: &str) {
    let refusal = mesh.refusal(by, message);
    assert!(matches!(refusal, Refusal::Reboot(why) if why.contains(words)), "{refusal}");
}

fn asked(sites: &[u8]) -> Mesh {
    let mut mesh = Mesh::trio(5, [20; 3]);
    mesh.say(0, ask(sites, false));
    mesh
}

#[test]
fn sites_reboot_in_order_once_each_and_only_if_needed() {
    let mut mesh = asked(&[0, 1]);
    mesh.say(2, ask(&[1, 2], true));
    assert!(!reboots(&mut mesh, 1, UP) && reboots(&mut mesh, 0, UP) && !reboots(&mut mesh, 1, UP));
    assert!(!reboots(&mut mesh, 0, BACK) && reboots(&mut mesh, 1, UP));
    assert!(!reboots(&mut mesh, 1, BACK) && !reboots(&mut mesh, 2, UP));
    assert_eq!(stages(&mesh), [Stage::Rebooted, Stage::Rebooted, Stage::Skipped]);
}

#[test]
fn a_site_that_is_not_healthy_stops_all_rounds_until_it_is_or_an_operator_cancels() {
    for recovers in [true, false] {
        let mut mesh = asked(&[0, 1]);
        assert!(reboots(&mut mesh, 0, UP) && !reboots(&mut mesh, 0, Host { problem: Some("no engine"), ..BACK }));
        mesh.now = mesh.now.after(TIMEOUT);
        assert!(mesh.state.reboot_turn(mesh.now).is_none() && !reboots(&mut mesh, 1, UP));
        refuses(&mut mesh, 2, ask(&[2], true), "has not come back healthy");
        if recovers {
            assert!(!reboots(&mut mesh, 0, BACK));
        } else {
            mesh.say(1, RebootChange::Cancel.into());
        }
        assert_eq!(stages(&mesh), [if recovers { Stage::Rebooted } else { Stage::Failed }, Stage::Cancelled]);
        mesh.say(2, ask(&[2], false));
        assert!(reboots(&mut mesh, 2, UP));
    }
}

#[test]
fn a_validator_waits_for_a_spare_one_unless_the_mesh_has_two_sites() {
    let (mut mesh, lonely) = (asked(&[0]), Host { silent: Some(site(2)), ..UP });
    assert!(!reboots(&mut mesh, 0, lonely) && stages(&mesh) == [Stage::Waiting]);
    mesh.say(0, take(&mesh, 0));
    assert!(!reboots(&mut mesh, 0, lonely), "the quorum is checked again after the drain");
    assert!(reboots(&mut mesh, 0, UP) && !reboots(&mut mesh, 0, lonely), "and after the `Go`");

    let mut pair = Mesh::operated(5, &[20, 20]);
    pair.say(0, ask(&[0], false));
    assert!(reboots(&mut pair, 0, UP) && !reboots(&mut pair, 0, BACK));
    pair.put(2, Role::Member);
    pair.say(0, ask(&[0], false));
    assert!(!reboots(&mut pair, 0, BACK));
}

#[test]
fn operators_share_one_turn_and_reboot_only_their_own_sites() {
    let mut mesh = Mesh::operated(5, &[20, 20, 21]);
    mesh.put(3, Role::Member);
    mesh.declare(3, 20, false);
    mesh.say(0, ask(&[1], false));
    for by in [2, 3] {
        refuses(&mut mesh, by, ask(&[1], false), "only itself");
        refuses(&mut mesh, by, RebootChange::Cancel.into(), "cancel no reboot");
    }
    mesh.say(2, ask(&[2], false));
    assert!(reboots(&mut mesh, 1, UP) && !reboots(&mut mesh, 2, UP));
    let second = take(&mesh, 2);
    refuses(&mut mesh, 2, second, "another site has the turn");
    assert!(!reboots(&mut mesh, 1, BACK) && reboots(&mut mesh, 2, UP));
}

#[test]
fn cancelling_ends_a_drain_but_leaves_the_turn_to_a_machine_that_shuts_down() {
    let mut mesh = asked(&[0, 1]);
    let first = take(&mesh, 0);
    mesh.say(0, first.clone());
    mesh.say(1, RebootChange::Cancel.into());
    assert_eq!(duty(&mesh.state, site(0), mesh.now, &UP), Duty::default());
    mesh.say(0, ask(&[0, 1], false));
    refuses(&mut mesh, 0, first, "changed meanwhile");
    assert!(reboots(&mut mesh, 0, UP));
    mesh.say(1, RebootChange::Cancel.into());
    assert_eq!(stages(&mesh), [Stage::Rebooting(UP.boot()), Stage::Cancelled]);
    mesh.now = mesh.now.after(TIMEOUT);
    assert!(!reboots(&mut mesh, 0, UP) && stages(&mesh)[0] == Stage::Failed, "no reboot without the turn");
}
