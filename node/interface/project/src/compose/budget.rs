//! The limits of a project. Aliases, variables, `extends` and `include` can each make a small file grow exponentially.

use std::cell::Cell;

use serde_json::Value;

/// The most bytes that are read, substituted and copied for a project. One of 60 services needs about 2 MiB.
const EXPANDED_MAX: usize = 16 << 20;

/// The bytes that each value counts besides its text.
pub const VALUE_BYTES: usize = 64;

/// The deepest nesting of values, and the longest chain of `extends` or `include`. Each is followed by recursion.
pub const DEPTH_MAX: usize = 32;

/// The most services. Ordering and grouping them compares each with each.
pub const SERVICES_MAX: usize = 256;

/// The most entries of `include`, in all files together. Each copies the variables.
pub const INCLUDES_MAX: usize = 256;

/// The most variables of a service. A deployment compares each with each.
pub const ENVIRONMENT_MAX: usize = 1024;

/// The bytes to which a project has expanded so far.
#[derive(Debug, Default)]
pub struct ExpansionBudget(Cell<usize>);

impl ExpansionBudget {
    pub fn spend(&self, bytes: usize) -> Result<(), String> {
        self.0.set(self.0.get().saturating_add(bytes));
        if self.0.get() <= EXPANDED_MAX {
            return Ok(());
        }
        let limit = EXPANDED_MAX >> 20;
        Err(format!(
            "with its aliases, variables, ranges and other files, the project exceeds the limit of {limit} MiB"
        ))
    }

    pub fn copy(&self, value: &Value) -> Result<Value, String> {
        self.spend(bytes_of(value)).map(|()| value.clone())
    }
}

fn bytes_of(value: &Value) -> usize {
    let content = match value {
        Value::Array(items) => items.iter().map(bytes_of).sum(),
        Value::Object(entries) => entries.iter().map(|(key, value)| key.len() + bytes_of(value)).sum(),
        scalar => scalar.as_str().map_or(0, str::len),
    };
    VALUE_BYTES + content
}
