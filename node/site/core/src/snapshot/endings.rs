//! Explains the endings of containers at any site, and lists the failures among them.

use godwit_api::caller::Caller;
use godwit_api::view::{ContainerState, EndCause, EndingView, ProblemSeverity, ProblemView};
use godwit_ledger::state::Container;
use godwit_protocol::ContainerId;
use godwit_protocol::cluster::PodHome;

use super::Snapshot;
use crate::states::StateTable;
use crate::states::ending::{EndedContainer, Ending};

/// The most failing containers that a list of problems names.
const FAILURES_LISTED: usize = 50;

impl Snapshot {
    /// The ending that belongs to a container's present state.
    pub fn ending(&self, id: &ContainerId, known: &Container, states: &StateTable) -> Option<EndingView> {
        let ending = states.ending(id, known)?;
        let applies = match states.state(id, known, self.is_heard(&known.owner)).0 {
            ContainerState::Stopped => ending.cause != EndCause::Unhealthy,
            ContainerState::Running | ContainerState::Moving => ending.outlasts_a_start(),
            ContainerState::Frozen | ContainerState::Failed | ContainerState::Unknown => false,
        };
        applies.then(|| self.explain_ending(id, known, &ending, states))
    }

    pub fn explain_ending(
        &self,
        id: &ContainerId,
        known: &Container,
        ending: &Ending,
        states: &StateTable,
    ) -> EndingView {
        // People paste remedies into a shell. A guest's name could be any text, or that of one of their own containers.
        let name = known.register.name.as_str();
        let is_plain = name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.chars().all(|one| one.is_ascii_alphanumeric() || "_.-".contains(one));
        let is_guest = self.home(id).is_some_and(|home| home.tenant.is_some() || self.is_foreign(&home));
        let prefix: String = id.to_string().chars().take(godwit_api::resolve::SHORT_ID_LEN).collect();
        ending.explain(EndedContainer {
            name: if is_plain && !is_guest { name } else { &prefix },
            limit: known.register.profile.memory,
            is_down: states.state(id, known, true).0 == ContainerState::Stopped,
            waits: self.standing.waits.contains_key(id),
            is_pod: self.state.container_attributes(id).has::<PodHome>(),
            stop_reason: states.stop_reason(&known.owner, id),
        })
    }

    /// The failures of the caller's containers, present ones first. Other operators' containers count only at this site.
    pub fn failures(&self, caller: &Caller, states: &StateTable) -> Vec<ProblemView> {
        abridged_failures(self.all_failures(caller, states))
    }

    /// As [`Self::failures`], however many they are.
    pub fn all_failures(&self, caller: &Caller, states: &StateTable) -> Vec<ProblemView> {
        let failure = |(id, known): (&ContainerId, &Container)| {
            let (summary, remedy, is_problem) = self.describe_failure(id, known, states)?;
            let is_ours = known.owner == self.me || self.home(id).is_none_or(|home| !self.is_foreign(&home));
            (is_ours && self.shows(caller, id)).then(|| ProblemView {
                problem: format!("{} at {} {summary}", known.register.name, self.history.site(&known.owner))
                    .replace(char::is_control, " "),
                remedy,
                severity: if is_problem { ProblemSeverity::Error } else { ProblemSeverity::Warning },
                container: Some(*id),
            })
        };
        let mut failures: Vec<_> = self.state.containers().filter_map(failure).collect();
        failures.sort_by(|one, other| (one.severity, &one.problem).cmp(&(other.severity, &other.problem)));
        failures
    }

    /// A container's failure in words that follow its name, the remedy, and whether the failure lasts.
    fn describe_failure(
        &self,
        id: &ContainerId,
        known: &Container,
        states: &StateTable,
    ) -> Option<(String, Option<String>, bool)> {
        let lasting = |summary: &str, remedy: &str| Some((summary.to_owned(), Some(remedy.to_owned()), true));
        let state = states.state(id, known, self.is_heard(&known.owner)).0;
        if states.is_paused(known, state) {
            return lasting("is cut off and paused", "reconnect its site to more than two thirds of the validators");
        }
        // The owner's own health check asks its engine.
        if state == ContainerState::Failed && known.owner != self.me {
            return lasting("cannot be run there", "`godwit health` at that site says why");
        }
        let ending = self.ending(id, known, states).filter(EndingView::is_failure)?;
        Some((ending.summary, ending.remedy, ending.is_problem))
    }
}

/// Replaces the failures beyond [`FAILURES_LISTED`] by their number.
pub fn abridged_failures(mut failures: Vec<ProblemView>) -> Vec<ProblemView> {
    if let Some(severity) = failures.get(FAILURES_LISTED).map(|next| next.severity) {
        let problem = format!("{} more containers have failed", failures.len() - FAILURES_LISTED);
        let remedy = Some("`godwit ps` lists them".to_owned());
        failures.truncate(FAILURES_LISTED);
        failures.push(ProblemView { problem, remedy, severity, container: None });
    }
    failures
}
