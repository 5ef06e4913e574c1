//! Drains with a deadline.

use super::files::{DRAIN, RESTARTED, made, owner};
use super::*;
use crate::handoff::files::RestartOnDrain;
use crate::record::abort::Then;

fn with_deadline() -> Bench {
    let mut bench = owner();
    bench.hears(1, 0);
    bench.site.schedule_drain(Some(DrainSchedule::new(bench.now, Millis(8_000))), false);
    bench
}

/// Begins the drain, and has its first offer awarded as offer 7.
fn sell_first(bench: &mut Bench) -> Offer {
    let effects = bench.on(DRAIN);
    let Effect::Append(message) = &effects[0] else { panic!("{effects:?}") };
    bench.sees(Event::OfferTagged { offer: offer_id(7), attributes: message.attributes().clone() });
    let (offer, _) = made(&effects).unwrap();
    bench.sells(7, &offer);
    offer
}

fn ends_the_offer(effects: &[Effect]) -> bool {
    let is_end = |message: &Message| matches!(message.untagged(), Message::Abort(abort) if abort.then == Then::End);
    effects.iter().any(|effect| matches!(effect, Effect::Append(message) if is_end(message)))
}

#[test]
fn the_smallest_container_moves_first_by_precopy_and_has_the_link_to_itself() {
    let (mut bench, mut load) = (with_deadline(), load(2, &[1, 2]));
    bench.sees(Event::Registered { owner: site(ME), register: register(2) });
    load.containers.entry(id(2)).or_default().memory = Bytes(GIB / 4);
    bench.site.set_load(load);
    assert_eq!(sell_first(&mut bench).container, id(2));
    assert_eq!(bench.site.offered_mode(&offer_id(7), Mode::Hybrid), Mode::PreCopy);
    assert_eq!(made(&bench.on(Input::Tick)), None);
}

#[test]
fn a_slow_move_is_withdrawn_in_time_for_the_fallback_and_not_repeated() {
    let mut bench = with_deadline();
    sell_first(&mut bench);
    bench.later(5_999).on(Input::Taken(offer_id(7)));
    assert!(!ends_the_offer(&bench.on(Input::Tick)));
    assert!(ends_the_offer(&bench.later(1).on(Input::Tick)));
    bench.sees(Event::Ended { offer: offer_id(7), reason: EndReason::NoBids });
    assert_eq!(made(&bench.later(3_000).on(Input::Tick)), None);
    assert!(!bench.site.may_yet_leave(bench.now, &id(1)));
}

#[test]
fn a_slow_move_gives_way_to_a_restart_if_the_container_allows_one() {
    let mut bench = with_deadline();
    bench.sees(Event::ContainerTagged { container: id(1), attributes: Attributes::default().with(&RestartOnDrain) });
    sell_first(&mut bench);
    assert!(ends_the_offer(&bench.later(4_000).on(Input::Tick)));
    bench.sees(Event::Ended { offer: offer_id(7), reason: EndReason::NoBids });
    assert_eq!(made(&bench.later(1_000).on(Input::Tick)).unwrap().1, RESTARTED);
}

#[test]
fn nothing_is_offered_or_awaited_while_no_site_accepts_containers() {
    let mut bench = owner();
    bench.site.schedule_drain(Some(DrainSchedule::new(bench.now, Millis(8_000))), true);
    assert_eq!(made(&bench.on(DRAIN)), None);
    assert!(!bench.site.may_yet_leave(bench.now, &id(1)));
}

#[test]
fn a_yielded_container_gets_more_time_and_resumes_only_after_its_abort_is_committed() {
    let (mut bench, offer) = (with_deadline(), offer_id(7));
    let thaws =
        |effects: &[Effect]| effects.iter().any(|it| matches!(it, Effect::Do(task) if task.action == Action::Thaw));
    sell_first(&mut bench);
    bench.later(5_900).sees(Event::Readied { offer, attempt: 1 });
    let outcome = Outcome::Frozen { root: Hash::ZERO, bytes: Bytes(1), freeze: Millis(1), collect: Millis(1) };
    bench.on(Input::Outcome { offer, action: Action::Freeze { target: site(1) }, outcome });
    assert!(!ends_the_offer(&bench.later(100).on(Input::Tick)));
    let effects = bench.later(700).on(Input::Tick);
    assert!(ends_the_offer(&effects) && !thaws(&effects));
    assert!(thaws(&bench.sees(Event::Ended { offer, reason: EndReason::NoBids })));
}
