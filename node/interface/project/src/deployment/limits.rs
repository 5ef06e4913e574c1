//! Parses limits and reservations.

use godwit_protocol::{Bytes, MilliCpu};

use crate::terminal::input;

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
