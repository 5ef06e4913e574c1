//! A container's lifecycle at its owner, outside handoffs: deployment, removal, and the start after a reboot.

mod deploy;
mod names;

pub(in crate::daemon) mod address;
pub(in crate::daemon) mod autostart;
pub(in crate::daemon) mod reconcile;

pub(in crate::daemon) use deploy::{Origin, append};
mod health_check;
pub(super) mod supervisor;
