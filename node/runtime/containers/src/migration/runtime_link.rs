//! Commands to our OCI runtime, and the errors for its answers.

use std::time::Duration;

use godwit_oci::link::{Link, RuntimeStatus, SiteCommand};

use crate::{ErrorKind, oci_runtime};

/// Sends a command to the runtime, and records the status with which it answers.
pub(super) fn ask(
    link: &mut Option<(Link, RuntimeStatus)>,
    command: &SiteCommand,
    timeout: Duration,
) -> Result<(), ErrorKind> {
    let Some((talk, stands)) = link.as_mut() else {
        return Err(ErrorKind::Runtime { reason: "it has disconnected".into() });
    };
    match talk.say(command).and_then(|()| talk.hear(Some(timeout))) {
        Ok(RuntimeStatus::Failed { why }) => {
            *link = None;
            Err(ErrorKind::Runtime { reason: why })
        }
        Ok(reported) => {
            *stands = reported;
            Ok(())
        }
        // What it has done is unknown.
        Err(broken) => {
            *link = None;
            Err(ErrorKind::Program { program: oci_runtime::PROGRAM, reason: godwit_options::error::chain(&broken) })
        }
    }
}

pub(super) fn as_failed_restore(cause: ErrorKind) -> ErrorKind {
    match cause {
        ErrorKind::Runtime { reason } | ErrorKind::Program { reason, .. } => ErrorKind::Criu { reason },
        other => other,
    }
}

pub(super) fn unexpected_state(link: &Option<(Link, RuntimeStatus)>) -> ErrorKind {
    let state = match link.as_ref().map(|(_, reported)| reported) {
        None => "it is not connected",
        Some(RuntimeStatus::Prepared { .. }) => "it has prepared the container",
        Some(RuntimeStatus::Ready { .. }) => "it waits for the checkpoint",
        Some(RuntimeStatus::Held { .. }) => "it has restored the container",
        Some(RuntimeStatus::Running { .. }) => "the container runs",
        Some(RuntimeStatus::Failed { why }) => why,
    };
    ErrorKind::Runtime { reason: format!("it is in an unexpected state: {state}") }
}
