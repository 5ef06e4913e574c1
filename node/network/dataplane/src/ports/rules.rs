//! Renders the nftables rules of a [`PortTable`](super::PortTable).
