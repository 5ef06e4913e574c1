//! Error chains as one line of text.

pub use godwit_options::error::chain;
