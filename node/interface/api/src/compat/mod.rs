//! The released form of the API's requests.
#![allow(missing_docs)] // hidden from the documentation

mod adapter;
pub mod requests;
