//! Measures the rate from a member to this site before any transfer has.
//!
//! The member sends up to 4 MiB, and this site ends the stream after little more than a second. The time of the first part does not
//! count, in which the sender's window grows and token buckets empty. A site takes part in one probe at a time, and in none beside a
//! transfer: it ends the stream after the greeting.

use std::io;
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;
use godwit_protocol::SiteId;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::sync::MutexGuard;
use tokio::time::timeout;

use super::Transfers;
use crate::{Endpoint, OpenError, Protocol, greet};

const BYTES: u64 = 4 << 20;
/// The first part ends after so many bytes or so long, from the first byte.
const WARM_UP: (u64, Duration) = (BYTES / 4, Duration::from_millis(400));
/// The longest time that is measured after it.
const MEASURED: Duration = Duration::from_millis(800);
/// The longest that either end takes part.
const DEADLINE: Duration = Duration::from_secs(5);

impl Transfers {
    fn begin_probe(&self) -> Option<MutexGuard<'_, ()>> {
        self.probing.try_lock().ok().filter(|_| !self.meter.is_busy(Instant::now()))
    }
}

impl Endpoint {
    pub(crate) fn serve_probes(&self) {
        let transfers = self.0.transfers.clone();
        self.serve(Protocol::Probe, move |_, mut stream| {
            let transfers = transfers.clone();
            let send = async move {
                greet(&mut stream).await?;
                let Some(_probing) = transfers.begin_probe() else { return Ok(()) };
                // Random bytes, since a modem or a VPN may compress.
                let (mut wire, mut noise) = (transfers.throttled(stream), vec![0; 1 << 16]);
                rand::fill(&mut noise[..]);
                for _ in 0..BYTES / noise.len() as u64 {
                    wire.write_all(&noise).await?;
                }
                wire.flush().await?;
                // The bytes are on their way until the other end has ended the stream.
                wire.read_u8().await.map(drop)
            };
            async move { drop(timeout(scaled(DEADLINE), send).await) }
        });
    }

    /// Measures the rate from a member, for [`Endpoint::take_link_rates`]. Returns false if either site is busy.
    ///
    /// # Errors
    /// As for [`Endpoint::open`]; [`OpenError::Io`] also if the probe fails or takes too long.
    pub async fn probe_link(&self, site: SiteId) -> Result<bool, OpenError> {
        let (transfers, protocol) = (&self.0.transfers, Protocol::Probe);
        let Some(_probing) = transfers.begin_probe() else { return Ok(false) };
        let wire = transfers.throttled(self.open(site, protocol).await?);
        let measured = timeout(scaled(DEADLINE), measure(wire)).await.unwrap_or_else(|late| Err(late.into()));
        let measured = measured.map_err(|source| OpenError::Io { site, protocol, source })?;
        let measured = measured.filter(|_| !transfers.meter.is_busy(Instant::now()));
        Ok(measured.map(|(bytes, took)| transfers.meter.probed(site, bytes, took)).is_some())
    }
}

/// Returns the bytes and the time after the first part; none if the sender has declined.
async fn measure(mut wire: impl AsyncRead + Unpin) -> io::Result<Option<(u64, Duration)>> {
    let (mut buffer, mut total, mut first, mut warm) = (vec![0; 1 << 16], 0, None, None::<(u64, Instant)>);
    loop {
        match wire.read(&mut buffer).await? {
            0 => return Ok(None),
            read => total += read as u64,
        }
        let now = Instant::now();
        match warm {
            Some((before, at)) if total >= BYTES || now - at >= MEASURED => {
                return Ok(Some((total - before, now - at)));
            }
            None if total >= WARM_UP.0 || now - *first.get_or_insert(now) >= WARM_UP.1 => warm = Some((total, now)),
            _ => {}
        }
    }
}
