//! Measures Wi-Fi with `iw`: the link for the serving access point, and the kernel's scan cache for the others.
//!
//! It starts no scan, because a scan takes the radio off its channel. wpa_supplicant's `bgscan` keeps the cache fresh.

use godwit_protocol::Dbm;

use crate::program::{Program, deliver};
use crate::{Error, Sample, Samples, value};

/// A cached access point is ignored after this long. The kernel keeps it for 30 s, in which a vehicle leaves its range.
const AGE_MAX_MS: u64 = 10_000;

pub async fn run(iw: Program, interface: String, samples: Samples) {
    while deliver(&samples, measure(&iw, &interface).await).await {}
}

async fn measure(iw: &Program, interface: &str) -> Result<Sample, Error> {
    let scan = iw.output(&["dev", interface, "scan", "dump"]).await?;
    let link = iw.output(&["dev", interface, "link"]).await?;
    let connection = stations(&link, "Connected to ").into_iter().next();
    let connected = connection.as_ref().map(|station| addresses(&station.bssid, &link)).unwrap_or_default();
    let cached = stations(&scan, "BSS ").into_iter().filter(|station| station.age_ms <= AGE_MAX_MS);
    let mut signals: Vec<_> = cached.filter_map(|station| Some((station.bssid, station.dbm?))).collect();
    if let Some(dbm) = connection.and_then(|station| station.dbm) {
        signals.retain(|(cached, _)| !connected.contains(cached));
        signals.extend(connected.iter().map(|bssid| (bssid.clone(), dbm)));
    }
    Ok(Sample { signals: Some(value::strongest(signals)), serving: connected.into_iter().next(), position: None })
}

/// The addresses of the connected access point, the serving one first. With Wi-Fi 7's multi-link operation, `iw` names the
/// multi-link device (MLD), and then each link as `Link 0 BSSID ...`. Scans show only the links' BSSIDs.
fn addresses(connected: &str, link: &str) -> Vec<String> {
    let of_link = |line: &str| bssid(line.trim_start().strip_prefix("Link ")?.split_once(" BSSID ")?.1);
    let mut addresses: Vec<String> = link.lines().filter_map(of_link).collect();
    match addresses.iter().position(|bssid| bssid == connected) {
        Some(at) => addresses.swap(0, at),
        None => addresses.push(connected.to_owned()),
    }
    addresses
}

/// The BSSID at the start of a text, in lower case.
fn bssid(text: &str) -> Option<String> {
    let is_bssid = |text: &&str| text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b':');
    text.get(..17).filter(is_bssid).map(str::to_ascii_lowercase)
}

/// A level such as `-44 dBm`, or `-44 [-46, -48] dBm` with that of each antenna. Some drivers give a quality such as `60/100`
/// instead, or 0 dBm when they have no measurement.
fn level(text: &str) -> Option<Dbm> {
    value::dbm(text.split_whitespace().next()?).ok().filter(|dbm| dbm.0 < 0)
}

/// An access point in the output of `iw`.
struct Station {
    bssid: String,
    dbm: Option<Dbm>,
    age_ms: u64,
}

/// Parses blocks that begin with an unindented `heading` and a BSSID.
fn stations(output: &str, heading: &str) -> Vec<Station> {
    let mut found: Vec<Station> = Vec::new();
    for line in output.lines() {
        if let Some(bssid) = line.strip_prefix(heading).and_then(bssid) {
            found.push(Station { bssid, dbm: None, age_ms: 0 });
        } else if let Some((station, (key, text))) = found.last_mut().zip(line.trim().split_once(": ")) {
            match (key, text.strip_suffix(" ms ago")) {
                ("signal", _) => station.dbm = level(text).or(station.dbm),
                ("last seen", Some(age)) => station.age_ms = age.parse().unwrap_or(u64::MAX),
                _ => {}
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCAN: &str = "\
BSS 02:00:00:00:00:01(on wlan0) -- associated
\tlast seen: 812.004s [boottime]
\tfreq: 2437.0
\tsignal: -61.00 dBm
\tlast seen: 4000 ms ago
\tSSID: signal: -1 dBm
\tBSS Load:
\t\t * station count: 2
BSS 02:00:00:00:00:AB (on wlan0)
\tsignal: -70.50 dBm
\tlast seen: 20 ms ago
BSS 02:00:00:00:00:03(on wlan0)
\tsignal: -40.00 dBm
\tlast seen: 25000 ms ago
BSS 02:00:00:00:00:04(on wlan0)
\tsignal: 60/100";

    async fn first_sample(link: &str) -> Sample {
        let script = format!(
            "case \"$*\" in 'dev wlan0 scan dump') echo '{SCAN}';; 'dev wlan0 link') echo '{link}';; *) exit 1;; esac"
        );
        let (samples, mut receiver) = tokio::sync::mpsc::channel(1);
        let running = tokio::spawn(run(Program::mock(&script), "wlan0".to_owned(), samples));
        let sample = receiver.recv().await.unwrap().unwrap();
        drop(receiver);
        running.await.unwrap();
        sample
    }

    #[tokio::test]
    async fn the_link_overrides_the_cache_and_stale_access_points_are_dropped() {
        let sample = first_sample("Connected to 02:00:00:00:00:01 (on wlan0)\n\tSSID: quay\n\tsignal: -75 dBm").await;
        let expected = [("02:00:00:00:00:ab".to_owned(), Dbm(-71)), ("02:00:00:00:00:01".to_owned(), Dbm(-75))];
        assert_eq!(sample.signals.unwrap(), expected);
        assert_eq!(sample.serving.unwrap(), "02:00:00:00:00:01");
    }

    /// The output for a multi-link connection whose device address ends with `mld`.
    fn multi_link(mld: &str, signal: &str) -> String {
        format!(
            "Connected to 02:00:00:00:00:{mld} (on wlan0)\n\tSSID: Link 9 BSSID 02:00:00:00:00:99\n\
             \tLink 1 BSSID 02:00:00:00:00:03\n\t\tfreq: 5500.0\n\tLink 2 BSSID 02:00:00:00:00:01\n\t\tfreq: 6135.0\n\
             MLD 02:00:00:00:00:{mld} stats:\n\tRX: 120 bytes (2 packets)\n\tsignal: {signal}"
        )
    }

    /// The last bytes of the BSSIDs, with their levels, and of the serving one.
    async fn heard(link: &str) -> String {
        let sample = first_sample(link).await;
        let signals = sample.signals.unwrap().into_iter().map(|(bssid, dbm)| format!("{}={} ", &bssid[15..], dbm.0));
        signals.collect::<String>() + &sample.serving.unwrap()[15..]
    }

    #[tokio::test]
    async fn every_link_of_a_multi_link_connection_has_its_level_and_one_serves() {
        assert_eq!(heard(&multi_link("f0", "-52 dBm")).await, "03=-52 01=-52 f0=-52 ab=-71 03");
        assert_eq!(heard(&multi_link("01", "-52 [-54, -57] dBm")).await, "01=-52 03=-52 ab=-71 01");
    }

    #[tokio::test]
    async fn a_link_without_a_measurement_leaves_the_cached_level() {
        assert_eq!(heard(&multi_link("f0", "0 dBm")).await, "01=-61 ab=-71 03");
    }

    #[tokio::test]
    async fn without_a_link_no_access_point_serves() {
        let sample = first_sample("Not connected.").await;
        assert_eq!((sample.serving, sample.signals.unwrap().len()), (None, 2));
    }
}
