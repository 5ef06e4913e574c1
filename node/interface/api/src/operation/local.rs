//! Values in an operation or a frame that cannot leave this process, such as an open file.

use std::sync::{Arc, Mutex};

use super::unexpected;
use crate::error::ApiProblem;

/// Hands a value over once. Clones share the value, and only they are equal.
pub struct Local<T>(Arc<Mutex<Option<T>>>);

impl<T> Local<T> {
    pub fn new(value: T) -> Self {
        Self(Arc::new(Mutex::new(Some(value))))
    }

    /// Fails if a clone has taken the value.
    pub fn take(self) -> Result<T, ApiProblem> {
        self.0.lock().ok().and_then(|mut value| value.take()).ok_or_else(unexpected)
    }
}

impl<T> Clone for Local<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> PartialEq for Local<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl<T> Eq for Local<T> {}

impl<T> std::fmt::Debug for Local<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Local")
    }
}
