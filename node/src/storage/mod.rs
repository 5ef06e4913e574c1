//! The files that a site keeps beside its ledger: key, genesis, handoff journal and marker files.

pub mod genesis;
pub mod journal;
pub(crate) mod json;
pub mod key;
pub mod layout;
pub(crate) mod machine;
pub(crate) mod markers;
pub mod operator;
pub mod rebuild;
pub(crate) mod recoveries;
