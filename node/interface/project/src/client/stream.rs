//! The lines of a request that streams a standard input, as those of `exec` and `cp` do.

use serde::Serialize;

/// Bytes of the standard input in one line of the request.
pub const CHUNK: usize = 32 * 1024;

/// Lines that wait for the connection.
pub const LINES_MAX: usize = 4;

pub fn line(value: &impl Serialize) -> String {
    // These values always serialize.
    serde_json::to_string(value).unwrap_or_default() + "\n"
}
