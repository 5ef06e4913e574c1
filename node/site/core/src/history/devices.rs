//! Words for the devices of an offer and of its bids.

use godwit_protocol::device::{BidDevices, Device, OfferedDevices, Portion};

fn portion(Portion { share, memory }: Portion) -> String {
    format!("{} % and {} MiB", f64::from(share.0) / 10.0, memory.0 >> 20)
}

/// The end of an offer's line in its timeline.
pub(super) fn offered(devices: &OfferedDevices) -> String {
    let text =
        || format!("; of its devices it reserves {}, and uses {}", portion(devices.reserved), portion(devices.used));
    if devices.builds.is_empty() { String::new() } else { text() }
}

/// The end of a bid's line.
pub(super) fn bid(bid: &BidDevices) -> String {
    let device = |it: &Device| format!("; on {}={}, then reserved by {}", it.kind, it.name, portion(it.reserved));
    bid.devices.iter().map(device).collect()
}
