//! Signal strengths and positions of a vehicle, from radios, gpsd, standard input and recorded traces.

use std::path::PathBuf;

use godwit_protocol::Dbm;
use godwit_protocol::vehicle::Position;
use tokio::sync::mpsc;

/// One measurement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// Each transmitter that is heard, by a site's name or id, a cell id or a BSSID. None if the source measures no signals.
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
        /// The vehicle or archive member to take from a file that has several.
        select: Option<String>,
    },
}

/// A source cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl std::str::FromStr for Source {
    type Err = Error;

    /// Parses `stdin`, `wifi:INTERFACE`, `modem[:ID]`, `gpsd[:HOST:PORT]` or `trace:FILE[#SELECT]`.
    fn from_str(text: &str) -> Result<Self, Error> {
        Err(Error(format!("`{text}` is not a source")))
    }
}

impl Source {
    /// Starts to read. The channel yields an error for each measurement that fails, and closes when the source has ended.
    ///
    /// # Errors
    /// When the source cannot be opened.
    pub fn open(&self) -> Result<mpsc::Receiver<Result<Sample, Error>>, Error> {
        Err(Error("no source".to_owned()))
    }
}
