//! Checks that this machine can run a site, for `godwit doctor`, `up`, `join` and `rebuild`.

mod baseline;
pub mod check;
pub mod engine;
mod firewall;
mod kubernetes;
mod restic;
pub mod site;
