//! The files that a site keeps beside its ledger: key, genesis, handoff journal and marker files.

pub mod archive;
pub mod damage;
pub mod genesis;
pub mod journal;
pub mod json;
pub mod key;
pub mod layout;
pub mod lost_journal;
pub mod machine;
pub mod markers;
pub mod operator;
pub mod rebuild;
pub mod recoveries;
