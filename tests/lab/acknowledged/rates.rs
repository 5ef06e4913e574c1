//! Rates
