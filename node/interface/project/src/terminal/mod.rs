//! The user's side of a command: the values that are typed, the output, and the errors with their remedies.
//!
//! Invariant: standard output carries only a command's result; progress and errors go to standard error.

pub mod endpoint;
pub mod error;
pub mod input;
pub mod output;
pub mod sheet;
