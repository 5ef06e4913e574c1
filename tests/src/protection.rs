//! Faults for the tests of protected containers, and waits for a standby and for its takeover.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::artifacts::run;
use crate::wait::LONG;
use crate::{Mesh, Node};

const LIVE_RESTORE: &str = r#"sed -i 's/"live-restore": false/"live-restore": true/' /etc/docker/daemon.json
    kill -HUP $(cat /run/docker.pid)
    for try in $(seq 100); do docker info -f '{{.LiveRestoreEnabled}}' | grep -q true && exit 0; sleep 0.1; done; exit 1"#;

/// The time in milliseconds since the Unix epoch. All sites of a lab share this clock.
#[must_use]
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis().try_into().unwrap_or(u64::MAX))
}

impl Node {
    /// Starts the machine of a site that has lost power, and its daemon.
    ///
    /// # Errors
    /// If either does not start.
    pub fn power_on(&self) -> Result<()> {
        self.site().lab().power_on(self.site())?;
        self.start()
    }

    /// Turns Docker's `live-restore` on. `godwit up` does so unless the engine's configuration sets it, as the lab's does.
    ///
    /// # Errors
    /// If Docker does not reload its configuration.
    pub fn enable_live_restore(&self) -> Result<()> {
        self.site().shell(LIVE_RESTORE).map(drop)
    }

    /// Sends SIGINT to the daemon, and does not wait for it to end.
    ///
    /// # Errors
    /// If it does not run.
    pub fn interrupt(&self) -> Result<()> {
        self.site().lab().injects_faults();
        self.site().shell("kill -INT $(cat /run/godwit.pid)").map(drop)
    }

    /// Limits the rate at which this site alone receives. `rate` is in the syntax of `tc`.
    ///
    /// # Errors
    /// If `tc` refuses.
    pub fn throttle(&self, rate: &str) -> Result<()> {
        let mut tc = self.site().lab().backbone("tc");
        tc.args(["qdisc", "replace", "dev", &self.site().name, "root"]);
        run(tc.args(["tbf", "rate", rate, "burst", "16kb", "latency", "50ms"])).map(drop)
    }

    /// The output of `godwit health`, which fails if the site has a problem.
    #[must_use]
    pub fn health(&self) -> String {
        self.show(&["health"]).unwrap_or_else(|problems| format!("{problems:#}"))
    }

    /// A container's line of `godwit ps --json`.
    ///
    /// # Errors
    /// If the site does not list it.
    pub fn line(&self, name: &str) -> Result<Value> {
        let all: Vec<Value> = self.ask(&["ps"])?;
        all.into_iter().find(|one| one["name"] == name).with_context(|| format!("{} does not list {name}", self.name))
    }
}

impl Mesh {
    /// Waits until `viewer` calls a container protected, and returns its standby.
    ///
    /// # Errors
    /// If it does not in time.
    pub fn standby(&self, viewer: &Node, name: &str) -> Result<&Node> {
        self.until("a standby has a copy", LONG, |_| {
            let protection = viewer.line(name)?["protection"].take();
            ensure!(protection["protected"] == true, "{protection}");
            self.named(protection["standby_name"].as_str().unwrap_or_default())
        })
    }

    /// Waits until `viewer` sees a standby with a copy that was taken after this call, and returns that site. The copy of a `resume`
    /// container has its memory, unless that has a fault. So the container must not keep syncing.
    ///
    /// # Errors
    /// If none gets one in time.
    pub fn fresh_standby(&self, viewer: &Node, name: &str) -> Result<Node> {
        self.fresh_copy(viewer, name, true)
    }

    /// As [`Self::fresh_standby`], and any copy counts unless `awaits_memory`.
    ///
    /// # Errors
    /// If none gets one in time.
    pub fn fresh_copy(&self, viewer: &Node, name: &str, awaits_memory: bool) -> Result<Node> {
        let since = now_ms();
        self.until("a standby has a new copy", LONG, |mesh| {
            let (asked, protection) = (now_ms(), viewer.line(name)?["protection"].take());
            let is_new = protection["copy_age_ms"].as_u64().is_some_and(|age| asked.saturating_sub(age) > since);
            ensure!(protection["protected"] == true && is_new, "{protection}");
            ensure!(
                !awaits_memory
                    || protection["on_site_loss"] != "resume"
                    || protection["copy"] != "files"
                    || protection["problem"].is_string()
            );
            mesh.named(protection["standby_name"].as_str().unwrap_or_default()).cloned()
        })
    }

    /// Waits until a container runs at a site after a takeover, and returns the takeover.
    ///
    /// # Errors
    /// If it does not in time.
    pub fn taken_over(&self, by: &Node, name: &str) -> Result<Value> {
        self.until("the standby runs the container", LONG, |_| {
            let mut line = by.line(name)?;
            ensure!(line["local"] == true && line["state"] == "running" && line["takeover"].is_object(), "{line}");
            Ok(line["takeover"].take())
        })
    }

    /// A site that is none of these.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn bystander(&self, of: &[&Node]) -> &Node {
        self.nodes.iter().find(|node| of.iter().all(|other| other.name != node.name)).expect("enough sites")
    }
}
