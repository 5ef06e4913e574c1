//! Sends a valid yield, then serves a checkpoint that does not match its root.

use super::Byzantine;

#[derive(Debug)]
pub(super) struct CorruptServer;

impl Byzantine for CorruptServer {
    fn spoils(&self) -> bool {
        true
    }
}
