//! A fleet's view, a Compose file of replicas, and the clients that ask through its port.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Deserialize;

use crate::Node;
use crate::view::Answers;
use crate::workload::Workload;

/// Three replicas of the workload behind the port 8080. `PORT` makes a version that never gets healthy.
pub const REPLICAS: &str = "
name: shop
services:
  web:
    image: godwit-workload:latest
    command: [--memory-mb, '4', --dirty-mb-per-s, '0', --port, '${PORT:-8080}']
    environment: { VERSION: '${VERSION:-1}' }
    ports: ['8080:8080']
    healthcheck: { test: [CMD, /workload, http, '127.0.0.1:8080', /], interval: 2s, retries: 3 }
    deploy: { replicas: 3, update_config: { order: '${ORDER:-stop-first}' } }
    tmpfs: [/replaceable]
    x-godwit: { replace_after: 20s }
";

/// The time for which a client keeps a connection, as a pool of connections would. It is below a member's grace period.
const KEPT: Duration = Duration::from_secs(2);

/// A fleet, as `godwit fleets NAME` shows it.
#[derive(Clone, Debug, Deserialize)]
pub struct Fleet {
    pub revision: u32,
    pub state: String,
    pub failure: Option<String>,
    pub slots: Vec<Slot>,
}

/// One of its slots.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Slot {
    pub name: String,
    pub container: Option<String>,
    pub site_name: Option<String>,
    pub revision: Option<u32>,
    pub state: String,
}

impl Fleet {
    /// The sorted sites of the members that are ready.
    #[must_use]
    pub fn ready_at(&self) -> Vec<&str> {
        let mut sites: Vec<_> = self
            .slots
            .iter()
            .filter(|slot| slot.state == "ready")
            .filter_map(|slot| slot.site_name.as_deref())
            .collect();
        sites.sort_unstable();
        sites
    }
}

impl Node {
    /// A fleet as this site sees it.
    ///
    /// # Errors
    /// When the site does not know it.
    pub fn fleet(&self, name: &str) -> Result<Fleet> {
        Ok(serde_json::from_str(&self.get(&format!("/v1/fleets/{name}"))?)?)
    }
}

/// The requests of all clients.
#[derive(Debug, Default)]
pub struct Requests {
    /// The number that got an answer.
    pub answered: u64,
    /// The number that did not.
    pub failed: u64,
    failures: Vec<String>,
}

impl Requests {
    /// # Errors
    /// When a request has failed, or hardly any was made.
    pub fn are_whole(&self) -> Result<()> {
        ensure!(self.failed == 0 && self.answered > 20, "{self:#?}");
        Ok(())
    }

    fn add(&mut self, answers: Answers) {
        self.answered += answers.answered.iter().copied().map(u64::from).sum::<u64>();
        self.failed += answers.failed;
        self.failures.extend(answers.first_failure);
    }
}

/// Runs `act` while the port 8080 of each of these sites has a client with a new connection for each request, and one with kept
/// connections.
///
/// # Errors
/// Those of `act`, and of starting a client.
pub fn under_load(entries: &[&Node], act: impl FnOnce() -> Result<()>) -> Result<Requests> {
    let ports = entries.iter().map(|node| Workload::published_at(node.site())).collect::<Result<Vec<_>>>()?;
    let start = |anew: bool| ports.iter().map(|port| port.ask_on(anew, 20)).collect::<Result<Vec<_>>>();
    let (new, mut kept, is_over) = (start(true)?, start(false)?, AtomicBool::new(false));
    thread::scope(|scope| {
        let clients = scope.spawn(|| {
            let mut requests = Requests::default();
            while !is_over.load(Relaxed) {
                thread::sleep(KEPT);
                std::mem::replace(&mut kept, start(false)?)
                    .into_iter()
                    .try_for_each(|old| old.finish().map(|its| requests.add(its)))?;
            }
            new.into_iter()
                .chain(kept)
                .try_for_each(|client| client.finish().map(|its| requests.add(its)))
                .map(|()| requests)
        });
        let acted = std::panic::catch_unwind(std::panic::AssertUnwindSafe(act));
        is_over.store(true, Relaxed);
        acted.and_then(|acted| Ok(acted.and(clients.join()?))).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
