//! Sends successive checkpoints as trees of content-addressed blobs, and stores the last complete one.
//!
//! A blob is data, or a node with a label and the ids of its children. Only blobs that the store lacks are sent, so a checkpoint
//! costs what has changed since the one before.
//!
//! ```text
//! sender                                          store
//!   |-- greeting ---------------------------------->|
//!   |<------------------------ the ids that it has -|   again after each compaction
//!   |-- batches of blobs, children first ---------->|   appends them to its pack
//!   |-- commit: root, statement ------------------->|   appends them too, and syncs
//!   |<-------------------------------------- stored |
//! ```
//!
//! A backup file is the sender's half of one such exchange. A standby's store also has a log of what follows its checkpoint.
//!
//! Invariant: a store accepts a node only after its children, so every root that it has is complete.
//! Invariant: input is bounded before it is parsed, and every blob that is read is checked against its id.

mod files;
mod format;
mod head;
mod log;
mod sender;
mod store;
#[cfg(test)]
mod tests;

pub use files::{read_directory, write_directory};
pub use format::{Id, Node, corrupt};
pub use head::Head;
pub use log::{ENTRY_MAX, LogReader, LogWriter};
pub use sender::Sender;
pub use store::Store;
