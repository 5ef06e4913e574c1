//! Parses limits and reservations, and tells a limit that was given from a default.

use std::ffi::OsStr;

use clap::builder::TypedValueParser;
use clap::parser::ValueSource;
use clap::{Arg, Command};
use godwit_protocol::{Bytes, MilliCpu};

use crate::terminal::input;

/// The value of a limit's flag.
#[derive(Clone, Copy, Debug)]
pub enum Limit<T> {
    Given(T),
    /// The flag's default.
    Fixed(T),
}

/// Parses a [`Limit`] with this function.
#[derive(Clone)]
pub struct LimitParser<T>(pub fn(&str) -> Result<T, String>);

impl<T: Clone + Send + Sync + 'static> TypedValueParser for LimitParser<T> {
    type Value = Limit<T>;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, text: &OsStr) -> Result<Limit<T>, clap::Error> {
        self.0.parse_ref(command, arg, text).map(Limit::Given)
    }

    fn parse_ref_(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        text: &OsStr,
        source: ValueSource,
    ) -> Result<Limit<T>, clap::Error> {
        let value = self.0.parse_ref(command, arg, text)?;
        Ok(if source == ValueSource::DefaultValue { Limit::Fixed(value) } else { Limit::Given(value) })
    }
}

/// A number of cores, or 0.
pub fn cpus(text: &str) -> Result<MilliCpu, String> {
    if is_zero(text) { Ok(MilliCpu(0)) } else { input::cpus(text) }
}

/// A size, or 0.
pub fn memory(text: &str) -> Result<Bytes, String> {
    if is_zero(text.trim_end_matches(|unit| "bkmgBKMG".contains(unit))) { Ok(Bytes(0)) } else { input::bytes(text) }
}

fn is_zero(text: &str) -> bool {
    text.parse() == Ok(0.0_f64)
}
