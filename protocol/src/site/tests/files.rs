//! Offers of containers that move as files.

use super::*;
use crate::handoff::files::{FileMove, RestartOnDrain};
use crate::record::offer::SECOND_WINDOW;

pub(super) const DRAIN: Input = Input::Operator(OperatorCommand::Drain(true));
pub(super) const RESTARTED: Option<FileMove> =
    Some(FileMove { is_stopped: false, may_restart: true, is_asleep: false });

pub(super) fn owner() -> Bench {
    Bench::owning(3, &[1]).under(NEWEST_RULES)
}

/// The offer among some effects, with its attribute.
pub(super) fn made(effects: &[Effect]) -> Option<(Offer, Option<FileMove>)> {
    effects.iter().find_map(|effect| {
        let Effect::Append(message) = effect else { return None };
        let Message::Offer(offer) = message.untagged() else { return None };
        Some((offer.clone(), message.attributes().get()))
    })
}

#[test]
fn a_drain_offers_a_stopped_container_if_the_observation_is_current() {
    let stopped = Some(FileMove { is_stopped: true, may_restart: false, is_asleep: false });
    for (epoch, expected) in [(1, Some(stopped)), (0, None)] {
        let mut bench = owner();
        bench.site.set_load(Load::default());
        bench.on(Input::Observed(Observation::Stopped(id(1), Some(Epoch(epoch)))));
        assert_eq!(made(&bench.on(DRAIN)).map(|(_, files)| files), expected);
    }
}

#[test]
fn a_requested_restart_holds_for_one_offer_and_needs_no_criu() {
    let mut bench = owner();
    bench.site.config.platform.criu = 0;
    let restart = Input::Operator(OperatorCommand::Restart { container: id(1), prefer: None, is_only: false });
    let (offer, files) = made(&bench.on(restart)).unwrap();
    assert!(files == RESTARTED && offer.needs.is_for_files());
    bench.keeps(7, &offer, EndReason::NoBids);
    assert_eq!(made(&bench.on(Input::Operator(OperatorCommand::Migrate { container: id(1), prefer: None }))), None);
}

#[test]
fn a_drain_restarts_only_a_container_that_allows_it_and_only_after_a_live_move_has_failed() {
    let allowing = Attributes::default().with(&RestartOnDrain);
    for (attributes, expected) in [(allowing, &[None, RESTARTED][..]), (Attributes::default(), &[None])] {
        let mut bench = owner();
        bench.sees(Event::ContainerTagged { container: id(1), attributes });
        let mut effects = bench.on(DRAIN);
        for (n, expected) in (7..).zip(expected) {
            let (offer, files) = made(&effects).unwrap();
            assert_eq!(files, *expected);
            bench.keeps(n, &offer, EndReason::NoBids);
            effects = bench.on(Input::Tick);
        }
        assert_eq!(made(&effects), None, "it backs off");
        assert_eq!(made(&bench.later(30_001).on(Input::Tick)).unwrap().1, None);
    }
}

#[test]
fn a_drain_gives_a_silent_site_more_time_before_it_restarts_a_container() {
    for declines in [false, true] {
        let mut bench = owner();
        bench.hears(1, 1);
        bench
            .sees(Event::ContainerTagged { container: id(1), attributes: Attributes::default().with(&RestartOnDrain) });
        let (first, _) = made(&bench.on(DRAIN)).unwrap();
        bench.opens(7, ME, first.clone());
        for site in first.named.iter().filter(|_| declines) {
            bench.sees(Event::Declined { offer: offer_id(7), site: *site, reason: Reason::Memory });
        }
        bench.sees(Event::Ended { offer: offer_id(7), reason: EndReason::NoBids });
        let mut next = made(&bench.later(1).on(Input::Tick)).unwrap();
        if !declines {
            assert_eq!((next.0.window, next.1), (SECOND_WINDOW, None));
            bench.keeps(8, &next.0, EndReason::NoBids);
            next = made(&bench.later(1).on(Input::Tick)).unwrap();
        }
        assert_eq!(next.1, RESTARTED);
    }
}

#[test]
fn a_drain_restarts_a_sleeper_only_after_it_has_woken() {
    let mut bench = owner();
    bench.sees(Event::ContainerTagged { container: id(1), attributes: Attributes::default().with(&RestartOnDrain) });
    bench.on(Input::Observed(Observation::Asleep(id(1), Some((Epoch(1), Bytes(1 << 20))))));
    let (offer, _) = made(&bench.on(DRAIN)).unwrap();
    bench.keeps(7, &offer, EndReason::NoBids);
    let (offer, files) = made(&bench.later(30_001).on(Input::Tick)).unwrap();
    assert!(files.unwrap().keeps_memory());
    bench.keeps(8, &offer, EndReason::NoBids);
    let mut effects = bench.on(Input::Observed(Observation::Asleep(id(1), None)));
    effects.extend(bench.on(Input::Tick));
    assert_eq!(made(&effects).unwrap().1, RESTARTED);
}
