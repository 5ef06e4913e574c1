//! Copies files into and out of trees that an untrusted process changes meanwhile. The command line and the daemon share it.
//! All calls block.
//!
//! Invariant: no link below a tree's top is followed, and only directories, regular files and symbolic links are opened or made.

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
