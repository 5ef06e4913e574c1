//! One site during a run: restarts its daemon as systemd would, and records its view of the containers.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use anyhow::Result;

use super::history::{Line, Report, SiteNote, Span, clock};
use super::lock;
use crate::Node;
use crate::protection::now_ms;

/// The time between two looks at a site.
pub const POLL: Duration = Duration::from_secs(2);

pub struct ChaosSite {
    pub number: usize,
    pub node: Node,
    /// Held for the length of a fault, so that a late fault does not run into the site's next.
    pub fault: Mutex<()>,
    /// Held while a fault keeps the daemon down.
    pub daemon: Mutex<()>,
    /// The pid of the site's first process, which leads clients to its network; 0 while it is off.
    pub init: AtomicU32,
    pub reports: Mutex<Vec<Report>>,
    pub exits: Mutex<Vec<SiteNote>>,
}

impl ChaosSite {
    pub fn new(number: usize, node: &Node) -> Result<Self> {
        let (fault, daemon, reports, exits) = Default::default();
        let init = AtomicU32::new(node.site().init()?);
        Ok(Self { number, node: node.clone(), fault, daemon, init, reports, exits })
    }

    /// The path of the site's network namespace, unless it is off.
    pub fn network(&self) -> Option<String> {
        Some(self.init.load(Relaxed)).filter(|pid| *pid != 0).map(|pid| format!("/proc/{pid}/ns/net"))
    }

    /// Restarts a daemon that has exited, or else records its `ps`.
    pub fn poll(&self) -> Result<()> {
        let Ok(daemon) = self.daemon.try_lock() else { return Ok(()) };
        if let Err(exit) = self.node.is_alive() {
            let at_ms = now_ms();
            println!("{}  the daemon of {} has exited, and is restarted", clock(at_ms), self.node.name);
            lock(&self.exits).push(SiteNote { site: self.number, at_ms, text: format!("{exit:#}") });
            self.node.kill()?;
            return self.node.start();
        }
        drop(daemon);
        let asked_ms = now_ms();
        // A daemon that is starting, or that a fault has just hit, does not answer.
        let Ok(json) = self.node.get("/v1/containers") else { return Ok(()) };
        let span = Span::new(asked_ms, now_ms());
        if let Ok(lines) = serde_json::from_str::<Vec<Line>>(&json) {
            lock(&self.reports).extend(lines.into_iter().map(|line| Report { site: self.number, span, line }));
        }
        Ok(())
    }

    /// The lines of the site's latest `ps`, if it was asked at `since_ms` or later.
    pub fn lines(&self, since_ms: u64) -> Vec<Line> {
        let reports = lock(&self.reports);
        let latest = reports.last().map(|report| report.span).filter(|span| span.from_ms >= since_ms);
        reports.iter().rev().take_while(|it| Some(it.span) == latest).map(|it| it.line.clone()).collect()
    }
}
