//! The cost of `godwit-client`: its memory, and round trips and throughput beside a vehicle that has a plain route.
//!
//! The server's sockets are opened in the container's network namespace, so both paths end at the container's address.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use godwit_tests::artifacts::run;
use godwit_tests::vehicle::{Vehicle, open_in};
use serde::Serialize;

use super::{CONTAINER, Scene};
use crate::report::Figures;

const ROUND_TRIPS: usize = 400;
const PAUSE: Duration = Duration::from_millis(2);
const DOWNLOAD: Duration = Duration::from_secs(5);
const WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Serialize)]
pub struct ClientCost {
    pub resident_mb: f64,
    pub round_trip_ms: Pair,
    /// With 2 % loss on a radio of 100 Mbit/s.
    pub lossy_mbit_s: Pair,
    /// With 2 % loss on a radio without a rate limit.
    pub lossy_unlimited_mbit_s: Pair,
}

/// A figure through the client, and by a plain route.
#[derive(Clone, Copy, Serialize)]
pub struct Pair {
    pub client: f64,
    pub plain: f64,
}

pub fn measure(Scene { car, mesh, address }: &Scene) -> Result<ClientCost> {
    let site = mesh.named(&mesh.node(1).container(CONTAINER)?.owner_name)?.site();
    let plain = Vehicle::enroll(mesh, "plain")?;
    plain.hand_over(&site.name, &[])?;
    run(plain.command("ip").args(["route", "add", &address.to_string(), "via", &site.address()]))?;

    let pid = site.shell("pgrep --oldest --exact workload")?;
    let namespace = format!("/proc/{}/root/proc/{}/ns/net", site.init()?, pid.trim());
    let listener = open_in(Path::new(&namespace), || TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
    let server = SocketAddr::new(*address, listener.local_addr()?.port());

    let compare = |radio: &[&str], figure: fn(TcpStream, TcpStream) -> Result<f64>| -> Result<Pair> {
        let of = |vehicle: &Vehicle| -> Result<f64> {
            let near = vehicle.open(|| TcpStream::connect_timeout(&server, WAIT_MAX))?;
            let (far, _) = listener.accept()?;
            run(vehicle.lab_command("radio").args(radio))?;
            let measured = figure(near, far);
            run(&mut vehicle.lab_command("radio"))?;
            measured
        };
        Ok(Pair { client: of(car)?, plain: of(&plain)? })
    };
    Ok(ClientCost {
        round_trip_ms: compare(&[], round_trip_ms)?,
        lossy_mbit_s: compare(&["--loss", "2", "--rate", "100mbit"], download_mbit_s)?,
        lossy_unlimited_mbit_s: compare(&["--loss", "2"], download_mbit_s)?,
        resident_mb: f64::from(car.client_resident_kib()?) * 1024.0 / 1e6,
    })
}

/// The median time for 64 bytes to the server and back.
fn round_trip_ms(mut near: TcpStream, mut far: TcpStream) -> Result<f64> {
    for stream in [&near, &far] {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(WAIT_MAX))?;
    }
    let (mut message, mut times) = ([0; 64], Vec::new());
    for _ in 0..ROUND_TRIPS {
        let sent = Instant::now();
        near.write_all(&message)?;
        far.read_exact(&mut message)?;
        far.write_all(&message)?;
        near.read_exact(&mut message)?;
        times.push(sent.elapsed().as_secs_f64() * 1000.0);
        thread::sleep(PAUSE);
    }
    Ok(Figures::of(times).p50)
}

fn download_mbit_s(mut near: TcpStream, mut far: TcpStream) -> Result<f64> {
    const CHUNK: usize = 1 << 16;
    // Short timeouts let both ends see the deadline.
    let look_up = Some(Duration::from_millis(50));
    near.set_read_timeout(look_up)?;
    far.set_write_timeout(look_up)?;
    let start = Instant::now();
    thread::scope(|scope| {
        scope.spawn(|| {
            while start.elapsed() < DOWNLOAD {
                // The reader sees any failure.
                let _ = far.write(&[0; CHUNK]);
            }
        });
        let (mut buffer, mut bytes) = (vec![0; CHUNK], 0);
        while start.elapsed() < DOWNLOAD {
            match near.read(&mut buffer) {
                Ok(length) => bytes += length,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(bytes as f64 * 8.0 / 1e6 / start.elapsed().as_secs_f64())
    })
}
