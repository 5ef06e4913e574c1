//! One module for each command or group of commands.

pub(super) mod audit;
pub(super) mod client;
pub(super) mod containers;
pub(super) mod doctor;
pub(super) mod export;
pub(super) mod follow;
pub(super) mod found;
pub(super) mod host;
pub(super) mod log;
pub(super) mod member;
pub(super) mod migrate;
pub(super) mod proof;
pub(super) mod rebuild;
pub(super) mod reclaim;
pub(super) mod site;
