//! The errors of sources. Each message is complete: it includes its cause and, where there is one, the remedy.

use std::io;

/// A source cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A text names no source.
    #[error(
        "`{0}` is not a source: expected stdin, wifi:INTERFACE, modem[:ID], gpsd[:HOST:PORT] or trace:FILE[#SELECT]"
    )]
    Source(String),
    /// The operating system refused an operation.
    #[error("cannot {operation}: {cause}")]
    Io {
        /// The operation with its object.
        operation: String,
        /// The system's error.
        cause: io::Error,
    },
    /// A line of a trace is malformed.
    #[error("line {line} of the trace: {reason}")]
    Line {
        /// Its number, from 1.
        line: u64,
        /// The cause.
        reason: String,
    },
    /// A trace is unusable as a whole.
    #[error("the trace: {0}")]
    Trace(String),
    /// `iw` or `mmcli` is missing, failed, or printed something unexpected.
    #[error("`{command}`: {reason}")]
    Program {
        /// The command line.
        command: String,
        /// The cause.
        reason: String,
    },
    /// gpsd cannot be reached, or sent something unexpected.
    #[error("gpsd at {address}: {cause}; check that gpsd runs and listens there")]
    Gpsd {
        /// Its address.
        address: String,
        /// The connection's error.
        cause: io::Error,
    },
    /// A malformed line of a trace is left out, and the others are read.
    #[error("line {line} of the trace is skipped: {reason}")]
    Skipped {
        /// Its number, from 1.
        line: u64,
        /// The cause.
        reason: String,
    },
}

impl Error {
    pub(crate) fn io(operation: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        move |cause| Self::Io { operation: operation.into(), cause }
    }

    pub(crate) fn at(line: u64) -> impl Fn(String) -> Self {
        move |reason| Self::Line { line, reason }
    }

    /// Turns the warning for a skipped line into its error.
    pub(crate) fn into_refusal(self) -> Self {
        match self {
            Self::Skipped { line, reason } => Self::Line { line, reason },
            other => other,
        }
    }
}

/// A piece of input in backquotes, shortened and without control characters.
pub(crate) fn quoted(text: &str) -> String {
    const CHARS_MAX: usize = 48;
    let shown: String = text.chars().take(CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect();
    format!("`{shown}{}`", if text.chars().count() > CHARS_MAX { "…" } else { "" })
}
