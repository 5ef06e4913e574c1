//! Copies files between this machine and containers or volumes, through a site's API. [`godwit_copy`] has the formats.

pub mod fill;
pub mod remote;
