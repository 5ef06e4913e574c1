//! The rules on the operator's commands: each succeeds in the end, and then has its effect.

use super::safety::COPY_INSTANT_MS;
use super::timeline::Timeline;
use super::{Kind, Violation};
use crate::chaos::history::{Command, History, Span, Verb, Write};

/// At least one command in so many must succeed before the last fault has ended.
const SUCCESS_EVERY: usize = 10;

/// The container answered between a stop and the next start.
pub fn ran_while_stopped(timeline: &Timeline) -> Option<Violation> {
    let commands = &timeline.container.commands;
    let ends = commands.iter().skip(1).map(|next| next.span.from_ms).chain([u64::MAX]);
    commands.iter().zip(ends).filter(|(it, _)| it.verb == Verb::Stop).find_map(|(stop, end_ms)| {
        let write = writes_after(timeline, stop).find(|write| write.span.to_ms < end_ms)?;
        let detail = "it answered after `stop` had succeeded, and before any `start`".to_owned();
        Some(timeline.violation(Kind::RanWhileStopped, Span::new(stop.span.to_ms, write.span.to_ms), detail))
    })
}

/// A process outlived a command that ends it, or a restore kept a write that is newer than its backup.
pub fn without_effect(timeline: &Timeline) -> Vec<Violation> {
    let outlived = timeline.container.commands.iter().filter(|it| it.verb.ends_process()).filter_map(|command| {
        let old = timeline.writes.iter().rfind(|write| write.span.to_ms < command.span.from_ms)?;
        writes_after(timeline, command).find(|write| write.instance == old.instance)?;
        Some((command, "the process from before it still answered"))
    });
    let kept = timeline.restores().filter(|(_, restore)| restore.has_succeeded).filter_map(|(backup, restore)| {
        let list = timeline.container.list.as_ref()?;
        let mut newer = timeline
            .writes
            .iter()
            .filter(|it| it.span.from_ms > backup.span.to_ms && it.span.to_ms < restore.span.from_ms);
        newer.find(|write| list.values.get(write.index) == Some(&write.value))?;
        Some((restore, "the list has a write from after the backup"))
    });
    let violation = |(command, why): (&Command, &str)| {
        timeline.violation(Kind::NoEffect, command.span, format!("`{}` succeeded, and {why}", command.verb))
    };
    outlived.chain(kept).map(violation).collect()
}

/// The writes that were sent after a command's success; none if a takeover has returned to a copy from before that.
fn writes_after<'a>(timeline: &'a Timeline, command: &Command) -> impl Iterator<Item = &'a Write> + use<'a> {
    let done_ms = command.span.to_ms;
    let holds = command.has_succeeded && !timeline.was_taken_over(Span::at(done_ms).widened(0, COPY_INSTANT_MS));
    timeline.writes.iter().filter(move |write| holds && write.span.from_ms > done_ms)
}

/// A command still failed long after the last fault.
pub fn refused(timeline: &Timeline) -> Option<Violation> {
    let command = timeline.container.commands.iter().find(|it| !it.has_succeeded)?;
    let last = command.failures.last().map_or("", String::as_str);
    Some(timeline.violation(Kind::Refused, command.span, format!("`{}` never succeeded: {last}", command.verb)))
}

/// A kind of command never succeeded, or nearly none did before the last fault had ended.
pub fn too_few(history: &History) -> Option<Violation> {
    let all = history.commands().count();
    let early = history.commands().filter(|it| it.has_succeeded && it.span.to_ms <= history.healed_ms()).count();
    let is_missing = |verb: &&Verb| !history.commands().any(|it| it.verb == **verb && it.has_succeeded);
    let detail = match history.verbs.iter().find(is_missing) {
        Some(verb) => format!("no `{verb}` has succeeded"),
        None if !history.verbs.is_empty() && early * SUCCESS_EVERY < all => {
            format!("{early} of {all} commands succeeded before the last fault had ended")
        }
        None => return None,
    };
    Some(Violation {
        kind: Kind::TooFewCommands,
        subject: "the mesh".to_owned(),
        span: Span::at(history.stopped_ms),
        detail,
    })
}
