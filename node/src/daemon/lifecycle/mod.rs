//! A container's lifecycle at its owner, outside handoffs: deployment, removal, and the start after a reboot.

mod deploy;

pub(in crate::daemon) mod address;
pub(in crate::daemon) mod autostart;
pub(in crate::daemon) mod reconcile;
