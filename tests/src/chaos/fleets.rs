//! The fleets of a run: replicas that are replaced, and a service at every site. Both get releases during the faults.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::history::SiteNote;
use super::services::LIMITS;
use super::site::{ChaosSite, POLL};
use crate::Node;
use crate::protection::now_ms;
use crate::wait::{LONG, until};
use crate::workload::IMAGE;

/// The name of the fleet whose members cannot move.
pub const EVERYWHERE: &str = "everywhere";

/// Each fleet's name, port and rule.
const FLEETS: [(&str, u16, &[&str]); 2] = [
    (
        "replicas",
        18_081,
        &[
            "--replicas",
            "2",
            "--replace-after",
            "20s",
            "--update-order",
            "start-first",
            "--mode",
            "pre-copy",
            "--tmpfs",
            "/replaceable",
        ],
    ),
    (EVERYWHERE, 18_082, &["--every-site", "--update-parallelism", "2"]),
];

/// The time between two releases.
const RELEASE_EVERY: Duration = Duration::from_secs(40);

pub fn deploy(node: &Node) -> Result<()> {
    FLEETS.iter().try_for_each(|(name, port, rule)| {
        let flags =
            ["deploy", "--name", name, "--no-wait", "--restart", "always", "--publish", &format!("{port}:8080")];
        node.say(&[&flags[..], &LIMITS, rule, &[IMAGE, "--", "record"]].concat()).map(drop)
    })
}

/// Releases new revisions at one site after the other. A site may refuse, for example without a quorum.
pub fn release_until(sites: &[ChaosSite], stop: &AtomicBool) {
    for (number, ((name, ..), site)) in (1..).zip(FLEETS.iter().cycle().zip(sites.iter().cycle())) {
        for _ in 0..RELEASE_EVERY.as_secs() {
            if stop.load(Relaxed) {
                return;
            }
            thread::sleep(Duration::from_secs(1));
        }
        let answer = site
            .node
            .post(&format!("/v1/fleets/{name}"), &format!(r#"{{"revise":{{"set_env":["RELEASE={number}"]}}}}"#));
        println!(
            "release {number} of {name} at {}: {}",
            site.node.name,
            if answer.is_ok() { "taken" } else { "refused" }
        );
    }
}

/// Waits until each site shows all slots as ready, and answers at both ports. Then removes the fleets. Returns what did not hold.
pub fn settle_and_remove(sites: &[ChaosSite]) -> Vec<SiteNote> {
    let is_served = |site: &ChaosSite| {
        FLEETS.iter().try_for_each(|(name, port, _)| {
            let fleet = site.node.fleet(name)?;
            ensure!(fleet.state == "ready", "{name} is {fleet:?}");
            site.node
                .site()
                .shell(&format!("timeout 3 bash -c ': </dev/tcp/{}/{port}'", site.node.site().address()))
                .map(drop)
        })
    };
    let note = |site: &ChaosSite, held: Result<()>| {
        Some(SiteNote { site: site.number, at_ms: now_ms(), text: format!("{:#}", held.err()?) })
    };
    let settle = |site| {
        note(site, until("the fleets to be ready", LONG, || is_served(site).inspect_err(|_| thread::sleep(POLL))))
    };
    let unsettled = sites.iter().find_map(settle);
    let removed = sites[0].node.say(&["rm", "--force", FLEETS[0].0, FLEETS[1].0]).map(drop);
    // The sites' lists of containers must no longer have the members.
    let since_ms = now_ms();
    let listed = until("the members to be gone", LONG, || {
        ensure!(
            sites.iter().all(|site| site.lines(since_ms).len() == super::services::SERVICES.len()),
            "some are listed"
        );
        Ok(())
    });
    unsettled.into_iter().chain(note(&sites[0], removed.and(listed))).collect()
}
