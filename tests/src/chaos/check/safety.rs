//! The rules on copies and state: what must never happen, or only after certain faults.

use super::timeline::{SeenTakeover, Timeline};
use super::{AFTERMATH_MS, Kind, Violation};
use crate::chaos::history::{OnSiteLoss, Span, Write, clock, site_number};

/// A copy may lack a write that was acknowledged this long before the copy's reported instant.
pub const COPY_INSTANT_MS: u64 = 500;

/// One `ps` showed another member of the container's group at another site.
pub fn split_group(timeline: &Timeline) -> Option<Violation> {
    let group = timeline.container.group.as_ref()?;
    let members = timeline.history.containers.iter().filter(|it| it.group.as_ref() == Some(group));
    members.flat_map(|member| &member.reports).find_map(|theirs| {
        let ours = timeline.reports.iter().find(|it| (it.site, it.span) == (theirs.site, theirs.span))?;
        let (here, there) = (&ours.line.owner_name, &theirs.line.owner_name);
        let detail = || format!("s{} shows it at {here}, and {} at {there}", ours.site, theirs.line.name);
        (here != there).then(|| timeline.violation(Kind::SplitGroup, ours.span, detail()))
    })
}

/// A copy answered a request that was sent after another copy's answer, which in turn followed one of its own.
///
/// A fenced copy may rightly return once, if the ledger gives the container back to its site by a takeover.
pub fn two_copies(timeline: &Timeline) -> Option<Violation> {
    let after = |writes: &[Write], earlier: Write| {
        let later = writes.iter().filter(|write| write.span.from_ms > earlier.span.to_ms);
        later.min_by_key(|write| write.span.to_ms).copied()
    };
    let interleaving = |ours: &[Write], theirs: &[Write]| {
        let between = after(theirs, *ours.iter().min_by_key(|write| write.span.to_ms)?)?;
        let again = after(ours, between)?;
        let before = ours.iter().rfind(|write| write.span.to_ms < between.span.from_ms)?;
        let away = Span::new(before.span.from_ms, again.span.to_ms);
        let was_given_back = timeline.epochs_passed(away) >= 2 && timeline.was_taken_over(away);
        (!was_given_back || after(theirs, again).is_some()).then_some((between, again))
    };
    let copies = || timeline.copies.iter();
    let mut pairs = copies().flat_map(|ours| copies().filter(move |it| it.0 != ours.0).map(move |it| (ours.1, it.1)));
    let (between, again) = pairs.find_map(|(ours, theirs)| interleaving(ours, theirs))?;
    let [one, other] = [again, between].map(|write| clock(write.copy / 1000));
    let detail = format!("the copy that began at {one} answered again after the copy that began at {other}");
    Some(timeline.violation(Kind::TwoCopies, Span::new(between.span.from_ms, again.span.to_ms), detail))
}

/// A site lost a container although no fault had hit it, and the other faults had left it a quorum.
pub fn needless_takeovers(timeline: &Timeline) -> Vec<Violation> {
    let is_needless = |takeover: &&SeenTakeover| {
        // Later faults can delay a takeover, so the cause is sought from the container's last answer on.
        let down = Span::new(timeline.last_answer_before(takeover.span.to_ms), takeover.span.to_ms);
        let recent = timeline.steps_during(down.widened(AFTERMATH_MS, 0));
        let faults: Vec<_> = recent.filter(|it| it.step.disrupts(it.step.site)).collect();
        let overlap = |index: usize| faults[..index].iter().any(|other| other.span.overlaps(faults[index].span));
        !faults.iter().any(|it| it.step.disrupts(takeover.from)) && !(0..faults.len()).any(overlap)
    };
    let violation = |takeover: &SeenTakeover| {
        let detail = format!("it was taken from s{}, which no fault had hit", takeover.from);
        timeline.violation(Kind::NeedlessTakeover, takeover.span, detail)
    };
    timeline.takeovers.iter().filter(is_needless).map(violation).collect()
}

/// It started without its memory and without a command for that, and either no fault allows that or `godwit ps` does not report it.
pub fn lost_memory(timeline: &Timeline) -> Vec<Violation> {
    let mut found = Vec::new();
    for &span in timeline.restarts.iter().filter(|span| !timeline.was_ended_by_command(**span)) {
        let mut losses = timeline.container.reports.iter().filter_map(|report| report.line.memory_loss.as_ref());
        let loss = losses.find(|loss| span.widened(0, AFTERMATH_MS).overlaps(Span::at(loss.at_ms)));
        if let Some(why) = forbids_restart(timeline, span) {
            let reason = loss.map(|loss| format!("; the reported reason is {}", loss.reason)).unwrap_or_default();
            found.push(timeline.violation(Kind::LostMemory, span, format!("it was restarted, although {why}{reason}")));
        }
        if timeline.container.on_site_loss == OnSiteLoss::Resume && loss.is_none() {
            let detail = "it was restarted, and no site's `ps` has a memory_loss for that".to_owned();
            found.push(timeline.violation(Kind::SilentMemoryLoss, span, detail));
        }
    }
    found
}

/// The reason why the container had to keep its memory in this time, if it had to.
fn forbids_restart(timeline: &Timeline, span: Span) -> Option<String> {
    if timeline.container.stateless && timeline.was_moving(span) {
        return None;
    }
    if timeline.host_kills(span).next().is_none() && !timeline.was_taken_over(span) {
        return Some("its host was not killed, and it was not taken over".to_owned());
    }
    // An owner that returns from a loss of power has newer files than the checkpoint, and restarts the container from them.
    let owner = timeline.reports_around(span).last().map(|report| site_number(&report.line.owner_name));
    if timeline.host_kills(span).any(|kill| Some(kill.step.site) == owner) {
        return None;
    }
    let protection = timeline.protection_at(span.from_ms)?;
    let standby = protection.standby_name.as_deref()?;
    let has_memory = protection.protected && protection.copy.as_deref() == Some("memory");
    let is_promised = timeline.container.on_site_loss == OnSiteLoss::Resume && has_memory;
    let was_hit = timeline.steps_during(span).any(|it| it.step.disrupts(site_number(standby)));
    (is_promised && !was_hit).then(|| format!("`ps` called it protected, and no fault hit its standby {standby}"))
}

/// The final list lacks acknowledged writes. A takeover may lose those after the newest copy, and a restore those after its backup.
pub fn lost_writes(timeline: &Timeline) -> Option<Violation> {
    let is_excused = |write: &Write| {
        timeline.takeovers.iter().any(|takeover| takeover.span.widened(COPY_INSTANT_MS, 0).overlaps(write.span))
            || timeline
                .restores()
                .any(|(backup, restore)| Span::new(backup.span.from_ms, restore.span.to_ms).overlaps(write.span))
    };
    let lost: Vec<&Write> = timeline.lost_writes().filter(|write| !is_excused(write)).collect();
    let (first, last) = (lost.first()?, lost.last()?);
    let detail = format!(
        "{} acknowledged writes are lost that no takeover or restore explains; the first had the index {}",
        lost.len(),
        first.index
    );
    Some(timeline.violation(Kind::LostWrites, Span::new(first.span.from_ms, last.span.to_ms), detail))
}

/// Its memory and its file are not of one instant, or a page is wrong.
pub fn corruption(timeline: &Timeline) -> Option<Violation> {
    timeline.container.list.as_ref().filter(|list| !list.intact)?;
    let span = Span::new(timeline.history.began_ms, timeline.history.stopped_ms);
    Some(timeline.violation(Kind::Corrupt, span, "its file differs from its memory, or a page is wrong".to_owned()))
}
