//! Signal strengths and positions of a vehicle, from radios, gpsd, standard input and recorded traces.
//!
//! Invariant: every line, file and program output is bounded, and a malformed one is an [`Error`], never a guess.

mod cell;
mod error;
mod gpsd;
mod modem;
mod program;
mod replay;
pub mod trace;
mod value;
mod wifi;

use std::fmt;
use std::path::PathBuf;

use godwit_protocol::Dbm;
use godwit_protocol::vehicle::Position;
use tokio::sync::mpsc;

pub use cell::short_cell_id;
pub use error::Error;
use program::Program;

/// Samples that wait for their reader. A source pauses when the queue is full.
const QUEUE_MAX: usize = 16;

/// The sending end of a source's channel.
type Samples = mpsc::Sender<Result<Sample, Error>>;

/// One measurement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// Each transmitter that is heard, by a site's name or id, a cell id or a BSSID. None if the source measures no signals.
    /// Names from lines and traces keep their letter case; compare them without it.
    pub signals: Option<Vec<(String, Dbm)>>,
    /// The transmitter that the radio is attached to, if the source knows it.
    pub serving: Option<String>,
    /// The vehicle's position, if the source knows it.
    pub position: Option<Position>,
}

/// A source of measurements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// Lines on standard input, as they are written.
    Stdin,
    /// A Wi-Fi interface, by `iw`.
    Wifi(String),
    /// A modem of ModemManager, by `mmcli`.
    Modem(String),
    /// gpsd at this address.
    Gpsd(String),
    /// A recorded trace, replayed in its own time. A named pipe is read as its lines are written.
    Trace {
        /// The file.
        path: PathBuf,
        /// The vehicle, track or archive member to take from a file that has several.
        select: Option<String>,
    },
}

impl std::str::FromStr for Source {
    type Err = Error;

    /// Parses `stdin`, `wifi:INTERFACE`, `modem[:ID]`, `gpsd[:HOST:PORT]` or `trace:FILE[#SELECT]`.
    fn from_str(text: &str) -> Result<Self, Error> {
        let (kind, argument) = text.split_once(':').map_or((text, None), |(kind, argument)| (kind, Some(argument)));
        let is_name = |name: &str| !name.is_empty() && !name.starts_with('-') && !name.contains(char::is_whitespace);
        let is_address =
            |text: &str| text.rsplit_once(':').is_some_and(|(host, port)| is_name(host) && port.parse::<u16>().is_ok());
        match (kind.to_ascii_lowercase().as_str(), argument) {
            ("stdin" | "-", None) => Ok(Self::Stdin),
            ("wifi", Some(interface)) if is_name(interface) => Ok(Self::Wifi(interface.to_owned())),
            ("modem", None) => Ok(Self::Modem("any".to_owned())),
            ("modem", Some(id)) if is_name(id) => Ok(Self::Modem(id.to_owned())),
            ("gpsd", None) => Ok(Self::Gpsd(gpsd::DEFAULT_ADDRESS.to_owned())),
            ("gpsd", Some(address)) if is_address(address) => Ok(Self::Gpsd(address.to_owned())),
            ("trace", Some(file)) if !file.is_empty() => {
                let (path, select) = trace::split_selection(file.as_ref());
                Ok(Self::Trace { path, select })
            }
            _ => Err(Error::Source(text.to_owned())),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stdin => write!(f, "stdin"),
            Self::Wifi(interface) => write!(f, "wifi:{interface}"),
            Self::Modem(id) => write!(f, "modem:{id}"),
            Self::Gpsd(address) => write!(f, "gpsd:{address}"),
            Self::Trace { path, select: None } => write!(f, "trace:{}", path.display()),
            Self::Trace { path, select: Some(select) } => write!(f, "trace:{}#{select}", path.display()),
        }
    }
}

impl Source {
    /// Starts to read. The channel yields an error for each measurement that fails, and closes when the source has ended.
    /// A trace file is checked in full before this returns, and the warnings for its skipped lines come first. Radios and gpsd
    /// are tried again after each failure.
    ///
    /// # Errors
    /// When the source cannot be opened.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn open(&self) -> Result<mpsc::Receiver<Result<Sample, Error>>, Error> {
        let (samples, receiver) = mpsc::channel(QUEUE_MAX);
        match self.clone() {
            Self::Stdin => replay::stdin(samples)?,
            Self::Trace { path, select } => replay::file(&path, select, samples)?,
            Self::Wifi(interface) => drop(tokio::spawn(wifi::run(Program::new("iw", "iw"), interface, samples))),
            Self::Modem(id) => drop(tokio::spawn(modem::run(Program::new("mmcli", "modemmanager"), id, samples))),
            Self::Gpsd(address) => drop(tokio::spawn(gpsd::run(address, samples))),
        }
        Ok(receiver)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_are_parsed_with_their_defaults() {
        for (text, full) in [
            ("stdin", "stdin"),
            ("WiFi:wlan0", "wifi:wlan0"),
            ("modem", "modem:any"),
            ("gpsd", "gpsd:127.0.0.1:2947"),
            ("gpsd:[::1]:2000", "gpsd:[::1]:2000"),
            ("trace:fcd.xml#bus.1", "trace:fcd.xml#bus.1"),
        ] {
            assert_eq!(text.parse::<Source>().unwrap().to_string(), full);
        }
        for text in ["", "wifi", "wifi:", "modem:--reset", "gpsd:host", "trace:", "stdin:x", "drive.csv"] {
            assert!(text.parse::<Source>().unwrap_err().to_string().contains("trace:FILE"), "{text}");
        }
    }
}
