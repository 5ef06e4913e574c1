//! One module for each command or group of commands.

pub mod audit;
pub mod client;
pub mod config;
pub mod containers;
pub mod deploy;
pub mod doctor;
pub mod enroll;
pub mod export;
pub mod follow;
pub mod genesis;
pub mod host;
pub mod init;
pub mod log;
pub mod member;
pub(super) mod mesh;
pub mod migrate;
pub mod proof;
pub mod rebuild;
pub mod reclaim;
pub mod run;
pub mod status;
