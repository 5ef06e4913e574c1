//! The mesh's time, and the system clock.

pub use godwit_options::clock::{now, offset_ms};
