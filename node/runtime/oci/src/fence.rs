//! The fence of a protected container: nft rules in its own network namespace that pass packets only until its lease ends.
//!
//! The site keeps the lease in a marker file, and applies the rules at each renewal. This runtime applies them as a hook before a
//! container's first instruction. The kernel closes the fence by itself, by two clocks: an element's timeout holds if the wall
//! clock is set back, and `meta time` holds over a suspend.
//!
//! Invariant: a marker that cannot be read closes the fence.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fs, io};

use godwit_os::uptime_ms;
use serde::{Deserialize, Serialize};

use crate::hook;

/// The directory of the markers, in the site's run directory.
pub const MARKERS: &str = "fences";

/// The runtime's first argument when it runs as the hook; the second is the marker.
pub(crate) const HOOK: &str = "godwit-fence";

const TABLE: &str = "inet godwit-fence";

/// The initial allowance for one run of `nft`, in milliseconds. The set element's timeout is that much shorter than the lease.
const MARGIN_MS: u64 = 250;

/// The end of a lease on two clocks, in milliseconds. The default value lies in the past.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadline {
    /// The deadline as Unix time.
    pub wall_ms: u64,
    /// The deadline on the clock of [`uptime_ms`].
    pub uptime_ms: u64,
}

impl Deadline {
    /// Reads a marker file's deadline; `None` if the file does not exist. An unreadable marker counts as expired.
    #[must_use]
    pub fn read(marker: &Path) -> Option<Self> {
        match fs::read(marker) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => Some(read.ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()),
        }
    }

    /// Whether either clock has reached the deadline.
    #[must_use]
    pub fn has_passed(self) -> bool {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        uptime_ms() >= self.uptime_ms || wall.as_millis() >= self.wall_ms.into()
    }

    /// The timeout of the nft set element: the rest of the lease minus the margin. `None` closes the fence.
    fn timeout_ms(self, uptime_ms: u64, margin_ms: u64) -> Option<u64> {
        // The kernel would treat a timeout below one tick as no timeout.
        Some(self.uptime_ms.saturating_sub(uptime_ms + margin_ms)).filter(|left| *left >= 10)
    }

    /// Applies the rules, and retries with a larger margin whenever `nft` took longer than the margin. The loop ends because a
    /// margin beyond the lease closes the fence.
    fn apply(self, clock: impl Fn() -> u64, mut install: impl FnMut(Option<u64>) -> io::Result<()>) -> io::Result<()> {
        let mut margin_ms = MARGIN_MS;
        loop {
            let began = clock();
            let timeout_ms = self.timeout_ms(began, margin_ms);
            install(timeout_ms)?;
            let took_ms = clock() - began;
            if timeout_ms.is_none() || took_ms <= margin_ms {
                return Ok(());
            }
            margin_ms = 2 * took_ms;
        }
    }

    fn rules(self, timeout_ms: Option<u64>) -> String {
        let mut rules = format!(
            "table {TABLE} {{\n\
             set lease {{ type nf_proto; flags timeout; }}\n\
             chain inbound {{ type filter hook prerouting priority -500; policy drop; }}\n\
             chain outbound {{ type filter hook postrouting priority 500; policy drop; }}\n\
             }}\n\
             flush table {TABLE}\n\
             flush set {TABLE} lease\n\
             add rule {TABLE} inbound iifname \"lo\" accept\n\
             add rule {TABLE} outbound oifname \"lo\" accept\n"
        );
        if let Some(left) = timeout_ms {
            rules += &format!("add element {TABLE} lease {{ ipv4 timeout {left}ms, ipv6 timeout {left}ms }}\n");
            for chain in ["inbound", "outbound"] {
                rules += &format!(
                    "add rule {TABLE} {chain} meta nfproto @lease meta time < {} accept\n",
                    self.wall_ms / 1000
                );
            }
        }
        rules
    }
}

/// Makes the fence of this thread's network namespace match a marker file. Removes the fence if the file does not exist.
///
/// # Errors
/// If `nft` fails.
pub fn apply(marker: &Path) -> io::Result<()> {
    match Deadline::read(marker) {
        Some(deadline) => deadline.apply(uptime_ms, |timeout_ms| nft(&deadline.rules(timeout_ms))),
        None => nft(&format!("table {TABLE}\ndelete table {TABLE}\n")),
    }
}

/// The path of the marker of a container's gate, by that of its fence.
#[must_use]
pub fn gate_marker(marker: &Path) -> PathBuf {
    marker.with_extension("gate")
}

/// The hook: applies a container's fence, and its gate if it has one.
pub(crate) fn enclose(marker: &Path) -> io::Result<()> {
    godwit_gate::Marker::read(&gate_marker(marker))?.map_or(Ok(()), |gate| gate.install())?;
    apply(marker)
}

/// Has this host's kernel answer ARP for a LAN address only until a deadline, or without one removes that limit.
///
/// # Errors
/// If `nft` fails.
pub fn limit_arp(address: Ipv4Addr, deadline: Option<Deadline>) -> io::Result<()> {
    let table = format!("arp godwit-fence-{address}");
    let Some(deadline) = deadline else { return nft(&format!("table {table}\ndelete table {table}\n")) };
    deadline.apply(uptime_ms, |timeout_ms| {
        let lease = timeout_ms.map(|left| format!("add element {table} lease {{ {address} timeout {left}ms }}\n"));
        nft(&format!(
            "table {table} {{\n\
             set lease {{ type ipv4_addr; flags timeout; }}\n\
             chain answers {{ type filter hook output priority 0; }}\n\
             }}\n\
             flush table {table}\n\
             flush set {table} lease\n{}\
             add rule {table} answers arp saddr ip @lease meta time < {} accept\n\
             add rule {table} answers arp saddr ip {address} drop\n",
            lease.unwrap_or_default(),
            deadline.wall_ms / 1000
        ))
    })
}

pub(crate) fn nft(rules: &str) -> io::Result<()> {
    godwit_os::pipe::feed("nft", &["-f", "-"], rules)
}

/// The marker of the container with this handoff directory, `RUN/containers/ID`.
fn marker_of(handoff: &Path) -> Option<PathBuf> {
    hook::marker(handoff, MARKERS, handoff.file_name()?)
}

/// Adds the hook to the bundle of a container that has a marker.
pub(crate) fn add_hook(bundle: &Path, handoff: &Path) -> io::Result<()> {
    hook::add(bundle, "createContainer", HOOK, marker_of(handoff), |_| {})
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use serde_json::{Value, json};

    use super::*;

    const DEADLINE: Deadline = Deadline { wall_ms: 1_800_000_006_999, uptime_ms: 106_000 };

    /// The rules in force after applying `deadline` at `uptime_ms`, if each run of `nft` lasts `takes_ms`.
    fn applied(deadline: Deadline, uptime_ms: u64, takes_ms: u64) -> String {
        let (now, mut last) = (Cell::new(uptime_ms), String::new());
        let nft = |timeout_ms| {
            now.set(now.get() + takes_ms);
            last = deadline.rules(timeout_ms);
            Ok(())
        };
        deadline.apply(|| now.get(), nft).unwrap();
        last
    }

    #[test]
    fn only_a_running_lease_opens_the_fence() {
        let open = applied(DEADLINE, 100_000, 5);
        assert!(open.contains("ipv4 timeout 5750ms") && open.contains("meta time < 1800000006 accept"), "{open}");
        for closed in [applied(DEADLINE, 105_745, 5), applied(DEADLINE, 200_000, 5), applied(Deadline::default(), 0, 5)]
        {
            assert!(!closed.contains("@lease") && closed.contains("policy drop"), "{closed}");
        }
    }

    #[test]
    fn a_slow_nft_shortens_the_timeout_so_that_it_ends_within_the_lease() {
        // The second run of `nft` begins at 100,600 ms, and may commit until 101,800 ms.
        let open = applied(DEADLINE, 100_000, 600);
        assert!(open.contains("ipv4 timeout 4200ms"), "{open}");
        let closed = applied(DEADLINE, 100_000, 2_500);
        assert!(!closed.contains("@lease"), "{closed}");
    }

    #[test]
    fn a_damaged_marker_closes_the_fence_and_a_marker_adds_the_hook() {
        let run = tempfile::tempdir().unwrap();
        let (handoff, config) = (run.path().join("containers/id"), run.path().join("config.json"));
        fs::write(&config, r#"{"later":1}"#).unwrap();
        let marker = marker_of(&handoff).unwrap();
        assert_eq!(Deadline::read(&marker), None);
        fs::create_dir(run.path().join(MARKERS)).unwrap();
        fs::write(&marker, "{").unwrap();
        assert!(Deadline::read(&marker).unwrap().has_passed());
        add_hook(run.path(), &handoff).unwrap();
        let config: Value = serde_json::from_slice(&fs::read(config).unwrap()).unwrap();
        assert_eq!((&config["later"], &config["hooks"]["createContainer"][0]["args"][2]), (&json!(1), &json!(marker)));
    }
}
