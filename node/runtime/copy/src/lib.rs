//! Copies files into and out of trees that an untrusted process changes meanwhile. The command line and the daemon share it.
//! All calls block.
//!
//! Invariant: no link below a tree's top is followed, only directories and regular files are opened, and no device is made.

pub mod archive;
pub mod directories;
pub mod fill;
pub mod lineage;
pub mod scratch;
#[cfg(test)]
mod tests;
mod tree;
pub mod volume;
mod xattrs;

pub use tree::{Budget, FileRoot, FileTree};
