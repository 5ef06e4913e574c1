//! Token buckets that limit what one client or address can make a site do.

use std::time::{Duration, Instant};

/// A token bucket, kept as the time at which it is full again.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Budget<const PER_SECOND: u32, const BURST: u32>(Option<Instant>);

impl<const PER_SECOND: u32, const BURST: u32> Budget<PER_SECOND, BURST> {
    /// Takes a token, if there is one.
    pub(super) fn spend(&mut self) -> bool {
        let (now, cost) = (Instant::now(), Duration::from_secs(1) / PER_SECOND);
        let full = self.0.map_or(now, |full| full.max(now)) + cost;
        let is_allowed = full - now <= cost * BURST;
        if is_allowed {
            self.0 = Some(full);
        }
        is_allowed
    }
}

/// The budgets of one client. They outlast its connections.
#[derive(Debug, Default)]
pub(super) struct Budgets {
    /// Some 500 Mbit/s of full packets.
    pub datagrams: Budget<50_000, 10_000>,
    /// Messages whose signature is verified. A client sends about ten a second.
    pub signatures: Budget<40, 80>,
    /// Requests for the directory, and resends of the backlog.
    pub transfers: Budget<20, 40>,
}

/// Handshakes from one IP address, which many vehicles may share behind a carrier's NAT.
pub(super) type Handshakes = Budget<20, 100>;
