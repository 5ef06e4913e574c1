//! The facts that an owner reports about a container's end, and their explanation for people.
//!
//! Invariant: every member gets these facts, so they hold no text of the container or its engine.

use godwit_api::view::{EndCause, EndingView};
use godwit_containers::monitor::oom::Shortage;
use godwit_protocol::{Bytes, Epoch, Time};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

/// The exit code after SIGKILL.
const KILLED: i64 = 137;

/// The end of a container's last run, or the failure of its health check. It travels and is stored as JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ending {
    /// The ending is ignored if the ledger has another epoch.
    pub epoch: Epoch,
    pub cause: EndCause,
    pub code: Option<i64>,
    /// The time at which the owner noticed it.
    pub at: Option<Time>,
    /// The memory limit of that run; 0 for none.
    pub limit: Bytes,
    /// The memory that ran out, if the kernel's log has said so.
    pub shortage: Option<Shortage>,
    /// Whether the supervisor of its baseline has died, which kills the container.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_lost_supervisor: bool,
    /// Whether its site has stopped a job's run at its time limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_timed_out: bool,
    /// Failures in a row.
    pub failures: u32,
    /// Whether the restart policy starts the container after this end.
    pub restarts: bool,
    pub is_loop: bool,
}

/// The container that an ending is explained for, as it is now.
#[derive(Clone, Copy)]
pub struct EndedContainer<'a> {
    /// Its name in commands.
    pub name: &'a str,
    pub limit: Bytes,
    pub is_down: bool,
    /// Whether its start waits for something, so that no restart is promised.
    pub waits: bool,
    /// Whether it is a `MobilePod`'s, whose limits are changed in Kubernetes.
    pub is_pod: bool,
    /// The reason that its site gives for having stopped it.
    pub stop_reason: Option<&'a str>,
}

impl Ending {
    pub const fn new(epoch: Epoch, cause: EndCause, code: Option<i64>) -> Self {
        let (at, shortage) = (None, None);
        Self {
            epoch,
            cause,
            code,
            at,
            limit: Bytes(0),
            shortage,
            has_lost_supervisor: false,
            has_timed_out: false,
            failures: 0,
            restarts: false,
            is_loop: false,
        }
    }

    pub fn is_problem(&self, is_down: bool) -> bool {
        self.is_loop || self.cause == EndCause::Unhealthy || (is_down && self.cause.is_failure())
    }

    /// Whether it still says something about a container that runs.
    pub fn outlasts_a_start(&self) -> bool {
        self.is_loop || matches!(self.cause, EndCause::Crashed | EndCause::OutOfMemory | EndCause::Unhealthy)
    }

    pub fn explain(&self, container: EndedContainer<'_>) -> EndingView {
        let stop_reason =
            container.stop_reason.filter(|_| matches!(self.cause, EndCause::DiskFull | EndCause::Interrupted));
        let event = stop_reason.map_or_else(|| self.event(), |why| format!("was {why}"));
        let summary = match (self.is_loop, container.is_down) {
            (true, _) => format!("is in a crash loop, with {} failures in a row; last it {event}", self.failures),
            (false, true) if self.restarts && !container.waits => format!("{event}, and will be restarted"),
            (false, false) if self.cause != EndCause::Unhealthy => format!("{event}, and runs again"),
            _ => event,
        };
        EndingView {
            cause: self.cause,
            label: if self.is_loop { "crash loop".to_owned() } else { self.cause.name().replace('-', " ") },
            is_problem: self.is_problem(container.is_down),
            crash_loop: self.is_loop,
            failures: self.failures,
            exit_code: self.code,
            at_ms: self.at,
            summary,
            // A stop reason has its own remedy.
            remedy: self.remedy(container).filter(|_| stop_reason.is_none()),
            suggested_memory_bytes: self.suggested_limit(container).filter(|_| !container.is_pod),
        }
    }

    /// The event in words that follow the container's name.
    pub fn event(&self) -> String {
        let code = self.code.unwrap_or_default();
        let signal = i32::try_from(code.saturating_sub(128)).ok().and_then(|number| Signal::try_from(number).ok());
        match (self.cause, signal) {
            (EndCause::Stopped, _) => "was stopped".to_owned(),
            (EndCause::Completed, _) => "ended with exit code 0".to_owned(),
            (EndCause::Crashed, _) if self.has_lost_supervisor => {
                "was killed because the supervisor of its baseline died".to_owned()
            }
            (EndCause::Crashed, _) if self.has_timed_out => "was stopped at the time limit of its run".to_owned(),
            (EndCause::Crashed, Some(signal)) => format!("crashed with exit code {code} ({signal})"),
            (EndCause::Crashed, None) => format!("crashed with exit code {code}"),
            (EndCause::OutOfMemory, _) if code == KILLED => format!("was killed for {}", self.lack()),
            (EndCause::OutOfMemory, _) => {
                format!("exited with code {code} after one of its processes was killed for {}", self.lack())
            }
            (EndCause::StartFailed, _) => "could not be started".to_owned(),
            (EndCause::DiskFull, _) => "was stopped for disk space".to_owned(),
            (EndCause::Unhealthy, _) => "fails its health check".to_owned(),
            (EndCause::Interrupted, _) => "was ended by a reboot of its site or a restart of its engine".to_owned(),
        }
    }

    fn lack(&self) -> String {
        match (self.shortage, self.limit.0 >> 20) {
            (Some(Shortage::Site), _) => "lack of memory at its site".to_owned(),
            (Some(Shortage::Limit), 0) => "lack of memory, with the limit that its site gives to guests".to_owned(),
            (None, 0) => "lack of memory at its site, or within `guest_memory_mb` there".to_owned(),
            (_, mib) => format!("lack of memory, with a limit of {mib} MiB"),
        }
    }

    /// Whether the container has been given more memory than the limit at which it was killed.
    fn is_relieved(&self, container: EndedContainer<'_>) -> bool {
        let is_raised = container.limit > self.limit || (container.limit.0 == 0 && self.limit.0 > 0);
        is_raised && self.shortage != Some(Shortage::Site)
    }

    fn suggested_limit(&self, container: EndedContainer<'_>) -> Option<Bytes> {
        let is_at_limit = self.cause == EndCause::OutOfMemory && self.shortage != Some(Shortage::Site);
        (is_at_limit && self.limit.0 > 0 && !self.is_relieved(container)).then(|| Bytes(self.limit.0.saturating_mul(2)))
    }

    fn remedy(&self, container: EndedContainer<'_>) -> Option<String> {
        let name = container.name;
        let start = (container.is_down && !self.restarts).then(|| format!("`godwit start {name}`"));
        let fix = match (self.cause, self.suggested_limit(container)) {
            (_, Some(_)) if container.is_pod => {
                return Some("give its MobilePod a higher `resources.limits.memory`".to_owned());
            }
            // An update starts a container that has crashed.
            (_, Some(limit)) => {
                return Some(format!("raise the limit with `godwit update {name} --memory {}m`", limit.0 >> 20));
            }
            (EndCause::OutOfMemory, _) if self.is_relieved(container) => {
                return start.map(|start| format!("its limit is higher now, so run {start}"));
            }
            (EndCause::OutOfMemory, _) if self.shortage == Some(Shortage::Limit) => {
                return Some(format!("give it a limit of its own with `godwit update {name} --memory SIZE`"));
            }
            (EndCause::OutOfMemory, _) => "make room there with `godwit stats` and `godwit migrate`".to_owned(),
            (EndCause::Completed, _) if self.is_loop => {
                format!("keep its program in the foreground, or run `godwit update {name} --restart on-failure`")
            }
            (EndCause::Stopped | EndCause::Completed, _) => return None,
            (EndCause::Crashed, _) if self.has_lost_supervisor => {
                "find out what has killed `godwit-baseline` at its site".to_owned()
            }
            (EndCause::Crashed, _) => format!("see `godwit logs {name}`"),
            (EndCause::StartFailed, _) => return Some(format!("`godwit start {name}` prints the reason")),
            (EndCause::DiskFull, _) => "free disk space at its site".to_owned(),
            (EndCause::Unhealthy, _) => {
                format!("see `godwit logs {name}` and the check in `godwit inspect {name}`, or `godwit restart {name}`")
            }
            (EndCause::Interrupted, _) => return start.map(|start| format!("run {start}")),
        };
        Some([fix].into_iter().chain(start).collect::<Vec<_>>().join(", then "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: EndedContainer<'_> = EndedContainer {
        name: "web",
        limit: Bytes(32 << 20),
        is_down: true,
        waits: false,
        is_pod: false,
        stop_reason: None,
    };

    const AT_LIMIT: Ending = Ending { limit: WEB.limit, ..Ending::new(Epoch(1), EndCause::OutOfMemory, Some(KILLED)) };

    #[test]
    fn a_container_that_waits_is_not_promised_a_restart() {
        let ending = Ending { restarts: true, ..AT_LIMIT };
        assert_eq!(ending.explain(WEB).summary, format!("{}, and will be restarted", ending.event()));
        assert_eq!(ending.explain(EndedContainer { waits: true, ..WEB }).summary, ending.event());
    }

    #[test]
    fn a_higher_limit_is_suggested_only_where_it_helps() {
        let view = AT_LIMIT.explain(WEB);
        assert_eq!(view.summary, "was killed for lack of memory, with a limit of 32 MiB");
        assert!(view.remedy.unwrap().ends_with("`godwit update web --memory 64m`"));
        for (ending, container, remedy) in [
            (Ending { shortage: Some(Shortage::Site), ..AT_LIMIT }, WEB, "make room"),
            (AT_LIMIT, EndedContainer { limit: Bytes(64 << 20), ..WEB }, "higher now"),
            (AT_LIMIT, EndedContainer { is_pod: true, ..WEB }, "MobilePod"),
            (Ending { cause: EndCause::Crashed, ..AT_LIMIT }, WEB, "godwit logs web"),
        ] {
            let view = ending.explain(container);
            assert!(view.suggested_memory_bytes.is_none() && view.remedy.unwrap().contains(remedy), "{remedy}");
        }
    }

    #[test]
    fn a_container_that_runs_again_is_a_problem_only_in_a_loop() {
        let running = EndedContainer { is_down: false, ..WEB };
        let [once, often] = [false, true].map(|is_loop| Ending { is_loop, ..AT_LIMIT }.explain(running));
        assert!(!once.is_problem && once.summary.ends_with("runs again"));
        assert!(often.is_problem && often.label == "crash loop");
    }

    #[test]
    fn any_numbers_of_another_site_are_explained() {
        for (cause, code) in EndCause::ALL.into_iter().flat_map(|cause| [(cause, i64::MIN), (cause, i64::MAX)]) {
            let view = Ending { cause, code: Some(code), limit: Bytes(u64::MAX), ..AT_LIMIT }.explain(WEB);
            assert_eq!(view.remedy.is_some(), cause.is_failure());
            assert_eq!(serde_json::to_value(cause).unwrap(), cause.name());
        }
    }
}
