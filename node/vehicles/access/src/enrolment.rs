//! The attribute by which a client learns whose consent to a recovery it may follow.

pub use godwit_protocol::record::client::EnrolledBy;
