//! A group is offered as one container.

use super::*;
use crate::constraints::Constraints;
use crate::group::GroupMember;
use crate::record::revision::RevisionOutcome;

fn tagged(member: u8, leader: u8, pinned: bool) -> Event {
    let group = GroupMember { name: Text::clipped("web"), leader: id(leader), network: None };
    let attributes = Attributes::default().with(&group).with(&Constraints { pinned, ..Constraints::default() });
    Event::ContainerTagged { container: id(member), attributes }
}

/// The members that the site could offer, each with the GiB that its offer would have.
fn offerable(Bench { site, now, .. }: &Bench) -> Vec<(u8, u64)> {
    let free = (7..10).filter(|n| site.runs(&id(*n)) && site.may_offer(*now, &id(*n)));
    free.map(|n| (n, site.draft(id(n), OfferReason::Drain).unwrap().memory.0 / GIB)).collect()
}

#[test]
fn only_the_present_leader_is_offered_with_the_sum_of_all_members() {
    let mut bench = Bench::of(3).under(NEWEST_RULES);
    for member in 7..10 {
        let profile = Profile { memory: Bytes(GIB), ..register(member).profile };
        bench.sees(tagged(member, 7, false));
        bench.sees(Event::Registered { owner: site(ME), register: Register { profile, ..register(member) } });
    }
    bench.loaded(1, &[8, 9]);
    assert_eq!(offerable(&bench), [(7, 3)], "the leader has exited");
    for event in [tagged(8, 8, false), tagged(9, 8, false), Event::Retired { owner: site(ME), container: id(7) }] {
        bench.sees(event);
    }
    assert_eq!(offerable(&bench), [(8, 2)]);
    let profile = Profile { memory: Bytes(3 * GIB), ..register(9).profile };
    bench.sees(Event::Revised { container: id(9), number: 2, image: register(9).image, profile });
    bench.sees(Event::RevisionStatus { container: id(9), number: 2, outcome: RevisionOutcome::OnTrial });
    assert_eq!(offerable(&bench), [], "a member is being updated");
    bench.sees(Event::RevisionStatus { container: id(9), number: 2, outcome: RevisionOutcome::Kept });
    assert_eq!(offerable(&bench), [(8, 4)]);
    bench.sees(tagged(9, 8, true));
    assert_eq!(offerable(&bench), []);
}
