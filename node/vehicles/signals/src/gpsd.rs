//! Reads positions from gpsd's JSON protocol, and reconnects when the connection is lost.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use godwit_protocol::vehicle::Position;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::program::RETRY;
use crate::{Error, Sample, Samples, value};

pub const DEFAULT_ADDRESS: &str = "127.0.0.1:2947";

const WATCH: &[u8] = b"?WATCH={\"enable\":true,\"json\":true};\n";

/// gpsd's longest message, the list of satellites, has about 10 KB.
const LINE_MAX: u64 = 64 << 10;

/// A receiver reports every second, even without a fix.
const SILENCE_MAX: Duration = Duration::from_secs(30);

pub async fn run(address: String, samples: Samples) {
    let reconnecting = async {
        loop {
            let Err(cause) = watch(&address, &samples).await;
            drop(samples.send(Err(Error::Gpsd { address: address.clone(), cause })).await);
            tokio::time::sleep(RETRY).await;
        }
    };
    tokio::select! {
        () = samples.closed() => {}
        () = reconnecting => {}
    }
}

async fn watch(address: &str, samples: &Samples) -> io::Result<Infallible> {
    let silent = |_| io::Error::other(format!("no report for {} s; it may have no receiver", SILENCE_MAX.as_secs()));
    let mut stream = BufReader::new(timeout(SILENCE_MAX, TcpStream::connect(address)).await.map_err(silent)??);
    stream.write_all(WATCH).await?;
    loop {
        let mut line = Vec::new();
        timeout(SILENCE_MAX, (&mut stream).take(LINE_MAX).read_until(b'\n', &mut line)).await.map_err(silent)??;
        if !line.ends_with(b"\n") {
            let is_long = line.len() as u64 == LINE_MAX;
            return Err(io::Error::other(if is_long { "a message is too long" } else { "it closed the connection" }));
        }
        let message = serde_json::from_slice(&line).map_err(|error| io::Error::other(format!("not JSON: {error}")))?;
        if let Some(position) = fix(&message) {
            drop(samples.send(Ok(Sample { position: Some(position), ..Sample::default() })).await);
        }
    }
}

/// The position in a time-position-velocity report. Modes 2 and 3 are fixes in two and three dimensions.
fn fix(message: &Value) -> Option<Position> {
    if message["class"] != "TPV" || message["mode"].as_u64()? < 2 {
        return None;
    }
    value::position(message["lat"].as_f64()?, message["lon"].as_f64()?).ok()
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::Source;

    const REPORTS: &str = r#"{"class":"VERSION","release":"3.25","proto_major":3,"proto_minor":15}
{"class":"TPV","mode":1,"lat":1.0,"lon":1.0}
{"class":"SKY","satellites":[]}
{"class":"TPV","mode":3,"lat":41.1496100,"lon":-8.6109900,"speed":12.5}
"#;

    #[tokio::test]
    async fn fixes_are_read_and_a_lost_connection_is_reported_and_made_again() {
        let gpsd = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut samples = Source::Gpsd(gpsd.local_addr().unwrap().to_string()).open().unwrap();
        for (last, cause) in [("", "closed the connection"), ("$GPGGA,1\n", "not JSON")] {
            let (mut stream, _) = gpsd.accept().await.unwrap();
            let mut request = [0; WATCH.len()];
            stream.read_exact(&mut request).await.unwrap();
            assert_eq!(request, WATCH);
            stream.write_all(format!("{REPORTS}{last}").replace('\n', "\r\n").as_bytes()).await.unwrap();
            drop(stream);
            let position = Some(Position { lat_e7: 411_496_100, lon_e7: -86_109_900 });
            assert_eq!(samples.recv().await.unwrap().unwrap(), Sample { position, ..Sample::default() });
            let error = samples.recv().await.unwrap().unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
