//! A range of IPv4 addresses, as settings and Compose files name it.

use std::net::Ipv4Addr;
use std::str::FromStr;

/// Consecutive IPv4 addresses, written `ADDRESS`, `FIRST-LAST` or `NETWORK/PREFIX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressRange {
    pub first: Ipv4Addr,
    pub last: Ipv4Addr,
}

impl AddressRange {
    pub fn masked(address: u32, mask: u32) -> Self {
        Self { first: (address & mask).into(), last: (address | !mask).into() }
    }

    pub fn holds(&self, address: Ipv4Addr) -> bool {
        (self.first..=self.last).contains(&address)
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

impl FromStr for AddressRange {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let address = |text: &str| text.parse::<Ipv4Addr>().map_err(drop);
        if let Some((network, prefix)) = text.split_once('/') {
            let (network, prefix) = (address(network)?, prefix.parse::<u32>().map_err(drop)?);
            let mask = u32::MAX.checked_shl(32_u32.checked_sub(prefix).ok_or(())?).ok_or(())?;
            return Some(Self::masked(network.into(), mask)).filter(|range| range.first == network).ok_or(());
        }
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        Some(Self { first: address(first)?, last: address(last)? }).filter(|range| range.first <= range.last).ok_or(())
    }
}
