//! What every part of Godwit needs from the operating system: atomic files, bounded walks of trees, quotas, and programs that run
//! within a deadline.

pub mod deadline;
pub mod disk;
pub mod file;
pub mod text;
