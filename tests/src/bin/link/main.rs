//! A link with a fixed latency, for `lab up --delay`: forwards frames between two Ethernet devices after a delay. It
//! works on kernels without netem.
//!
//! ```text
//! godwit-link NEAR FAR 5ms       creates both devices; the caller moves one away; exits when one is deleted
//! ```

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::errno::Errno;
use nix::libc;

/// The largest segment that the kernel hands over undivided, its headers and the kernel's notes on it.
const FRAME_MAX: usize = 1 << 17;

/// Frames on their way, in one direction: 10 ms of a gigabit are 900 of 1,500 bytes. What comes beyond is dropped, as a
/// full queue does.
const ON_THE_WAY_MAX: usize = 4096;

struct Frame {
    due: Instant,
    bytes: Vec<u8>,
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [near, far, delay] = arguments.as_slice() else { bail!("godwit-link NEAR FAR DELAY (as 5ms or 250us)") };
    let delay = parse(delay)?;
    let [near, far] =
        [near, far].map(|name| device(name).map(Arc::new).with_context(|| format!("make the device {name}")));
    let (near, far) = (near?, far?);
    for (from, to) in [(Arc::clone(&near), Arc::clone(&far)), (far, near)] {
        let (sender, receiver) = sync_channel(ON_THE_WAY_MAX);
        thread::spawn(move || deliver(&receiver, &to));
        thread::spawn(move || end(take(&from, delay, &sender)));
    }
    loop {
        thread::park();
    }
}

/// The bytes that are read from it, the kernel's notes on checksums and segments before them, can be written to another.
#[allow(unsafe_code)] // tun-rs has no offload for a TAP device, and a frame for each segment would make the link the bottleneck.
fn device(name: &str) -> Result<File> {
    ensure!(name.len() < libc::IFNAMSIZ, "the name is too long");
    let flags = i16::try_from(libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR)?;
    // A `struct ifreq`: the name, and then the flags.
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    let device = File::options().read(true).write(true).open("/dev/net/tun")?;
    // SAFETY: `TUNSETIFF` reads and writes one `ifreq`, and `request` has that size and outlives the call.
    Errno::result(unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) })?;
    // SAFETY: the argument of `TUNSETOFFLOAD` is a number.
    let offload = |kinds: libc::c_uint| unsafe {
        libc::ioctl(device.as_raw_fd(), libc::TUNSETOFFLOAD, libc::c_ulong::from(kinds))
    };
    let tcp = libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6;
    // A device takes batches of UDP datagrams only from Linux 6.2.
    Errno::result(offload(tcp | libc::TUN_F_USO4 | libc::TUN_F_USO6)).or_else(|_| Errno::result(offload(tcp)))?;
    Ok(device)
}

/// Until the device is deleted.
fn take(mut from: &File, delay: Duration, on_the_way: &SyncSender<Frame>) -> std::io::Error {
    let mut buffer = vec![0; FRAME_MAX];
    loop {
        match from.read(&mut buffer) {
            Ok(length) => {
                let frame = Frame { due: Instant::now() + delay, bytes: buffer[..length].to_vec() };
                match on_the_way.try_send(frame) {
                    Ok(()) | Err(TrySendError::Full(_)) => {}
                    Err(TrySendError::Disconnected(_)) => return std::io::ErrorKind::BrokenPipe.into(),
                }
            }
            Err(error) => return error,
        }
    }
}

fn deliver(on_the_way: &Receiver<Frame>, mut to: &File) {
    for Frame { due, bytes } in on_the_way {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        // A device that is down takes nothing, as an unplugged cable does; one that is gone ends its reader.
        let _ = to.write(&bytes);
    }
}

/// With either end the cable is gone.
fn end(why: std::io::Error) {
    eprintln!("godwit-link: {why}");
    std::process::exit(0);
}

fn parse(delay: &str) -> Result<Duration> {
    let (number, unit): (&str, fn(u64) -> Duration) = match (delay.strip_suffix("ms"), delay.strip_suffix("us")) {
        (Some(number), _) => (number, Duration::from_millis),
        (_, Some(number)) => (number, Duration::from_micros),
        _ => bail!("delay {delay}: for example 5ms or 250us"),
    };
    number.parse().map(unit).with_context(|| format!("delay {delay}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_have_units() {
        assert_eq!(parse("5ms").unwrap(), Duration::from_millis(5));
        assert_eq!(parse("250us").unwrap(), Duration::from_micros(250));
        for wrong in ["5", "ms", "5s", "-1ms", "1.5ms"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
