//! The only module that reads Godwit's own words: it turns a text into a typed cause where nothing but the text arrives.
//!
//! Release 0.4.0 sends problems and the results of updates without their causes. The faults in a site's state report, the
//! reasons in the ledger and the marker of a recovery have a fixed encoding that holds only a text.
//!
//! Invariant: the texts here are formats, which other releases send, store and compare. Do not reword them.

use godwit_protocol::record::bid::Reason;
use serde::Deserialize;

use crate::error::{ApiProblem, Code, Kind};
use crate::view::Revised;

/// A problem as it arrives, from any release.
#[derive(Deserialize)]
pub struct ReceivedProblem {
    kind: Kind,
    code: Option<String>,
    error: String,
    remedy: Option<String>,
}

impl From<ReceivedProblem> for ApiProblem {
    fn from(ReceivedProblem { kind, code, error, remedy }: ReceivedProblem) -> Self {
        let code = match code {
            // A later release may know more codes.
            Some(code) => serde_json::from_value(code.into()).ok(),
            None => code_of(kind, &error),
        };
        Self { kind, code, error, remedy }
    }
}

/// The code of a problem of 0.4.0, if a caller acts on that for another site's problem.
fn code_of(kind: Kind, error: &str) -> Option<Code> {
    Some(match kind {
        Kind::Unavailable if error.ends_with("is not reachable from this site") => Code::SiteUnreachable,
        Kind::Conflict if error.starts_with("an update cannot change") => Code::NeedsNewContainer,
        Kind::Conflict if error.contains("the container is running") => Code::StillRunning,
        Kind::Conflict if error == "this site is a member of the mesh already" => Code::AlreadyMember,
        _ => return None,
    })
}

/// Sets the fields of an update's result that 0.4.0 does not send.
#[must_use]
pub fn complete_revised(mut revised: Revised) -> Revised {
    let stale_tag = revised.notes.iter().find(|note| note.starts_with("this site's image"));
    revised.stale_tag_note = revised.stale_tag_note.or_else(|| stale_tag.cloned());
    let without_lease = "while its site had no lease for protected containers";
    revised.lease_lapsed |= revised.reason.as_ref().is_some_and(|reason| reason.contains(without_lease));
    revised
}

/// Whether an offer has ended, for this reason, because something has one of the container's ports at the target.
#[must_use]
pub fn is_port_taken(ended: &str) -> bool {
    ended.contains("is already used on this site")
}

/// The words by which a failed move's reason names a full disk.
pub const DISK_FULL: &str = "the disk is full";

/// Whether a move has failed, for this reason, because a disk has no room for the container.
#[must_use]
pub fn is_disk_full(reason: &str) -> bool {
    let causes = ["disk is full", "no space left", "quota exceeded", "bytes are needed on", "data exceeds the"];
    let reason = reason.to_lowercase();
    // The kernel gives the same error at its limits on watches.
    let is_watch = ["inotify", "epoll"].iter().any(|call| reason.contains(call));
    !is_watch && causes.iter().any(|cause| reason.contains(cause))
}

/// Whether a site has declined an offer because its processor has other registers than the container's programs expect.
#[must_use]
pub fn is_register_misfit(reason: &Reason) -> bool {
    matches!(reason, Reason::Failed(text) if text.as_str().contains("register state"))
}

/// The note in the marker of a recovery that starts the site's own ended containers again.
pub const PROCESSES_GONE: &str =
    "its processes have ended with their site, and no checkpoint of its newest files could be resumed";

/// Whether the note in a recovery's marker, which may be older than this program, is [`PROCESSES_GONE`].
#[must_use]
pub fn is_restart_in_place(note: &str) -> bool {
    note == PROCESSES_GONE
}

/// The fault of a container whose lease has run out.
pub const PAUSED: &str = "it is cut off and paused: its site has no lease from the validators";

/// The beginning of the fault by which an owner says that its standby's machine could not resume the container.
pub const UNFIT_STANDBY: &str = "its standby cannot resume it: ";

/// The beginning of the fault of a container that was stopped for disk space.
pub const STOP_PREFIX: &str = "stopped for disk space: ";

/// The fault of a member that died between the restore of its group and its own release.
pub const LOST_IN_MOVE: &str =
    "not resumed with its group, and has lost its memory; `godwit start` starts it from its files";

/// The cause of a fault in a site's state report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultCause {
    /// See [`PAUSED`].
    Paused,
    /// See [`UNFIT_STANDBY`].
    UnfitStandby,
    /// Its site has stopped the container: see [`STOP_PREFIX`] and [`LOST_IN_MOVE`].
    Stopped,
    /// Any other fault of the container's protection.
    Protection,
}

impl FaultCause {
    /// The cause of the fault with this text.
    #[must_use]
    pub fn of(why: &str) -> Self {
        match why {
            PAUSED => Self::Paused,
            _ if why.starts_with(UNFIT_STANDBY) => Self::UnfitStandby,
            _ if why.starts_with(STOP_PREFIX) || why == LOST_IN_MOVE => Self::Stopped,
            _ => Self::Protection,
        }
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::machine::Misfit;
    use serde_json::json;

    use super::*;

    fn code(problem: serde_json::Value) -> Option<Code> {
        serde_json::from_value::<ApiProblem>(problem).unwrap().code
    }

    #[test]
    fn a_code_crosses_the_wire_whatever_the_words() {
        for error in ["other words", "an update cannot change a container's name"] {
            let sent = json!(ApiProblem::new(Kind::Conflict, error).code(Code::StillRunning));
            assert_eq!(sent, json!({ "kind": "conflict", "code": "still-running", "error": error }));
            assert_eq!(code(sent), Some(Code::StillRunning));
            assert_eq!(code(json!({ "kind": "conflict", "code": "of-a-later-release", "error": error })), None);
        }
    }

    #[test]
    fn a_problem_of_the_previous_release_gets_its_code() {
        for (kind, error, expected) in [
            ("unavailable", "faro is not reachable from this site", Some(Code::SiteUnreachable)),
            ("conflict", "an update cannot change a container's name", Some(Code::NeedsNewContainer)),
            ("conflict", "at faro: start container 12ab: the container is running", Some(Code::StillRunning)),
            ("conflict", "this site is a member of the mesh already", Some(Code::AlreadyMember)),
            ("failed", "faro is not reachable from this site", None),
        ] {
            assert_eq!(code(json!({ "kind": kind, "error": error })), expected, "{error}");
        }
    }

    #[test]
    fn the_declines_that_this_release_records_are_recognised() {
        for misfit in [Misfit::MoreRegisters("AMX"), Misfit::FewerRegisters("AMX")] {
            assert!(is_register_misfit(&misfit.into()));
        }
        assert!(!is_register_misfit(&Misfit::NoDump.into()));
    }
}
