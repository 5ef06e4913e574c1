//! A site without a quorum: renounced offers, containers with a pending change, deferred arrivals, and a clock that is ahead.

use super::*;
use crate::handoff::JournalEntry::{Closed, Renounce};
use crate::record::abort::{NeverYielded, Then};

const OFFER: OfferId = OfferId([7; 32]);
const RENOUNCE: JournalEntry = Renounce { offer: OFFER, container: ContainerId([7; 16]) };

/// An effect on a handoff, without the details that do not matter here.
#[derive(Clone, Debug, PartialEq)]
enum Did {
    Journal(JournalEntry),
    /// The attempt that it ends the offer in.
    End(u32),
    Pass,
    Task(Action),
    Yield,
}

fn did(effects: &[Effect]) -> Vec<Did> {
    let one = |effect: &Effect| match effect {
        Effect::Journal(entry) => Some(Did::Journal(entry.clone())),
        Effect::Append(message) => match message.untagged() {
            Message::Abort(abort) => Some(if abort.then == Then::End { Did::End(abort.attempt) } else { Did::Pass }),
            _ => None,
        },
        Effect::Do(task) => Some(Did::Task(task.action)),
        Effect::Yield { .. } => Some(Did::Yield),
        _ => None,
    };
    effects.iter().filter_map(one).collect()
}

fn award(winners: &[u8]) -> Award {
    Award { ranking: winners.iter().map(|n| Ranked { site: site(*n), score: 1 }).collect() }
}

/// The inputs that take this site's offer of container 7 from its commit to the `Yield`.
fn handoff(now: Time) -> [Input; 4] {
    let ledger = |event| Input::Ledger { time: now, event };
    let frozen = Outcome::Frozen { root: Hash::ZERO, bytes: Bytes(1), freeze: Millis(1), collect: Millis(1) };
    [
        ledger(Event::Opened { offer: OFFER, source: site(ME), body: foreign(7, 1, &[]), closes: now }),
        ledger(Event::Awarded { offer: OFFER, award: award(&[1, 2]) }),
        ledger(Event::Readied { offer: OFFER, attempt: 1 }),
        Input::Outcome { offer: OFFER, action: Action::Freeze { target: site(1) }, outcome: frozen },
    ]
}

/// A source after so many of those inputs.
fn source(steps: usize) -> Bench {
    let mut bench = Bench::owning(3, &[7, 8]);
    handoff(bench.now).into_iter().take(steps).for_each(|input| drop(bench.on(input)));
    bench
}

fn open(source: u8, winner: u8, stage: Stage) -> Open {
    let (body, award) = (foreign(7, 1, &[]), Some(award(&[winner])));
    Open { id: OFFER, source: site(source), body, award, bidders: vec![site(winner)], attempt: 1, stage }
}

/// Restarts a site that owns containers 7 and 8.
fn restart(bench: &mut Bench, open: Option<Open>, journal: &[JournalEntry]) -> Vec<Did> {
    let known = |n, open| (id(n), Known { owner: site(ME), open, ..foreign_known(n) });
    let containers = [known(7, open.as_ref().map(|open| open.id)), known(8, None)].into();
    did(&bench.site.recover(START, members_of(3), containers, Vec::from_iter(open), journal))
}

fn asleep() -> Bench {
    Bench { site: classic_site(ME), now: START }
}

#[test]
fn a_source_renounces_an_offer_once_and_only_while_its_container_runs() {
    for (steps, attempt) in [(1, Some(0)), (2, Some(1)), (3, None), (4, None)] {
        let Bench { mut site, now } = source(steps);
        let effects = [site.renounce_offers(now), site.renounce_offers(now)].concat();
        let expected = attempt.map_or(vec![], |attempt| vec![Did::Journal(RENOUNCE), Did::End(attempt)]);
        assert_eq!((did(&effects), site.renounced().next()), (expected, attempt.map(|_| OFFER)), "after {steps}");
    }
}

#[test]
fn an_offer_whose_winner_is_pulling_is_renounced_only_for_a_command() {
    let Bench { mut site, now } = source(2);
    site.handoff(now, OFFER, handoff::Input::Taken);
    assert_eq!(did(&site.renounce_offers(now)), []);
    assert_eq!(did(&site.renounce_offer(now, OFFER)), [Did::Journal(RENOUNCE), Did::End(1)]);
}

#[test]
fn a_source_that_has_renounced_ends_the_offer_whatever_the_ledger_has_committed_meanwhile() {
    let mut bench = source(1);
    bench.site.renounce_offers(bench.now);
    let ledger = |event| Input::Ledger { time: START, event };
    let [_, awarded, readied, _] = handoff(bench.now);
    for (input, expected) in [
        (awarded, vec![Did::End(1)]),
        (readied, vec![]),
        (
            ledger(Event::Passed { offer: OFFER, attempt: 2, winner: site(2), reason: Reason::Silent }),
            vec![Did::End(2)],
        ),
        (ledger(Event::Readied { offer: OFFER, attempt: 2 }), vec![]),
        (
            ledger(Event::Ended { offer: OFFER, reason: EndReason::Aborted(Reason::Silent) }),
            vec![Did::Journal(Closed { offer: OFFER })],
        ),
    ] {
        assert_eq!(did(&bench.on(input.clone())), expected, "{input:?}");
    }
    assert!(!bench.site.is_busy(&id(7)));
}

#[test]
fn a_renunciation_outlasts_a_restart() {
    for (stage, expected) in [
        (Some(Stage::Awarded), Did::End(1)),
        (Some(Stage::Ready), Did::End(1)),
        (None, Did::Journal(Closed { offer: OFFER })),
    ] {
        let mut bench = asleep();
        let effects = restart(&mut bench, stage.map(|stage| open(ME, 1, stage)), &[RENOUNCE]);
        assert_eq!((effects, bench.site.renounced().next()), (vec![expected], stage.map(|_| OFFER)));
    }
}

#[test]
fn only_an_abort_without_a_yield_says_so() {
    for (steps, is_marked) in [(2, true), (4, false)] {
        let mut bench = source(steps);
        let effects = bench.later(3_600_000).on(Input::Tick);
        let marks = effects.iter().filter_map(|effect| match effect {
            Effect::Append(message) if message.name() == "abort" => Some(message.attributes().has::<NeverYielded>()),
            _ => None,
        });
        assert_eq!(marks.collect::<Vec<_>>(), [is_marked], "after {steps}");
    }
}

#[test]
fn a_handoff_ends_with_a_record_that_any_rules_accept() {
    for rules in crate::version::FIRST_RULES..=NEWEST_RULES {
        let effects = source(2).under(rules).later(3_600_000).on(Input::Tick);
        let is_refused = |effect: &Effect| matches!(effect, Effect::Append(record) if record.since_rules() > rules);
        assert!(abort(&effects).is_some() && !effects.iter().any(is_refused), "rules {rules}: {effects:?}");
    }
}

#[test]
fn a_container_with_a_pending_change_is_not_offered() {
    let mut bench = source(0);
    let migrate = |n| Input::Operator(OperatorCommand::Migrate { container: id(n), prefer: None });
    for (kept, n, is_offered) in [(Some(7), 7, false), (Some(7), 8, true), (None, 7, true)] {
        bench.site.keep_here(kept.map(id).into_iter().collect());
        assert_eq!(offered(&bench.on(migrate(n))).len(), usize::from(is_offered), "{n} with {kept:?} kept");
    }
}

#[test]
fn an_earlier_offer_of_a_container_with_a_pending_change_is_renounced_before_any_freeze() {
    for steps in 0..3 {
        let mut bench = source(steps);
        bench.site.keep_here([id(7)].into());
        let effects: Vec<_> = handoff(bench.now).into_iter().skip(steps).flat_map(|input| bench.on(input)).collect();
        let others: Vec<_> = did(&effects).into_iter().filter(|did| !matches!(did, Did::End(_))).collect();
        assert_eq!(others, [Did::Journal(RENOUNCE)], "after {steps}");
    }
}

#[test]
fn a_restart_renounces_an_earlier_offer_of_a_container_with_a_pending_change() {
    for stage in [Stage::Awarded, Stage::Ready] {
        let mut bench = asleep();
        bench.site.keep_here([id(7)].into());
        assert_eq!(restart(&mut bench, Some(open(ME, 1, stage)), &[]), [Did::Journal(RENOUNCE), Did::End(1)]);
    }
}

#[test]
fn a_deferred_arrival_blocks_only_its_own_container_until_the_ledger_is_current() {
    let (freeze_ms, collect_ms) = (Millis(0), Millis(0));
    let body =
        Yield { offer: OFFER, attempt: 1, target: site(ME), epoch: Epoch(1), freeze_ms, collect_ms, root: Hash::ZERO };
    let yielded = Signed::sign(&MESH, &key(1), body).unwrap().into_signed();
    let journal = [JournalEntry::Bid { offer: OFFER, container: id(7) }, JournalEntry::Receipt { attempt: 1, yielded }];
    let undeferred = restart(&mut asleep(), Some(open(1, ME, Stage::Received)), &journal);
    assert!(undeferred.iter().any(|did| matches!(did, Did::Task(_))), "{undeferred:?}");
    let returned =
        Event::Returned { offer: OFFER, container: id(7), owner: site(1), epoch: Epoch(3), possible_loss: true };
    for (missed, expected) in [
        (None, undeferred),
        (Some(returned), vec![Did::Task(Action::Discard)]),
        (Some(closed(7)), vec![Did::Journal(Closed { offer: OFFER })]),
    ] {
        let mut bench = asleep();
        bench.site.defer_arrivals();
        let mut early = restart(&mut bench, Some(open(1, ME, Stage::Received)), &journal);
        early.extend(did(&bench.later(600_000).on(Input::Tick)));
        early.extend(missed.iter().flat_map(|event| did(&bench.sees(event.clone()))));
        assert_eq!((early, [7, 8].map(|n| bench.site.is_busy(&id(n)))), (vec![], [true, false]));
        let effects = did(&bench.site.confirm_arrivals(bench.now, &journal));
        assert_eq!((effects, bench.site.has_deferred_arrivals()), (expected, false), "{missed:?}");
    }
}

#[test]
fn a_deferred_arrival_keeps_its_room() {
    let mut bench = asleep();
    bench.site.defer_arrivals();
    restart(&mut bench, Some(open(1, ME, Stage::Received)), &[]);
    bench.loaded(1, &[8]);
    assert_eq!(bench.site.capacity(bench.now).map(|capacity| capacity.memory.reserved), Some(Bytes(2 * GIB)));
}

#[test]
fn a_source_without_its_journal_thaws_only_once_the_ledger_has_ended_the_offer() {
    let mut bench = asleep();
    let ready = open(ME, 1, Stage::Ready);
    let journal = bench.site.hold_offers([&ready].into_iter());
    assert_eq!(restart(&mut bench, Some(ready), &journal), [Did::End(1)]);
    assert_eq!(did(&bench.later(600_000).on(Input::Tick)), [Did::End(1)]);
    assert_eq!((did(&bench.site.release_held(bench.now, &journal)), bench.site.held().count()), (vec![], 1));
    let ended = Event::Ended { offer: OFFER, reason: EndReason::Aborted(Reason::Silent) };
    assert_eq!(did(&bench.sees(ended)), [Did::Task(Action::Thaw)]);
    assert_eq!((did(&bench.site.release_held(bench.now, &journal)), bench.site.held().count()), (vec![], 0));

    let (mut bench, received) = (asleep(), open(ME, 1, Stage::Received));
    let journal = bench.site.hold_offers([&received].into_iter());
    assert_eq!(restart(&mut bench, Some(received), &journal), [Did::Task(Action::Freeze { target: site(1) })]);
}

#[test]
fn a_winner_without_its_journal_does_nothing_until_the_ledger_has_decided() {
    let passed = Event::Passed { offer: OFFER, attempt: 2, winner: site(2), reason: Reason::Silent };
    let returned =
        Event::Returned { offer: OFFER, container: id(7), owner: site(1), epoch: Epoch(3), possible_loss: true };
    for (open, decision) in [(open(1, ME, Stage::Ready), passed), (open(1, ME, Stage::Received), returned)] {
        let mut bench = asleep();
        let journal = bench.site.hold_offers([&open].into_iter());
        let mut early = restart(&mut bench, Some(open.clone()), &journal);
        early.extend(did(&bench.later(600_000).on(Input::Tick)));
        early.extend(did(&bench.site.release_held(bench.now, &journal)));
        early.extend(did(&bench.sees(decision)));
        assert_eq!((early, [7, 8].map(|n| bench.site.is_busy(&id(n)))), (vec![], [true, false]), "{open:?}");
        let effects = did(&bench.site.release_held(bench.now, &journal));
        assert_eq!((effects, bench.site.held().count()), (vec![Did::Task(Action::Discard)], 0), "{open:?}");
    }
}

#[test]
fn only_a_committed_receipt_of_this_site_is_deferred() {
    for (open, is_deferred) in [
        (open(1, ME, Stage::Received), true),
        (open(1, ME, Stage::Ready), false),
        (open(ME, 1, Stage::Received), false),
        (open(1, 2, Stage::Received), false),
    ] {
        let mut bench = asleep();
        bench.site.defer_arrivals();
        restart(&mut bench, Some(open.clone()), &[]);
        assert_eq!(bench.site.has_deferred_arrivals(), is_deferred, "{open:?}");
    }
}

#[test]
fn a_peer_is_heard_by_the_arrival_of_its_gossip_whatever_its_clock_shows() {
    for at in [START.0 - 600_000, START.0 - 15_001, START.0 + 15_001] {
        let mut peer = Bench::at(1, members_of(3));
        peer.loaded(1, &[]);
        let capacity = Capacity { at: Time(at), ..peer.site.capacity(START).unwrap() };
        let mut bench = Bench::of(3);
        bench.on(Input::Capacity(Signed::sign(&MESH, &key(1), capacity).unwrap()));
        let heard = [15_000, 15_001].map(|ms| bench.site.heard(START.after(Millis(ms))).count());
        assert_eq!(heard, [1, 0], "dated {at}");
    }
}

#[test]
fn a_source_whose_clock_is_15_s_ahead_of_the_blocks_leaves_its_container_running() {
    let mut bench = source(2);
    let [.., readied, _] = handoff(bench.now);
    assert_eq!(did(&bench.later(15_000).on(readied)), [Did::Pass]);
    assert!(!bench.site.is_frozen(&id(7)));
}
