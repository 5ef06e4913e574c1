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
    let serving = stations(&link, "Connected to ").into_iter().next();
    let cached = stations(&scan, "BSS ").into_iter().filter(|station| station.age_ms <= AGE_MAX_MS);
    let mut signals: Vec<_> = cached.filter_map(|station| Some((station.bssid, station.dbm?))).collect();
    if let Some(Station { bssid, dbm: Some(dbm), .. }) = &serving {
        signals.retain(|(cached, _)| cached != bssid);
        signals.push((bssid.clone(), *dbm));
    }
    Ok(Sample { signals: Some(value::strongest(signals)), serving: serving.map(|link| link.bssid), position: None })
}

/// An access point in the output of `iw`.
struct Station {
    bssid: String,
    dbm: Option<Dbm>,
    age_ms: u64,
}

/// Parses blocks that begin with an unindented `heading` and a BSSID.
fn stations(output: &str, heading: &str) -> Vec<Station> {
    let is_bssid = |text: &&str| text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b':');
    let mut found: Vec<Station> = Vec::new();
    for line in output.lines() {
        if let Some(bssid) = line.strip_prefix(heading).and_then(|rest| rest.get(..17)).filter(is_bssid) {
            found.push(Station { bssid: bssid.to_ascii_lowercase(), dbm: None, age_ms: 0 });
        } else if let Some((station, (key, text))) = found.last_mut().zip(line.trim().split_once(": ")) {
            match (key, text.strip_suffix(" ms ago")) {
                // Some drivers give a quality such as `60/100` instead, which is skipped.
                ("signal", _) => station.dbm = value::dbm(text).ok(),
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

    #[tokio::test]
    async fn without_a_link_no_access_point_serves() {
        let sample = first_sample("Not connected.").await;
        assert_eq!((sample.serving, sample.signals.unwrap().len()), (None, 2));
    }
}
