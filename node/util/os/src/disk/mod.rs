//! Measures, limits and removes the trees that containers make, and reserves disk space. All calls block.
//!
//! Invariant: a tree of any depth takes a bounded stack and a bounded number of descriptors, and no link in it is followed.

mod ownership;
mod preallocation;
mod quota;
mod reserve;
mod usage;
mod walk;

pub use ownership::give_to_group;
pub use preallocation::release_preallocated;
pub use quota::Project;
pub use reserve::{Reserve, free_space};
pub use usage::{DiskUsage, measure_changed, measure_deleted, measure_tree};
pub use walk::{each_file, remove_tree};

/// The extended attribute of a volume's root that holds its lineage. A file system that cannot store it still takes the volume.
pub const LINEAGE: &str = "trusted.godwit.lineage";
