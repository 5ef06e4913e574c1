//! Each test edits a history that keeps all promises, and names the violations that the checker must then find.

use std::ops::Range;

use super::{Kind, check};
use crate::chaos::SITES;
use crate::chaos::history::*;
use crate::chaos::schedule::{Action, Step};

/// The length of the run in seconds.
const END: u64 = 200;

/// One container with one write and one report of each site in every second. It moves from `s1` to `s2` at 10 s, and
/// its standby `s3` always has a copy that is 2 s old.
struct Run(History);

fn span(seconds: Range<u64>) -> Span {
    Span::new(seconds.start * 1000, seconds.end * 1000)
}

impl Run {
    fn new(on_site_loss: OnSiteLoss) -> Self {
        let write = |second: u64| {
            let span = Span::new(second * 1000, second * 1000 + 10);
            Write { span, value: second, index: 0, instance: 1, copy: 1 }
        };
        let protection = (on_site_loss != OnSiteLoss::Wait).then(|| Protection {
            protected: true,
            standby_name: Some("s3".into()),
            copy: Some("memory".into()),
            copy_age_ms: Some(2000),
            problem: None,
        });
        let line = Line { owner_name: "s1".into(), epoch: 1, state: "running".into(), protection, ..Line::default() };
        let report = &|second: u64, site| Report { site, span: Span::at(second * 1000), line: line.clone() };
        let container = ContainerHistory {
            name: "cache".into(),
            on_site_loss,
            clients: vec![ClientHistory {
                side: "s4".into(),
                writes: (0..END).map(write).collect(),
                ..Default::default()
            }],
            reports: (0..END).flat_map(|second| (1..=SITES).map(move |site| report(second, site))).collect(),
            list: Some(List { instance: 1, intact: true, values: Vec::new() }),
            ..ContainerHistory::default()
        };
        let history = History { seed: 7, stopped_ms: END * 1000, containers: vec![container], ..History::default() };
        Self(history).losing(0..0).moved(10, "s2")
    }

    fn container(mut self, edit: impl FnOnce(&mut ContainerHistory)) -> Self {
        edit(&mut self.0.containers[0]);
        self
    }

    fn writes(self, seconds: Range<u64>, edit: impl Fn(&mut Write)) -> Self {
        self.container(|it| it.clients[0].writes.iter_mut().filter(|it| seconds.contains(&it.value)).for_each(edit))
    }

    fn lines(self, from: u64, edit: impl Fn(&mut Line)) -> Self {
        let is_later = |report: &&mut Report| report.span.to_ms >= from * 1000;
        self.container(|it| it.reports.iter_mut().filter(is_later).for_each(|report| edit(&mut report.line)))
    }

    /// The final list lacks the writes of these seconds, and has all others.
    fn losing(self, seconds: Range<u64>) -> Self {
        let values: Vec<u64> = (0..END).filter(|value| !seconds.contains(value)).collect();
        self.writes(0..END, |write| write.index = values.partition_point(|value| *value < write.value))
            .container(|it| it.list.as_mut().unwrap().values.clone_from(&values))
    }

    fn silent(self, seconds: Range<u64>) -> Self {
        self.container(|it| it.clients[0].writes.retain(|write| !seconds.contains(&write.value)))
    }

    fn moved(self, at: u64, to: &str) -> Self {
        self.writes(at..END, |write| write.copy = at).lines(at, |line| {
            (line.owner_name, line.epoch, line.takeover) = (to.into(), line.epoch + 1, None);
        })
    }

    fn restarted(self, at: u64) -> Self {
        self.writes(at..END, |write| (write.instance, write.copy) = (at, at))
            .container(|it| it.list.as_mut().unwrap().instance = at)
    }

    fn reporting_loss(self, at: u64) -> Self {
        self.lines(at, |line| line.memory_loss = Some(MemoryLoss { at_ms: at * 1000, reason: "no image".into() }))
    }

    fn fault(mut self, site: usize, action: Action, seconds: Range<u64>) -> Self {
        let step = Step { at_ms: 0, lasts_ms: 0, site, action };
        self.0.steps.push(Performed { step, span: span(seconds), note: String::new() });
        self
    }

    /// `s2` falls silent at 50 s, and `s3` resumes the copy of this second at 60 s.
    fn taken_over(self, copy: u64) -> Self {
        let takeover = Takeover { record: "a".into(), from_name: "s2".into(), copy_taken_ms: Some(copy * 1000) };
        let ageing = |report: &mut Report| {
            if let (Some(protection), 50_000..60_000) = (&mut report.line.protection, report.span.to_ms) {
                protection.copy_age_ms = Some(report.span.to_ms - 48_000);
            }
        };
        let run = self.silent(50..60).losing(copy..60).moved(60, "s3");
        run.lines(60, |line| line.takeover = Some(takeover.clone()))
            .container(|it| it.reports.iter_mut().for_each(ageing))
    }

    fn broken(self, seconds: Range<u64>) -> Self {
        self.container(|it| it.clients[0].breaks.push(Break { span: span(seconds), error: "reset".into() }))
    }

    fn command(self, verb: Verb, seconds: Range<u64>) -> Self {
        self.container(|it| {
            it.commands.push(Command { verb, span: span(seconds), failures: Vec::new(), has_succeeded: true })
        })
    }

    #[track_caller]
    fn finds(self, expected: &[Kind]) {
        let found = check(&self.0);
        assert_eq!(found.iter().map(|violation| violation.kind).collect::<Vec<_>>(), expected, "{found:#?}");
    }
}

fn unprotected() -> Run {
    Run::new(OnSiteLoss::Wait)
}

/// A container that is resumed from its last copy while its site is cut off.
fn resumed() -> Run {
    Run::new(OnSiteLoss::Resume).fault(2, Action::Isolate, 50..70).taken_over(48)
}

#[test]
fn a_member_that_moves_alone_splits_its_group() {
    let beside = |mut run: Run| {
        run.0.containers.extend(unprotected().0.containers);
        run.0.containers.iter_mut().for_each(|it| it.group = Some("pair".into()));
        run
    };
    beside(unprotected()).finds(&[]);
    beside(unprotected().moved(20, "s3")).finds(&[Kind::SplitGroup; 2]);
}

#[test]
fn a_move_and_a_takeover_from_the_last_copy_break_no_promise() {
    unprotected().finds(&[]);
    resumed().broken(49..61).finds(&[]);
}

#[test]
fn an_old_copy_that_answers_after_the_new_one_is_a_second_copy() {
    unprotected().writes(12..13, |write| write.copy = 1).finds(&[Kind::TwoCopies]);
    resumed().writes(61..62, |write| write.copy = 10).finds(&[Kind::TwoCopies]);
    // The request came before the new copy's first answer, so the old copy may have handled it in time.
    unprotected().writes(9..10, |write| write.span.to_ms = 15_000).finds(&[]);
}

#[test]
fn a_fenced_copy_may_return_by_a_second_change_of_owner_but_not_alternate() {
    let returned = || resumed().moved(63, "s2").writes(63..END, |write| write.copy = 10);
    returned().finds(&[]);
    returned().writes(65..66, |write| write.copy = 60).finds(&[Kind::TwoCopies]);
}

#[test]
fn a_copy_that_answers_again_after_a_restart_elsewhere_needs_a_second_change_of_owner_too() {
    let restarted = || resumed().container(|it| it.on_site_loss = OnSiteLoss::Restart).restarted(60);
    let first_copy = |write: &mut Write| (write.instance, write.copy) = (1, 10);
    restarted().moved(63, "s2").writes(63..END, first_copy).moved(150, "s4").finds(&[]);
    restarted().writes(63..END, first_copy).finds(&[Kind::TwoCopies]);
}

#[test]
fn only_a_takeover_loses_writes_and_none_from_before_the_reported_copy() {
    unprotected().losing(9..10).finds(&[Kind::LostWrites]);
    unprotected().fault(2, Action::KillHost, 50..60).restarted(60).losing(49..50).finds(&[Kind::LostWrites]);
    resumed().losing(45..60).finds(&[Kind::LostWrites]);
    resumed().losing(48..62).finds(&[Kind::LostWrites]);
    Run::new(OnSiteLoss::Resume).fault(2, Action::Isolate, 50..70).taken_over(30).finds(&[Kind::LostWrites]);
}

#[test]
fn an_unprotected_container_loses_its_memory_only_with_its_own_host() {
    unprotected().fault(2, Action::KillHost, 50..60).restarted(60).finds(&[]);
    for (site, action) in [(1, Action::KillHost), (2, Action::KillDaemon), (2, Action::KillEngine)] {
        unprotected().fault(site, action, 50..60).restarted(60).finds(&[Kind::LostMemory]);
    }
}

#[test]
fn a_stateless_container_starts_empty_at_a_move_and_not_otherwise() {
    let stateless = || unprotected().container(|it| it.stateless = true);
    stateless().restarted(10).losing(0..10).broken(9..10).finds(&[]);
    stateless().restarted(90).losing(0..90).finds(&[Kind::LostMemory]);
}

#[test]
fn a_protected_container_loses_its_memory_only_if_its_owner_returns_or_its_standby_fails_too_and_never_silently() {
    let lost = || resumed().restarted(60);
    lost().reporting_loss(60).finds(&[Kind::LostMemory]);
    lost().reporting_loss(60).fault(3, Action::PruneImages, 55..55).finds(&[Kind::LostMemory]);
    lost().reporting_loss(60).fault(3, Action::FillDisk, 55..58).finds(&[]);
    lost().fault(3, Action::FillDisk, 55..58).finds(&[Kind::SilentMemoryLoss]);
    lost().reporting_loss(20).fault(3, Action::FillDisk, 55..58).finds(&[Kind::SilentMemoryLoss]);
    lost().container(|it| it.on_site_loss = OnSiteLoss::Restart).finds(&[]);
    let rebooted = Run::new(OnSiteLoss::Resume).fault(2, Action::KillHost, 50..53).restarted(53);
    rebooted.finds(&[Kind::SilentMemoryLoss]);
}

#[test]
fn a_takeover_needs_a_fault_of_the_owner_or_of_two_other_sites() {
    let bystander = || Run::new(OnSiteLoss::Resume).fault(4, Action::KillHost, 50..70).taken_over(48);
    bystander().finds(&[Kind::NeedlessTakeover]);
    bystander().fault(5, Action::Isolate, 45..58).finds(&[]);
    let long_ago = || bystander().fault(2, Action::KillHost, 20..25);
    long_ago().finds(&[Kind::NeedlessTakeover]);
    long_ago().silent(20..60).finds(&[]);
}

#[test]
fn a_connection_must_outlive_moves_and_cuts() {
    unprotected().broken(9..10).finds(&[Kind::LostConnection]);
    unprotected().fault(2, Action::Isolate, 50..70).broken(49..71).finds(&[Kind::LostConnection]);
    resumed().broken(100..101).finds(&[Kind::LostConnection]);
    unprotected().container(|it| it.clients[0].patient = true).silent(50..END).finds(&[Kind::LostConnection]);
}

#[test]
fn everything_must_answer_thirty_seconds_after_the_last_fault() {
    let cut = || unprotected().fault(2, Action::Isolate, 50..70);
    cut().silent(50..99).finds(&[]);
    cut().silent(50..101).finds(&[Kind::Down]);
    cut().silent(150..END).finds(&[Kind::Down]);
    cut().container(|it| it.list = None).finds(&[Kind::Down]);
}

#[test]
fn only_a_post_copy_may_stay_down_after_the_loss_of_its_source() {
    let stranded = |post_copy, killed, at| {
        let moving = unprotected().lines(48, |line| line.offer = Some("b".into())).moved(50, "s3");
        let down = moving.fault(killed, Action::KillHost, at..at + 5).silent(50..END);
        down.container(|it| (it.list, it.post_copy) = (None, post_copy))
    };
    stranded(true, 2, 50).finds(&[]);
    stranded(true, 2, 62).finds(&[]);
    stranded(true, 2, 50).lines(55, |line| line.offer = None).finds(&[Kind::Down]);
    stranded(true, 3, 50).finds(&[Kind::Down, Kind::Unsettled]);
    stranded(false, 2, 50).finds(&[Kind::Down, Kind::Unsettled]);
}

#[test]
fn all_sites_must_end_up_showing_it_running_and_protected() {
    resumed().lines(60, |line| line.protection.as_mut().unwrap().protected = false).finds(&[Kind::Unsettled]);
    unprotected().lines(100, |line| line.state = "frozen".into()).finds(&[Kind::Unsettled]);
    let behind = |report: &mut Report| report.line.epoch = if report.site == 5 { 1 } else { report.line.epoch };
    unprotected().container(|it| it.reports.iter_mut().for_each(behind)).finds(&[Kind::Unsettled]);
}

#[test]
fn wrong_memory_leftovers_crashes_and_an_idle_run_are_violations() {
    unprotected().container(|it| it.list.as_mut().unwrap().intact = false).finds(&[Kind::Corrupt]);
    unprotected().lines(0, |line| line.epoch = 1).finds(&[Kind::NothingMoved]);
    let note = |site| SiteNote { site, at_ms: 55_000, text: "text".into() };
    let full = || unprotected().fault(2, Action::FillDisk, 50..60).0;
    Run(History { exits: vec![note(2)], ..full() }).finds(&[]);
    Run(History { exits: vec![note(3)], ..full() }).finds(&[Kind::Crash]);
    Run(History { leftovers: vec![note(2)], ..full() }).finds(&[Kind::Leftover]);
}

#[test]
fn a_violation_names_the_container_the_times_and_the_faults_near_them() {
    let history = unprotected().fault(1, Action::Isolate, 5..9).fault(2, Action::KillDaemon, 50..60).restarted(60).0;
    let expected = "LostMemory: cache, 00:00:59.000 (+59.0 s) to 00:01:00.010 (+60.0 s)
  it was restarted, although its host was not killed, and it was not taken over
    00:00:50.000 (+50.0 s) to 00:01:00.000 (+60.0 s)  kill the daemon of s2\n";
    assert_eq!(check(&history)[0].describe(&history), expected);
}

#[test]
fn only_a_command_that_ends_the_process_costs_memory_and_connections_and_none_costs_writes() {
    for verb in [Verb::Restart, Verb::Update] {
        let commanded = || Run::new(OnSiteLoss::Resume).command(verb, 50..55);
        commanded().restarted(53).broken(52..53).finds(&[]);
        commanded().restarted(53).losing(52..53).finds(&[Kind::LostWrites]);
        commanded().restarted(53).restarted(70).reporting_loss(70).finds(&[Kind::LostMemory]);
        commanded().finds(&[Kind::NoEffect]);
    }
    for verb in [Verb::Start, Verb::Sleep, Verb::Backup, Verb::Protect] {
        let commanded = || unprotected().command(verb, 50..55);
        commanded().finds(&[]);
        commanded().restarted(53).finds(&[Kind::LostMemory]);
        commanded().broken(52..53).finds(&[Kind::LostConnection]);
    }
}

#[test]
fn a_stopped_container_stays_stopped_unless_an_older_copy_takes_over() {
    let stopped = |run: Run, at: u64| run.command(Verb::Stop, at..at + 1).command(Verb::Start, 80..82);
    stopped(unprotected(), 40).silent(41..81).restarted(81).finds(&[]);
    let rebooted = stopped(unprotected(), 40).fault(2, Action::KillHost, 50..60);
    rebooted.silent(41..60).restarted(60).finds(&[Kind::RanWhileStopped]);
    stopped(resumed(), 49).finds(&[]);
    stopped(resumed(), 40).silent(41..60).restarted(60).finds(&[Kind::RanWhileStopped]);
}

#[test]
fn a_restore_loses_exactly_the_writes_since_its_backup() {
    let restored = || unprotected().command(Verb::Backup, 40..43).command(Verb::Restore, 50..55).restarted(54);
    restored().losing(41..54).finds(&[]);
    restored().losing(39..54).finds(&[Kind::LostWrites]);
    restored().losing(41..57).finds(&[Kind::LostWrites]);
    restored().losing(46..54).finds(&[Kind::NoEffect]);
}

#[test]
fn a_container_must_answer_thirty_seconds_after_its_last_command() {
    let restarted = |at| unprotected().command(Verb::Restart, 100..110).silent(101..at).restarted(at);
    restarted(139).finds(&[]);
    restarted(141).finds(&[Kind::Down]);
}

#[test]
fn a_command_for_another_container_excuses_only_a_silence_after_the_recovery() {
    let busy = |silence| {
        let mut run = unprotected().fault(2, Action::Isolate, 50..70).silent(silence);
        run.0.containers.append(&mut unprotected().command(Verb::Sleep, 60..110).0.containers);
        run
    };
    busy(90..139).finds(&[]);
    busy(90..141).finds(&[Kind::Down]);
    busy(50..101).finds(&[Kind::Down]);
}

#[test]
fn every_kind_of_command_must_succeed_and_some_among_the_faults() {
    let run = || Run(History { verbs: vec![Verb::Sleep], ..unprotected().fault(1, Action::Isolate, 50..70).0 });
    run().command(Verb::Sleep, 50..55).finds(&[]);
    run().command(Verb::Backup, 50..55).finds(&[Kind::TooFewCommands]);
    run().command(Verb::Sleep, 50..75).finds(&[Kind::TooFewCommands]);
    let twice = run().command(Verb::Sleep, 50..55).command(Verb::Sleep, 60..190);
    twice.container(|it| it.commands[1].has_succeeded = false).finds(&[Kind::Refused]);
}
