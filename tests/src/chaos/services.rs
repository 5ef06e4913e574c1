//! The containers of a run, and their deployment.

use std::time::Duration;

use anyhow::Result;

use super::history::OnSiteLoss::{self, Restart, Resume, Wait};
use crate::Node;
use crate::protection::now_ms;
use crate::workload::IMAGE;

/// Small enough for a site with the default thresholds to admit several containers and standby copies.
pub const LIMITS: [&str; 4] = ["--cpus", "0.1", "--memory", "32m"];

/// The time between two writes of one client.
pub const PAUSE: Duration = Duration::from_millis(300);

/// The same for a container under a load of writes.
const BUSY_PAUSE: Duration = Duration::from_millis(100);

/// The time between two rounds of writes to a sleeper.
const ROUND_MS: u64 = 5000;

pub struct Service {
    pub name: &'static str,
    pub on_site_loss: OnSiteLoss,
    pub kind: Kind,
    /// More options of `godwit deploy`.
    options: &'static [&'static str],
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Plain,
    Stateless,
    /// Names the vehicle as its client.
    Follower,
    /// Gets more writes, and syncs each to a volume before it acknowledges it.
    Database,
    /// Falls asleep between the rounds in which its clients write.
    Sleeper,
}

/// They are deployed at the sites in turn. The follower is first, because the vehicle starts at `s1`.
pub const SERVICES: [Service; 18] = [
    Service::new("follower", Resume, Kind::Follower, &[]),
    Service::new("resume-db", Resume, Kind::Database, &[]),
    Service::new("resume-port", Resume, Kind::Plain, &["--publish", "18080:8080"]),
    Service::new("resume", Resume, Kind::Plain, &[]),
    Service::new("restart", Restart, Kind::Plain, &[]),
    Service::new("restart-volume", Restart, Kind::Plain, &["--volume", "/data"]),
    Service::new("hybrid", Wait, Kind::Plain, &["--mode", "hybrid"]),
    Service::new("hybrid-db", Wait, Kind::Database, &["--mode", "hybrid"]),
    Service::new("pre-copy", Wait, Kind::Plain, &[]),
    Service::new("stop-and-copy", Wait, Kind::Plain, &["--mode", "stop-and-copy"]),
    Service::new("stateless", Wait, Kind::Stateless, &[]),
    Service::new("stateless-restart", Restart, Kind::Stateless, &[]),
    Service::new("group-a", Wait, Kind::Plain, &["--group", "pair", "--volume", "a:/data", "--volume", "b:/other"]),
    Service::new("group-b", Wait, Kind::Plain, &["--group", "pair", "--volume", "b:/data", "--volume", "a:/other"]),
    Service::new("group-c", Resume, Kind::Plain, &["--group", "kept", "--volume", "c:/data", "--volume", "d:/other"]),
    Service::new("group-d", Resume, Kind::Plain, &["--group", "kept", "--volume", "d:/data", "--volume", "c:/other"]),
    Service::new("sleeper", Wait, Kind::Sleeper, &["--mode", "pre-copy", "--volume", "/data"]),
    Service::new("sleeper-resume", Resume, Kind::Sleeper, &[]),
];

impl Service {
    const fn new(name: &'static str, on_site_loss: OnSiteLoss, kind: Kind, options: &'static [&'static str]) -> Self {
        Self { name, on_site_loss, kind, options }
    }

    /// Whether it resumes before it has all of its pages.
    pub fn has_post_copy(&self) -> bool {
        self.options.contains(&"hybrid")
    }

    /// Its value of `--on-site-loss`, if it is protected.
    pub fn protection(&self) -> Option<&'static str> {
        match self.on_site_loss {
            Wait => None,
            Restart => Some("restart"),
            Resume => Some("resume"),
        }
    }

    pub fn group(&self) -> Option<&'static str> {
        self.options.strip_prefix(&["--group"])?.first().copied()
    }

    /// The time from an answer to the next write.
    pub fn pause(&self) -> Duration {
        match self.kind {
            Kind::Database => BUSY_PAUSE,
            Kind::Sleeper => Duration::from_millis(ROUND_MS - now_ms() % ROUND_MS),
            _ => PAUSE,
        }
    }

    /// Deploys it at a site that has the workload's image. It gets an image of its own, because pruning spares an image
    /// that any container uses.
    pub fn deploy(&self, node: &Node, vehicle_id: &str) -> Result<()> {
        let image = format!("chaos-{}:latest", self.name);
        node.site().shell(&format!(
            "made=$(docker create {IMAGE}); docker commit --change 'LABEL chaos={}' $made {image}; docker rm $made",
            self.name
        ))?;
        let mut arguments = [&["deploy", "--name", self.name], &LIMITS[..], self.options].concat();
        arguments.extend(self.protection().into_iter().flat_map(|policy| ["--on-site-loss", policy]));
        match self.kind {
            Kind::Plain => {}
            Kind::Sleeper => arguments.extend(["--sleep-after", "1s"]),
            Kind::Stateless => arguments.push("--stateless"),
            Kind::Follower => arguments.extend(["--client", vehicle_id]),
            Kind::Database => arguments.extend(["--volume", "/data"]),
        }
        arguments.extend([&image, "--", "record"]);
        arguments.extend((self.kind == Kind::Database).then_some("--fsync"));
        node.say(&arguments).map(drop)
    }
}
