//! The errors of commands, with their remedies and their printed form.

use std::io;
use std::path::PathBuf;

use godwit_api::error::{ApiProblem, Kind};
use godwit_config::BadConfig;
use godwit_config::storage::genesis::BadGenesisFile;
use godwit_config::storage::key::BadKey;
use godwit_options::error::chain;
use godwit_protocol::Malformed;

use super::endpoint::Endpoint;

/// A command's failure.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// A request to the site.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The configuration.
    #[error(transparent)]
    Config(#[from] BadConfig),
    /// A key file.
    #[error(transparent)]
    Key(#[from] BadKey),
    /// A genesis file.
    #[error(transparent)]
    Genesis(#[from] BadGenesisFile),
    /// A value too large for the wire.
    #[error("encode {what}")]
    Encode {
        /// What.
        what: &'static str,
        /// Why.
        #[source]
        source: Malformed,
    },
    /// Files, terminal, operating system.
    #[error("{what}")]
    Io {
        /// The operation.
        what: String,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// A file or line is not what it should be.
    #[error("{what}: {reason}")]
    Input {
        /// Which.
        what: String,
        /// Why.
        reason: String,
        /// What to do.
        remedy: String,
    },
    /// The command ran and its result is negative: a failed check, a ledger that does not verify, an aborted handoff.
    #[error("{0}")]
    Verdict(String),
    /// A container did not move.
    #[error("the container was not migrated: {why}")]
    Stayed {
        /// Why.
        why: String,
        /// What would let it go.
        remedy: Option<String>,
    },
    /// Another part of the program failed.
    #[error("{what}")]
    Part {
        /// The operation.
        what: &'static str,
        /// Why.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
        /// What to do.
        remedy: Option<String>,
    },
    /// A command in a container exited with this code, which becomes godwit's own.
    #[error("the command exited with code {0}")]
    Exit(u8),
}

impl CliError {
    /// A failure of reading or writing a file.
    pub fn file(operation: &str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let what = format!("{operation} {}", path.into().display());
        move |source| Self::Io { what, source }
    }

    /// What to do about it.
    #[must_use]
    pub fn remedy(&self) -> Option<String> {
        match self {
            Self::Api(error) => error.remedy(),
            Self::Config(error @ BadConfig::NoAddress) => {
                Some(format!("pass `--address IPV4` to `godwit up`, `join` or `init`, or {}", error.remedy()))
            }
            Self::Config(error) => Some(error.remedy()),
            Self::Key(error) => Some(error.remedy()),
            Self::Genesis(error) => Some(error.remedy()),
            Self::Input { remedy, .. } => Some(remedy.clone()),
            Self::Stayed { remedy, .. } | Self::Part { remedy, .. } => remedy.clone(),
            Self::Encode { .. } | Self::Io { .. } | Self::Verdict(_) | Self::Exit(_) => None,
        }
    }

    /// As it is printed to standard error.
    #[must_use]
    pub fn text(&self, json: bool) -> String {
        let (error, remedy) = (chain(self), self.remedy());
        if json {
            return serde_json::json!({ "error": error, "remedy": remedy }).to_string();
        }
        let label = console::style("error:").red().bold().for_stderr();
        match remedy {
            Some(remedy) => format!("{label} {error}\n       {remedy}"),
            None => format!("{label} {error}"),
        }
    }

    /// Whether the reader of standard output closed the pipe.
    #[must_use]
    pub fn is_broken_pipe(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::BrokenPipe)
    }
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// The connection failed.
    #[error("cannot reach the site at {endpoint}")]
    Unreachable {
        /// Where.
        endpoint: Endpoint,
        /// Why.
        #[source]
        source: reqwest::Error,
        /// The socket's own error, which the layers above wrap out of sight.
        io: Option<io::ErrorKind>,
    },
    /// The site refused it.
    #[error("{0}")]
    Refused(ApiProblem),
    /// The response is truncated or malformed.
    #[error("read the site's response to {what}")]
    Answer {
        /// To which request.
        what: String,
        /// Why.
        #[source]
        source: reqwest::Error,
    },
    /// A line of a stream is malformed.
    #[error("cannot parse the site's {what}: {reason}")]
    Stream {
        /// Of which stream.
        what: &'static str,
        /// Why.
        reason: String,
    },
}

impl ApiError {
    /// Whether the same request may succeed soon.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Refused(problem) => matches!(problem.kind, Kind::Unavailable | Kind::Timeout | Kind::TooMany),
            Self::Unreachable { .. } | Self::Answer { .. } | Self::Stream { .. } => true,
        }
    }

    /// Whether the site has no such thing for this user, or is of a release that lacks the route.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        matches!(self, Self::Refused(problem) if matches!(problem.kind, Kind::NotFound | Kind::Forbidden))
    }

    /// What to do about it.
    #[must_use]
    pub fn remedy(&self) -> Option<String> {
        match self {
            Self::Unreachable { io: Some(io::ErrorKind::PermissionDenied), .. } => {
                Some("only the socket's owner may connect: run as that user, or with sudo".to_owned())
            }
            Self::Unreachable { endpoint: Endpoint::Socket(_), .. } => Some(
                "is the site running? `godwit up` starts it; `--api` or GODWIT_API selects another socket".to_owned(),
            ),
            Self::Unreachable { source, .. } if chain(source).contains("certificate") => Some(
                "`godwit login URL` confirms a site's certificate; GODWIT_API_FINGERPRINT names one for scripts"
                    .to_owned(),
            ),
            Self::Unreachable { .. } => {
                Some("is `godwit run` running, with `api_listen` set to this address?".to_owned())
            }
            Self::Refused(problem) => problem.remedy.clone(),
            Self::Answer { .. } | Self::Stream { .. } => {
                Some("check the site's log, and that `godwit --version` matches the site's version".to_owned())
            }
        }
    }
}
