//! The service: answers each line on a TCP connection, and each UDP datagram, with one line.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use crate::model::{Model, Sample};

/// A request has a name and four numbers.
const LINE_MAX: u16 = 256;

/// Bounds the memory, at some 400 bytes for each driver.
const DRIVERS_MAX: usize = 10_000;

/// Each connection has a thread.
const CONNECTIONS_MAX: usize = 256;

/// A connection that is silent for this long is closed. It is far longer than a tunnel without coverage.
const SILENCE_MAX: Duration = Duration::from_secs(3600);

#[derive(Default)]
struct Drivers(Mutex<HashMap<String, Model>>);

/// Serves until the process ends.
pub fn run(listener: &TcpListener, socket: UdpSocket) {
    let drivers = Arc::new(Drivers::default());
    let shared = Arc::clone(&drivers);
    thread::spawn(move || serve_datagrams(&socket, &shared));
    for stream in listener.incoming().flatten() {
        // This thread and the datagrams' thread hold the other two references.
        if Arc::strong_count(&drivers) < CONNECTIONS_MAX + 2 {
            let shared = Arc::clone(&drivers);
            thread::spawn(move || serve_connection(&stream, &shared));
        }
    }
}

fn serve_connection(mut stream: &TcpStream, drivers: &Drivers) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(SILENCE_MAX))?;
    let mut reader = BufReader::new(stream);
    loop {
        let mut line = String::new();
        reader.by_ref().take(LINE_MAX.into()).read_line(&mut line)?;
        if !line.ends_with('\n') {
            return Ok(());
        }
        stream.write_all(format!("{}\n", drivers.answer(&line)).as_bytes())?;
    }
}

fn serve_datagrams(socket: &UdpSocket, drivers: &Drivers) {
    let mut buffer = [0; LINE_MAX as usize];
    loop {
        let Ok((length, sender)) = socket.recv_from(&mut buffer) else { continue };
        let line = String::from_utf8_lossy(&buffer[..length]);
        if let ["beacon", driver] = line.split_whitespace().collect::<Vec<_>>()[..] {
            let answer = drivers.update(driver, |model| {
                model.beacons += 1;
                model.style().to_owned()
            });
            // The next beacon replaces a lost answer.
            let _ = socket.send_to(answer.as_bytes(), sender);
        }
    }
}

impl Drivers {
    fn answer(&self, line: &str) -> String {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["sample", driver, speed, forward, sideways] => {
                let (Ok(speed_cm_s), Ok(forward_cm_s2), Ok(sideways_cm_s2)) =
                    (speed.parse(), forward.parse(), sideways.parse())
                else {
                    return "error: a sample is three integers".to_owned();
                };
                self.update(driver, |model| {
                    model.learn(Sample { speed_cm_s, forward_cm_s2, sideways_cm_s2 });
                    receipt(model)
                })
            }
            ["profile", driver] => {
                let drivers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
                drivers.get(driver).unwrap_or(&Model::default()).json()
            }
            _ => "error: send `sample DRIVER SPEED FORWARD SIDEWAYS` or `profile DRIVER`".to_owned(),
        }
    }

    fn update(&self, driver: &str, change: impl FnOnce(&mut Model) -> String) -> String {
        let mut drivers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if drivers.len() >= DRIVERS_MAX && !drivers.contains_key(driver) {
            return "error: too many drivers".to_owned();
        }
        change(drivers.entry(driver.to_owned()).or_default())
    }
}

/// The answer to a sample.
pub fn receipt(model: &Model) -> String {
    format!("{} {:016x} {}", model.samples, model.digest, model.style())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_driver_has_a_model_and_bad_requests_change_none() {
        let drivers = Drivers::default();
        assert!(drivers.answer("sample a 1000 0 0\n").starts_with("1 "));
        assert!(drivers.answer("sample b -2147483648 -2147483648 -2147483648\n").starts_with("1 "));
        for bad in ["", "sample a 1 2", "sample a 1 2 x", "sample a 1 2 99999999999", "profile"] {
            assert!(drivers.answer(bad).starts_with("error: "), "{bad}");
        }
        assert!(drivers.answer("sample a 1000 0 0\n").starts_with("2 "));
        assert!(drivers.answer("profile c").starts_with(r#"{"samples":0,"#));
    }
}
