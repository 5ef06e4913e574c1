//! A container's current use, and exec sessions.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::Simd;
use base64::engine::general_purpose::PAD;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::{Bytes, ContainerId, MilliCpu, SiteId};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use utoipa::ToSchema;

use super::{MAX_ARGUMENTS, MAX_ENV, UsageView};
use crate::error::{ApiProblem, Kind};

static BASE64: LazyLock<Simd> = LazyLock::new(|| Simd::standard(PAD));

/// A container's current use, as its site measures it, and its limits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StatsView {
    /// The container's id.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// The container's name.
    pub name: String,
    /// Id of the site that owns the container.
    #[schema(value_type = String)]
    pub owner: SiteId,
    /// The owner's name.
    pub owner_name: String,
    /// CPU limit, in thousandths of a core; 0 for none.
    #[schema(value_type = u32)]
    pub cpu_m: MilliCpu,
    /// Memory limit; 0 for none.
    #[schema(value_type = u64)]
    pub memory_bytes: Bytes,
    /// Use during the last second; null if the container does not run.
    pub usage: Option<UsageView>,
}

/// A command to run in a container: the first line of an exec request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Exec {
    /// The program and its arguments.
    #[schema(value_type = Vec<String>, example = json!(["ls", "/data"]))]
    pub command: List<String, MAX_ARGUMENTS>,
    /// Environment variables as `KEY=VALUE`, in addition to the container's.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub env: List<String, MAX_ENV>,
    /// `USER[:GROUP]`, by name or number; the container's user if absent.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub user: Option<Text<255>>,
    /// The absolute path of the working directory; the container's if absent.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub workdir: Option<Text<4096>>,
    /// Whether the command gets a standard input.
    #[serde(default)]
    pub stdin: bool,
    /// The size of the command's terminal; it gets none if absent.
    #[serde(default)]
    pub terminal: Option<TerminalSize>,
}

impl Exec {
    /// Validates what the types cannot.
    ///
    /// # Errors
    /// [`Kind::Invalid`] names the field.
    pub fn check(&self) -> Result<(), ApiProblem> {
        let is_variable = |variable: &String| variable.split_once('=').is_some_and(|(key, _)| !key.is_empty());
        let error = if self.command.first().is_none_or(String::is_empty) {
            "`command` is empty"
        } else if self.command.iter().chain(self.env.iter()).any(|text| text.contains('\0')) {
            "an argument or a variable contains a NUL"
        } else if !self.env.iter().all(is_variable) {
            "an entry of `env` is not of the form KEY=VALUE"
        } else if self.workdir.as_ref().is_some_and(|path| !path.as_str().starts_with('/')) {
            "the working directory is not an absolute path"
        } else {
            return Ok(());
        };
        Err(ApiProblem::new(Kind::Invalid, error))
    }
}

/// The size of a terminal, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TerminalSize {
    /// The number of rows.
    pub rows: u16,
    /// The number of columns.
    pub columns: u16,
}

/// A line of an exec request after the first; `kind` names its variant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum ExecInput {
    /// Bytes for the standard input.
    Stdin {
        /// The bytes, in Base64.
        #[schema(value_type = String)]
        data: Base64,
    },
    /// The end of the standard input. The end of the request implies it.
    Eof,
    /// The terminal has a new size.
    Resize {
        /// The new size.
        size: TerminalSize,
    },
}

impl ExecInput {
    /// This input as a line of JSON.
    #[must_use]
    pub fn to_line(&self) -> String {
        match self {
            Self::Stdin { data } => data.to_line("stdin"),
            _ => json_line(self),
        }
    }
}

/// A line of an exec response; `kind` names its variant. The last is `exit` or `error`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum ExecOutput {
    /// Bytes of the standard output, or of the terminal.
    Stdout {
        /// The bytes, in Base64.
        #[schema(value_type = String)]
        data: Base64,
    },
    /// Bytes of the standard error.
    Stderr {
        /// The bytes, in Base64.
        #[schema(value_type = String)]
        data: Base64,
    },
    /// The command has exited.
    Exit {
        /// Its exit code: 128 + N after signal N.
        code: u8,
    },
    /// The session was ended before the command exited, for example for a handoff.
    Error {
        /// The reason.
        problem: ApiProblem,
    },
    /// Sent after 15 s without output.
    KeepAlive,
}

impl ExecOutput {
    /// This output as a line of JSON.
    #[must_use]
    pub fn to_line(&self) -> String {
        match self {
            Self::Stdout { data } => data.to_line("stdout"),
            _ => json_line(self),
        }
    }
}

/// A value as a line of a session's request or response.
pub fn json_line(value: &impl Serialize) -> String {
    // These values always serialize.
    serde_json::to_string(value).unwrap_or_default() + "\n"
}

/// Bytes that are a Base64 string in JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base64(pub Vec<u8>);

impl Base64 {
    /// The most bytes that Godwit puts into one line of a session. Encoded, they fit into [`crate::body::BODY_MAX`].
    pub const CHUNK: usize = 64 << 10;

    /// Bypasses `serde_json`, which would search the text for characters to escape. Base64 has none.
    fn to_line(&self, kind: &str) -> String {
        let mut line = format!(r#"{{"kind":"{kind}","data":""#);
        line.reserve(self.0.len().div_ceil(3) * 4 + 3);
        BASE64.encode_string(&self.0, &mut line);
        line + "\"}\n"
    }
}

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BASE64.decode(String::deserialize(deserializer)?.as_bytes()).map(Self).map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_bytes_is_the_one_that_serde_writes() {
        for length in [0, 1, 2, 255, Base64::CHUNK] {
            let data = Base64((0..=u8::MAX).cycle().take(length).collect());
            let (input, output) = (ExecInput::Stdin { data: data.clone() }, ExecOutput::Stdout { data });
            assert_eq!([input.to_line(), output.to_line()], [json_line(&input), json_line(&output)]);
            assert_eq!(serde_json::from_str::<ExecInput>(&input.to_line()).unwrap(), input);
            assert!(input.to_line().len() < crate::body::BODY_MAX);
        }
    }
}
