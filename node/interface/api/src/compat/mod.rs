//! The released form of the API's requests.

mod adapter;
pub mod requests;
