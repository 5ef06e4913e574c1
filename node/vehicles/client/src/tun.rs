//! The vehicle's TUN device, with its mesh address and the route to the mesh's range.
//!
//! The device is persistent. It keeps its address and route while no client runs, so that the applications'
//! connections outlive a restart; `ip link delete` removes it.

use std::io;

use bytes::Bytes;
use godwit_access::packet::{MTU, PACKET_MAX};
use tokio::sync::watch;
use tracing::{debug, info};
use tun_rs::{AsyncDevice, DeviceBuilder};

use crate::status::Status;
use crate::{Packets, netlink};

/// An open TUN device.
pub struct Tun(AsyncDevice);

impl Tun {
    /// Creates the device, or takes over the one that a former run has left.
    ///
    /// # Errors
    /// Without `CAP_NET_ADMIN` or `/dev/net/tun`, or if another process has the device.
    pub fn open(name: &str) -> io::Result<Self> {
        let device = DeviceBuilder::new().name(name).mtu(MTU).build_async()?;
        device.persist()?;
        Ok(Self(device))
    }

    /// Passes packets between the device and the client until that stops. `prefix` is the length of the mesh's range.
    ///
    /// # Errors
    /// If the device cannot be read or given its address.
    pub async fn run(self, packets: Packets, mut status: watch::Receiver<Status>, prefix: u8) -> io::Result<()> {
        let Packets { outgoing, mut incoming } = packets;
        let configure = async {
            let mut present = None;
            loop {
                let address = status.wait_for(|status| status.address != present).await.map(|status| status.address);
                let Ok(address) = address else { return Ok(()) };
                present = address;
                let Some(address) = address else { continue };
                netlink::set_address(self.0.if_index()?, address, prefix).await?;
                info!(%address, "the TUN device has the mesh address");
            }
        };
        let read = async {
            let mut buffer = [0; PACKET_MAX];
            loop {
                let length = self.0.recv(&mut buffer).await?;
                if outgoing.send(Bytes::copy_from_slice(&buffer[..length])).await.is_err() {
                    return Ok(());
                }
            }
        };
        let write = async {
            while let Some(packet) = incoming.recv().await {
                if let Err(error) = self.0.send(&packet).await {
                    debug!(%error, "cannot write a packet");
                }
            }
            Ok(())
        };
        tokio::select! {
            ended = configure => ended,
            ended = read => ended,
            ended = write => ended,
        }
    }
}
