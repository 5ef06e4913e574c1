//! The rates of the links from other sites to this one, and the attributes that a prediction of a transfer rests on.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::Site;
use crate::SiteId;
use crate::attributes::Tag;
use crate::units::{Bytes, Millis, Time};

/// The measurements of a link that are kept. Their median follows a change after half as many.
const REMEMBERED: usize = 9;

/// A measurement this much older than the next one no longer counts.
const OUTDATED: Millis = Millis(600_000);

/// The lowest limit that counts, 1 Mbit/s. It bounds the time for which a winner can keep a container frozen.
const LIMIT_MIN: Bytes = Bytes(125_000);

/// The attribute of a bid that names the rate from the source with which its bidder has predicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkRate {
    /// Bytes a second.
    pub rate: Bytes,
    /// False if the bidder has not measured this link, and guesses.
    pub is_measured: bool,
}

// Asserted by a bidder, in its bid.
// Checked by nobody: it is only shown, by `godwit explain`.
impl Tag for LinkRate {
    const TAG: u16 = 89;
    const CRITICAL: bool = false;
}

/// The attribute of an offer that gives the size of the container's image, which a bidder that lacks it must pull.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ImageBytes(pub Bytes);

// Asserted by the container's owner, in its offer.
// Checked by nobody: a lie skews the predictions for this move, and an overrun lowers the winner's track record.
impl Tag for ImageBytes {
    const TAG: u16 = 90;
    const CRITICAL: bool = false;
}

/// The attribute by which a site announces the limit of its transfers, in bytes a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TransferLimit(pub Bytes);

// Asserted by any site, about itself.
// Checked by nobody: a lie only skews the predictions for moves from and to that site.
impl Tag for TransferLimit {
    const TAG: u16 = 93;
    const CRITICAL: bool = false;
}

impl Site {
    /// Sets the rate to which the host limits this site's transfers, in bytes a second.
    #[must_use]
    pub fn with_transfer_limit(mut self, limit: Option<Bytes>) -> Self {
        self.pace.limit = limit.map(TransferLimit);
        self
    }

    /// The lower of this site's limit and another's.
    pub(super) fn transfer_limit(&self, other: &SiteId) -> Option<Bytes> {
        self.pace.limit.into_iter().chain(self.last_announced(other).get()).map(|limit| limit.0.max(LIMIT_MIN)).min()
    }
}

/// The last measurements of one link, the newest last. They never expire, since even an old one is better than a guess.
#[derive(Clone, Debug, Default)]
pub(super) struct Link(VecDeque<(Time, Bytes)>);

impl Link {
    pub fn measured(&mut self, now: Time, rate: Bytes) {
        self.0.retain(|(at, _)| now.since(*at) <= OUTDATED);
        self.0.drain(..self.0.len().saturating_sub(REMEMBERED - 1));
        self.0.push_back((now, rate));
    }

    /// The median, in bytes a second.
    pub fn rate(&self) -> Option<Bytes> {
        let mut rates: Vec<Bytes> = self.0.iter().map(|(_, rate)| *rate).collect();
        rates.sort_unstable();
        rates.get(rates.len() / 2).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_has_the_median_of_its_latest_measurements_however_old() {
        let mut link = Link::default();
        assert_eq!(link.rate(), None);
        [5, 100, 7].into_iter().for_each(|rate| link.measured(Time(0), Bytes(rate)));
        assert_eq!(link.rate(), Some(Bytes(7)));
        link.measured(Time(OUTDATED.0 + 1), Bytes(2));
        assert_eq!(link.rate(), Some(Bytes(2)));
    }
}
