//! A simulated vehicle: streams samples over one TCP connection and beacons over UDP, and never reconnects.
//!
//! It keeps a model of its own, and compares each answer with it. For each line on standard input it prints its progress
//! as JSON, and it exits when that input ends.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::model::{Model, Sample};
use crate::service::receipt;

const SAMPLE_EVERY: Duration = Duration::from_millis(5);
const BEACON_EVERY: Duration = Duration::from_millis(50);
const CONNECT_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Progress {
    /// Samples that the service has confirmed with the right digest.
    samples: u64,
    /// Beacons that the service has answered.
    beacons: u64,
    /// The longest wait for an answer since the last report.
    longest_wait: Duration,
    /// Why the stream of samples has ended.
    failure: Option<io::Error>,
}

type Shared = Arc<Mutex<Progress>>;

pub fn run(address: SocketAddr, driver: &str) -> io::Result<()> {
    let stream = TcpStream::connect_timeout(&address, CONNECT_MAX)
        .map_err(|error| io::Error::other(format!("connect to {address}: {error}")))?;
    stream.set_nodelay(true)?;
    let socket = match address {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)),
    }?;
    socket.connect(address)?;
    socket.set_read_timeout(Some(BEACON_EVERY))?;

    let progress = Shared::default();
    let (shared, name) = (Arc::clone(&progress), driver.to_owned());
    thread::spawn(move || {
        let failure = send_samples(&stream, &name, &shared).err();
        lock(&shared).failure = failure;
    });
    let (shared, name) = (Arc::clone(&progress), driver.to_owned());
    thread::spawn(move || send_beacons(&socket, &name, &shared));

    for line in io::stdin().lines() {
        line?;
        let mut progress = lock(&progress);
        progress.failure.take().map_or(Ok(()), Err)?;
        let wait_ms = std::mem::take(&mut progress.longest_wait).as_secs_f64() * 1000.0;
        let Progress { samples, beacons, .. } = *progress;
        writeln!(io::stdout(), r#"{{"samples":{samples},"beacons":{beacons},"longest_wait_ms":{wait_ms:.1}}}"#)?;
    }
    lock(&progress).failure.take().map_or(Ok(()), Err)
}

fn send_samples(mut stream: &TcpStream, driver: &str, progress: &Shared) -> io::Result<()> {
    let (mut reader, mut model) = (BufReader::new(stream), Model::default());
    loop {
        let sample = reading(model.samples);
        model.learn(sample);
        let Sample { speed_cm_s, forward_cm_s2, sideways_cm_s2 } = sample;
        let (sent, mut answer) = (Instant::now(), String::new());
        stream.write_all(format!("sample {driver} {speed_cm_s} {forward_cm_s2} {sideways_cm_s2}\n").as_bytes())?;
        if reader.read_line(&mut answer)? == 0 {
            return Err(io::Error::other("the service has closed the connection"));
        }
        let (answer, expected) = (answer.trim_end(), receipt(&model));
        if answer != expected {
            return Err(io::Error::other(format!(
                "the service's model is not whole, or {driver} has driven before: it answers `{answer}`, not `{expected}`"
            )));
        }
        {
            let mut progress = lock(progress);
            progress.samples = model.samples;
            progress.longest_wait = progress.longest_wait.max(sent.elapsed());
        }
        thread::sleep(SAMPLE_EVERY.saturating_sub(sent.elapsed()));
    }
}

fn send_beacons(socket: &UdpSocket, driver: &str, progress: &Shared) {
    let beacon = format!("beacon {driver}");
    loop {
        let sent = Instant::now();
        if socket.send(beacon.as_bytes()).and_then(|_| socket.recv(&mut [0; 64])).is_ok() {
            lock(progress).beacons += 1;
        }
        thread::sleep(BEACON_EVERY.saturating_sub(sent.elapsed()));
    }
}

/// Stop-and-go traffic: 16 s of speeding up, then 4 s of hard braking, with a bend in every period.
fn reading(number: u64) -> Sample {
    let step = i32::try_from(number % 4000).unwrap_or(0);
    let (speed_cm_s, forward_cm_s2) = if step < 3200 { (step / 2, 100) } else { ((4000 - step) * 2, -400) };
    Sample { speed_cm_s, forward_cm_s2, sideways_cm_s2: if (1000..1400).contains(&step) { 180 } else { 0 } }
}

fn lock(progress: &Shared) -> MutexGuard<'_, Progress> {
    progress.lock().unwrap_or_else(PoisonError::into_inner)
}
