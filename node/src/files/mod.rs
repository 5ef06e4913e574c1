//! Copies files between this machine and containers or volumes, through a site's API. [`crate::copy`] has the formats.

pub mod fill;
pub mod remote;
