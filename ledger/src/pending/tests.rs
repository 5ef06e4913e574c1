use godwit_protocol::attributes::Attributes;
use godwit_protocol::operator::{Home, Mandate};
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::register::Retire;

use super::*;
use crate::testing::seats::OURS;
use crate::testing::{Mesh, container, key, offer, register, site};

const DAY: Millis = Millis(86_400_000);

/// Site 1 is cut off from a mesh in which it owns container 1, named `old`.
struct Cut {
    mesh: Mesh,
    pending: PendingChanges,
    provisional: State,
}

fn address(n: u8) -> Address {
    register(n).address
}

fn retire(n: u8) -> Message {
    Message::Retire(Retire { container: container(n) })
}

fn keep(n: u8) -> Message {
    RevisionChange::Keep { container: container(n), number: 2 }.into()
}

impl Cut {
    fn new() -> Self {
        let mesh = Mesh::operated(4, &[OURS; 2]);
        let mut cut = Self { provisional: mesh.state.clone(), mesh, pending: PendingChanges::default() };
        cut.mesh.say(1, cut.deploy(1, 1, "old", 1));
        cut.provisional = cut.mesh.state.clone();
        cut
    }

    /// A site's registration of container `n`, with a name and the last byte of an address.
    fn deploy(&self, at: u8, n: u8, name: &str, host: u8) -> Message {
        let mandate = Signed::sign(&self.mesh.state.mesh(), &key(OURS), Mandate { site: site(at), commands: true });
        let home = Home { site: site(at), mandate: Some(mandate.unwrap().into_signed()), tenant: None };
        let register = Register { name: Text::clipped(name), address: address(host), ..register(n) };
        Message::Register(register).with_attributes(Attributes::default().with(&home))
    }

    fn update(&self, n: u8) -> Message {
        self.update_by(1, n)
    }

    fn update_by(&self, by: u8, n: u8) -> Message {
        let next = self.provisional.next_revision(&container(n), self.mesh.now.after(Millis(60_000))).unwrap();
        let signed = Signed::sign(&self.mesh.state.mesh(), &key(by), next).unwrap().into_signed();
        RevisionChange::Begin(Box::new(signed)).into()
    }

    fn push(&mut self, message: Message) {
        self.pending.push(&mut self.provisional, site(1), self.mesh.now, message).unwrap();
    }

    fn project(&mut self) -> Vec<Resolution> {
        let conflicts;
        (self.provisional, conflicts) = self.pending.project(&self.mesh.state, site(1), &[]);
        conflicts.into_iter().map(|conflict| conflict.resolution).collect()
    }

    /// Submits all changes a day later, as a host does. Checks that the ledger then has what the site has acted on.
    #[track_caller]
    fn heal(&mut self) -> Vec<Resolution> {
        self.mesh.now = self.mesh.now.after(DAY);
        let (resolutions, acted_on) = (self.project(), listed(&self.provisional));
        for (container, address) in self.pending.restarts().collect::<Vec<_>>() {
            self.pending.restarted(container, address);
        }
        while let Some(message) = self.pending.next(&self.mesh.state, &key(1), self.mesh.now) {
            self.mesh.say(1, message);
            assert_eq!(self.project(), []);
        }
        assert_eq!((self.pending.len(), listed(&self.mesh.state)), (0, acted_on));
        resolutions
    }

    /// Site 1's containers in the ledger, each with its revision.
    fn owned(&self) -> Vec<(u8, u32)> {
        let state = &self.mesh.state;
        state
            .containers()
            .filter(|(_, known)| known.owner == site(1))
            .map(|(id, _)| (id.0[0], state.revision(id)))
            .collect()
    }
}

fn listed(state: &State) -> Vec<(SiteId, Register, u32)> {
    state.containers().map(|(id, known)| (known.owner, known.register.clone(), state.revision(id))).collect()
}

type Change = fn(&Cut) -> Message;
const DEPLOY: Change = |cut| cut.deploy(1, 2, "web", 2);

#[test]
fn changes_reach_the_ledger_in_order_however_long_the_cut_lasts() {
    let roll_back: Change =
        |_| RevisionChange::RollBack { container: container(1), number: 2, reason: Text::default() }.into();
    type Owned<'a> = &'a [(u8, u32)];
    let cases: [(&[Change], Owned<'_>); 6] = [
        (&[DEPLOY], &[(1, 1), (2, 1)]),
        (&[DEPLOY, |_| retire(2)], &[(1, 1)]),
        (&[DEPLOY, |cut| cut.update(2), |_| keep(2), |cut| cut.update(2)], &[(1, 1), (2, 3)]),
        (&[|cut| cut.update(1), roll_back], &[(1, 1)]),
        (&[|cut| cut.update(1), |_| keep(1), |_| retire(1)], &[]),
        (&[|_| retire(1), |cut| cut.deploy(1, 2, "old", 1)], &[(2, 1)]),
    ];
    for (changes, owned) in cases {
        let mut cut = Cut::new();
        changes.iter().for_each(|change| cut.push(change(&cut)));
        assert_eq!((cut.pending.len(), cut.provisional.root()), (changes.len(), cut.mesh.state.root()));
        assert_eq!((cut.heal(), &cut.owned()[..]), (vec![], owned));
    }
}

#[test]
fn a_record_is_marked_with_the_time_at_which_the_site_acted() {
    for change in [DEPLOY, |cut| cut.update(1), |_| retire(1)] {
        let mut cut = Cut::new();
        cut.push(change(&cut));
        let message = cut.pending.next(&cut.mesh.state, &key(1), cut.mesh.now.after(DAY)).unwrap();
        assert_eq!(message.attributes().get(), Some(ActedAt(cut.mesh.now)));
    }
}

#[test]
fn a_record_that_was_sent_before_the_cut_is_the_same_change() {
    for change in [DEPLOY, |cut| cut.update(1), |_| retire(1)] {
        let mut cut = Cut::new();
        let message = change(&cut);
        cut.push(message.clone());
        cut.push(message.clone());
        assert_eq!(cut.pending.len(), 1);
        cut.mesh.say(1, message);
        assert_eq!((cut.project(), cut.pending.len()), (vec![], 0));
    }
}

#[test]
fn a_change_that_the_site_can_tell_is_wrong_is_refused_at_once() {
    let mut cut = Cut::new();
    cut.push(DEPLOY(&cut));
    for (message, refusal) in [
        (cut.deploy(1, 3, "web", 3), Refusal::NameTaken(Text::clipped("web"))),
        (cut.deploy(1, 3, "db", 2), Refusal::AddressTaken { address: address(2), container: container(2) }),
    ] {
        let pushed = cut.pending.push(&mut cut.provisional, site(1), cut.mesh.now, message);
        assert_eq!((pushed, cut.pending.len(), cut.provisional.container_count()), (Err(refusal), 1, 2));
    }
}

#[test]
fn a_taken_name_gets_a_suffix_and_a_taken_address_is_replaced() {
    for (name, host, renamed, readdressed) in [("web", 9, true, false), ("db", 2, false, true), ("web", 2, true, true)]
    {
        let mut cut = Cut::new();
        cut.push(DEPLOY(&cut));
        cut.push(cut.update(2));
        cut.mesh.say(0, cut.deploy(0, 9, name, host));
        let free = cut.mesh.state.free_address(&container(2).0, |_| false).unwrap();
        let expected = [
            readdressed.then_some(Resolution::Readdressed(free)),
            renamed.then(|| Resolution::Renamed(Text::clipped(&format!("web-{}", container(2).short())))),
        ];
        assert_eq!((cut.heal(), cut.owned()), (expected.into_iter().flatten().collect(), vec![(1, 1), (2, 2)]));
    }
}

#[test]
fn a_new_address_is_registered_only_once_the_container_has_it() {
    let mut cut = Cut::new();
    cut.push(DEPLOY(&cut));
    cut.mesh.say(0, cut.deploy(0, 9, "db", 2));
    cut.project();
    let (id, new) = cut.pending.restarts().next().unwrap();
    for (restarted_with, is_submitted) in [(address(2), false), (new, true)] {
        cut.pending.restarted(id, restarted_with);
        assert_eq!(cut.pending.next(&cut.mesh.state, &key(1), cut.mesh.now).is_some(), is_submitted);
    }
}

#[test]
fn a_container_that_has_come_and_gone_is_no_conflict() {
    let mut cut = Cut::new();
    cut.push(DEPLOY(&cut));
    cut.push(retire(2));
    cut.mesh.say(0, cut.deploy(0, 9, "web", 2));
    assert_eq!((cut.heal(), cut.owned()), (vec![], vec![(1, 1)]));
}

#[test]
fn a_refused_change_is_reported_once_and_holds_up_no_other_container() {
    let mut cut = Cut::new();
    for change in [(|cut| cut.update(1)) as Change, |_| keep(1), DEPLOY] {
        cut.push(change(&cut));
    }
    cut.mesh.agree(MeshChange::Abandon { site: site(1), restart: false });
    let refused = Resolution::Refused(Refusal::UnknownContainer(container(1)));
    assert_eq!((cut.heal(), cut.owned()), (vec![refused], vec![(2, 1)]));
}

#[test]
fn a_container_returns_to_its_first_address_if_the_record_with_that_is_committed_after_all() {
    let mut cut = Cut::new();
    cut.push(DEPLOY(&cut));
    cut.mesh.say(0, cut.deploy(0, 3, "other", 2));
    let [Resolution::Readdressed(second)] = cut.project()[..] else { panic!("the address is taken") };
    cut.pending.restarted(container(2), second);
    cut.mesh.say(0, retire(3));
    cut.mesh.say(1, DEPLOY(&cut));
    assert_eq!((cut.project(), cut.project()), (vec![Resolution::Readdressed(address(2))], vec![]));
    assert_eq!(cut.pending.restarts().collect::<Vec<_>>(), [(container(2), address(2))]);
    cut.pending.restarted(container(2), address(2));
    assert_eq!((cut.project(), cut.pending.len()), (vec![], 0));
}

#[test]
fn a_repeated_registration_does_not_undo_an_abandonment() {
    let mut cut = Cut::new();
    cut.mesh.agree(MeshChange::Abandon { site: site(1), restart: false });
    assert_eq!(cut.mesh.refusal(1, cut.deploy(1, 1, "old", 1)), Refusal::ContainerKnown(container(1)));
}

#[test]
fn a_removal_outlives_a_refused_update() {
    let mut cut = Cut::new();
    let update = cut.update_by(0, 1);
    for message in [update, keep(1), retire(1)] {
        cut.push(message);
    }
    cut.mesh.declare(0, OURS, false);
    assert!(matches!(cut.heal()[..], [Resolution::Refused(Refusal::NotTheReviser(_))]));
    assert_eq!(cut.owned(), []);
}

#[test]
fn an_offer_that_was_sent_before_the_cut_refuses_no_change() {
    for change in [(|cut| cut.update(1)) as Change, |_| retire(1)] {
        let mut cut = Cut::new();
        cut.push(change(&cut));
        cut.mesh.say(1, Message::Offer(offer(1, 1, &[])));
        assert_eq!((cut.project(), cut.pending.len(), cut.provisional.offer_count()), (vec![], 1, 0));
    }
}

#[test]
fn a_renounced_offer_blocks_no_change() {
    let mut cut = Cut::new();
    let id = cut.mesh.say(1, Message::Offer(offer(1, 1, &[])));
    for (renounced, refusal) in [(&[][..], Some(Refusal::OfferOpen(id))), (&[id], None)] {
        let (mut state, _) = cut.pending.project(&cut.mesh.state, site(1), renounced);
        assert_eq!(cut.pending.push(&mut state, site(1), cut.mesh.now, retire(1)).err(), refusal);
    }
}

#[test]
fn a_suffix_fits_into_the_longest_name() {
    for (name, expected) in [("web".to_owned(), "web-ab".to_owned()), ("x".repeat(63), "x".repeat(60) + "-ab")] {
        assert_eq!(with_suffix(&Text::clipped(&name), "ab").as_str(), expected);
    }
}

#[test]
fn another_revision_with_the_same_number_is_no_proof_that_the_ledger_has_a_pending_one() {
    let mut cut = Cut::new();
    let mut lost = cut.provisional.next_revision(&container(1), cut.mesh.now.after(Millis(60_000))).unwrap();
    lost.image.reference = Text::clipped("another");
    let lost = Signed::sign(&cut.mesh.state.mesh(), &key(1), lost).unwrap().into_signed();
    cut.mesh.say(1, RevisionChange::Begin(Box::new(lost)).into());
    cut.push(cut.update(1));
    cut.push(keep(1));
    assert!(matches!(cut.project()[..], [Resolution::Refused(_)]) && cut.pending.is_empty());
}

#[test]
fn a_volume_whose_name_was_taken_gets_a_suffix_in_all_revisions() {
    let with_data = |message: Message| {
        let attributes = with_names(message.attributes().clone(), &["data".to_owned()]).unwrap();
        message.with_attributes(attributes)
    };
    let mut cut = Cut::new();
    cut.push(with_data(cut.deploy(1, 4, "gone", 4)));
    cut.push(retire(4));
    cut.push(with_data(DEPLOY(&cut)));
    cut.push(cut.update(2));
    cut.push(keep(2));
    cut.mesh.say(0, with_data(cut.deploy(0, 3, "other", 3)));
    assert_eq!(cut.heal(), vec![Resolution::VolumeRenamed("data".into()); 2]);
    assert!(cut.mesh.state.volumes_of(&container(2)).eq([&renamed_volume("data", &container(2))]));
    assert_eq!(cut.mesh.state.volumes_kept_at(&site(1)).count(), 0);
}
