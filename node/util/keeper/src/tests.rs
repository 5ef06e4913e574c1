//! The back-off and the reports take their time as an argument. The loop's tests use pauses of a moment or of a day.

use tokio::sync::{mpsc, oneshot, watch};

use super::*;

const MOMENT: Duration = Duration::from_millis(1);
const DAY: Duration = Duration::from_secs(86_400);

type Outcome = Result<Next, Failure>;

fn keepers() -> Keepers<Failure> {
    Keepers::new(KeeperMetrics::default(), CancellationToken::new(), Path::new("/nonexistent"), false, |failure| {
        failure
    })
}

fn failure() -> Outcome {
    Err(Failure { error: "the disk is full".to_owned(), remedy: None })
}

/// The runs of a keeper. Each lasts until the test sends its outcome.
struct Runs(mpsc::UnboundedReceiver<oneshot::Sender<Outcome>>);

impl Runs {
    fn of(keeper: Keeper<Failure>) -> Self {
        let (begun, runs) = mpsc::unbounded_channel();
        keeper.spawn(begun, |begun| {
            let (finish, outcome) = oneshot::channel::<Outcome>();
            begun.send(finish).unwrap();
            Box::pin(async { outcome.await.unwrap_or(Ok(Next::Idle)) })
        });
        Self(runs)
    }

    async fn finish_next(&mut self, outcome: Outcome) {
        self.0.recv().await.unwrap().send(outcome).unwrap();
    }

    async fn assert_none_begins(&mut self) {
        assert!(timeout(MOMENT * 20, self.0.recv()).await.is_err(), "the keeper has run again");
    }
}

#[tokio::test]
async fn a_keeper_waits_for_the_end_of_a_rebuild_unless_it_is_exempt() {
    let (keepers, (sender, value)) = (keepers(), watch::channel(0));
    keepers.is_rebuilding.send_replace(true);
    let mut waiting = Runs::of(keepers.define("test", "work").woken_by(changes(&value)));
    Runs::of(keepers.define("exempt", "work").also_during_rebuild()).finish_next(Ok(Next::Idle)).await;
    sender.send_replace(1);
    waiting.assert_none_begins().await;
    keepers.end_rebuild();
    waiting.finish_next(Ok(Next::Idle)).await;
}

#[tokio::test]
async fn events_during_a_run_cause_one_more_run_and_an_idle_keeper_sets_no_timer() {
    let (keepers, (sender, value)) = (keepers(), watch::channel(0));
    let mut runs = Runs::of(keepers.define("test", "work").woken_by(changes(&value)));
    let first = runs.0.recv().await.unwrap();
    for number in 1..=3 {
        sender.send_replace(number);
        runs.assert_none_begins().await;
    }
    first.send(Ok(Next::Idle)).unwrap();
    runs.finish_next(Ok(Next::Idle)).await;
    drop(sender);
    runs.assert_none_begins().await;
    let series = keepers.metrics.of("test");
    assert_eq!((series.runs.get(), series.timers.get()), (2, 0));
}

#[tokio::test]
async fn an_event_ends_a_pause_and_a_back_off_and_a_stop_ends_the_keeper() {
    let (keepers, notify) = (keepers(), Arc::default());
    let mut runs =
        Runs::of(keepers.define("test", "work").woken_by(notifications(&notify)).retrying(Retry::every(DAY)));
    for outcome in [Ok(Next::After(DAY)), failure()] {
        runs.finish_next(outcome).await;
        runs.assert_none_begins().await;
        notify.notify_one();
    }
    let _unfinished = runs.0.recv().await.unwrap();
    keepers.stopping.cancel();
    assert!(runs.0.recv().await.is_none());
}

#[tokio::test]
async fn the_pace_holds_back_events_but_neither_timers_nor_retries() {
    let notify = Arc::default();
    let keeper = keepers().define("test", "work").woken_by(notifications(&notify));
    let mut runs = Runs::of(keeper.paced(DAY).retrying(Retry::every(MOMENT)));
    for outcome in [Ok(Next::After(MOMENT)), failure(), Ok(Next::Idle)] {
        runs.finish_next(outcome).await;
        notify.notify_one();
    }
    runs.assert_none_begins().await;
}

#[tokio::test]
async fn a_key_has_one_task_whose_end_wakes_the_keeper() {
    let keeper = keepers().define("test", "work");
    let (mut tasks, mut runs) = (keeper.tasks(), Runs::of(keeper));
    runs.finish_next(Ok(Next::Idle)).await;
    let (mut slow, result) = oneshot::channel();
    tasks.start("slow", async { result.await.unwrap() });
    tasks.start("slow", ready(1));
    tasks.start("quick", ready(2));
    runs.finish_next(Ok(Next::Idle)).await;
    assert!(tasks.is_busy(&"quick"), "its result has not been taken");
    assert_eq!(tasks.take_finished(), [("quick", 2)]);
    assert!(tasks.is_busy(&"slow") && !tasks.is_busy(&"quick"));
    tasks.retain(|key| *key != "slow");
    slow.closed().await;
}

#[test]
fn each_key_has_a_pause_that_doubles_up_to_its_bound() {
    let (retry, now) = (Retry::up_to(Duration::from_secs(5)), std::time::Instant::now());
    assert_eq!([1, 2, 3, 4, u32::MAX].map(|failures| retry.pause(failures).as_secs()), [1, 2, 4, 5, 5]);
    let mut backoffs = Backoffs::default();
    assert_eq!(["a", "a", "b"].map(|key| backoffs.fail(key, retry, now)), [1, 2, 1]);
    assert_eq!(["a", "b", "c"].map(|key| backoffs.is_paused(&key, now + Duration::from_secs(1))), [true, false, false]);
    backoffs.reset(&"a");
    assert_eq!(backoffs.fail("a", retry, now), 1);
}

#[test]
fn a_keeper_is_reported_after_several_failures_over_some_time_until_it_succeeds_or_ends() {
    let (keepers, start) = (keepers(), std::time::Instant::now());
    let Keeper { mut status, retry, .. } = keepers.define("test", "work");
    let reported = || (keepers.failing().len(), keepers.metrics.of("test").failing.get());
    for (at_s, outcome, pause_s, is_reported) in [
        (0, failure(), 1, false),
        (0, failure(), 2, false),
        (14, failure(), 4, false),
        (15, failure(), 8, true),
        (23, failure(), 16, true),
        (39, Ok(Next::After(Duration::ZERO)), 0, false),
        (40, failure(), 1, false),
        (90, failure(), 2, false),
        (92, failure(), 4, true),
    ] {
        let next = status.account(outcome, retry, start + Duration::from_secs(at_s));
        assert_eq!(next, Next::After(Duration::from_secs(pause_s)), "at {at_s} s");
        assert_eq!(reported(), (usize::from(is_reported), i64::from(is_reported)), "at {at_s} s");
    }
    assert_eq!(keepers.failing()[0].error, "the keeper `test` keeps failing to work: the disk is full");
    drop(status);
    assert_eq!(reported(), (0, 0));
}
