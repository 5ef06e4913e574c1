//! The API problems that several parts of the daemon report, each with its remedy.

use std::time::Duration;

use godwit_api::error::{ApiProblem, Code, Kind};
use godwit_containers::ErrorKind;
use godwit_containers::admission::Refusal;
use godwit_ledger::state::State;
use godwit_os::deadline::scaled;
use godwit_protocol::{ContainerId, Millis, Time};

/// The deadline of a query to the engine. It is below the API's 10 s, so that the ledger's part of an answer still arrives.
const ENGINE_WAIT: Duration = Duration::from_secs(7);

/// A block time that is less far ahead passes before an operator could act, and no record expires by it.
const FUTURE_MIN: Millis = Millis(15_000);

/// The warning for the operator of a site that takes no part in handoffs until it has caught up.
pub const UNAWARE: &str = "this site may have missed what the others decided: its containers keep running, but it \
     takes no part in handoffs until the others have reported their height and it has caught up";

pub const UNAWARE_REMEDY: &str = "wait a moment; if this persists, check the other sites and the network between them";

pub const LOSS_REMEDY: &str =
    "it runs with its last files; check its data. `godwit ps` names the timeline of the copies that were tried";

pub fn stopping() -> ApiProblem {
    ApiProblem::new(Kind::Unavailable, "the site is stopping")
}

pub fn banned() -> ApiProblem {
    ApiProblem::new(Kind::Conflict, "a recovery has banned this site, so it runs no containers")
        .remedy("`godwit health` says how to use this machine again")
}

pub fn unaware() -> ApiProblem {
    ApiProblem::new(Kind::Unavailable, UNAWARE).remedy(UNAWARE_REMEDY)
}

/// The problem of a container that is not this site's.
pub fn elsewhere(state: &State, container: &ContainerId) -> ApiProblem {
    let Some(known) = state.container(container) else { return unknown(container) };
    let owner = state.member(&known.owner).map_or_else(|| known.owner.short(), |member| member.name.to_string());
    ApiProblem::new(Kind::Conflict, format!("the container is at {owner}")).remedy("run the command at that site")
}

pub fn unmeasured() -> ApiProblem {
    ApiProblem::new(Kind::Unavailable, "the site has not measured its load yet")
}

pub fn unknown(container: &ContainerId) -> ApiProblem {
    ApiProblem::new(Kind::NotFound, format!("container {container} is not in the mesh"))
        .remedy("`godwit ps` lists the containers")
}

pub fn engine(error: godwit_containers::Error) -> ApiProblem {
    let mut fault = ApiProblem::failed(&error);
    if matches!(error.cause, ErrorKind::StillRunning | ErrorKind::NotRunning | ErrorKind::Frozen | ErrorKind::Device(_))
    {
        fault.kind = Kind::Conflict;
    }
    if matches!(error.cause, ErrorKind::Spec(_)) {
        fault.kind = Kind::Invalid;
    }
    fault.code = match error.cause {
        ErrorKind::StillRunning => Some(Code::StillRunning),
        ErrorKind::Pull { .. } => Some(Code::PullFailed),
        _ => None,
    };
    let remedy = match error.cause {
        ErrorKind::NotRunning => {
            Some("the container may be migrating here: try again in a moment, or see `godwit health`")
        }
        ref cause => cause.remedy(),
    };
    match remedy {
        Some(remedy) => fault.remedy(remedy),
        None => fault,
    }
}

/// Awaits a query to the engine; `None` after [`ENGINE_WAIT`]. The query is not cancelled, because it may be opening
/// the connection that all callers share.
pub async fn in_time<T: Send + 'static>(question: impl Future<Output = T> + Send + 'static) -> Option<T> {
    tokio::time::timeout(scaled(ENGINE_WAIT), tokio::spawn(question)).await.ok()?.ok()
}

pub fn unknown_profile(name: &str) -> ApiProblem {
    ApiProblem::new(Kind::NotFound, format!("there is no profile `{name}`"))
        .remedy("`godwit profile list` lists the profiles")
}

/// The time by which the last block is dated ahead of `now`, if no two correct clocks can explain that.
pub fn future_lead(state: &State, now: Time) -> Option<Millis> {
    let slack = state.founding().clock_bound_ms.saturating_mul(2).max(FUTURE_MIN.0);
    Some(state.time().since(now)).filter(|lead| lead.0 > slack)
}

/// The problem for a failed write to the data directory.
#[allow(clippy::needless_pass_by_value)] // `map_err` passes the error by value.
pub fn unsaved(error: std::io::Error) -> ApiProblem {
    ApiProblem::failed(&error).remedy("free space on the data directory's disk or repair it, then try again")
}

/// This site's refusal of another operator's container.
pub fn unwelcome(why: godwit_protocol::hosting::Unwelcome) -> ApiProblem {
    ApiProblem::new(Kind::Forbidden, format!("the site does not take it: {why}"))
        .remedy("`godwit hosting list` shows the agreements and their budgets")
}

/// The refusal to enter or change a container for a privilege that it has.
pub fn privileged(refusal: Refusal) -> ApiProblem {
    Refusal { problem: format!("{}, which the container or its group has", refusal.problem), ..refusal }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_stops_a_container_that_does_not_run_yet_is_told_to_ask_again() {
        let fault =
            engine(godwit_containers::Error { operation: "stop", container: None, cause: ErrorKind::NotRunning });
        assert_eq!(fault.kind, Kind::Conflict);
        assert!(fault.remedy.is_some_and(|remedy| remedy.contains("try again")));
    }
}
