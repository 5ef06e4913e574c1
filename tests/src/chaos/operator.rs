//! Carries out one container's orders as an operator would: repeats a command that fails, at the next site, until it succeeds.
//!
//! Invariant: nothing depends on the words of a refusal.

use std::net::Ipv4Addr;
use std::sync::{Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::Value;

use super::history::{Command, Line, Span, Verb, clock};
use super::orders::{Order, RIVAL_LEAD_MS};
use super::services::Service;
use super::site::{ChaosSite, POLL};
use super::{SITES, lock};
use crate::artifacts::output;
use crate::protection::now_ms;
use crate::wait::LONG;
use crate::{Node, Workload};

/// The limit of one attempt, in seconds. It bounds a hang, and asserts no speed.
const ATTEMPT_S: &str = "300";

pub struct Operator<'a> {
    pub service: &'a Service,
    pub sites: &'a [ChaosSite],
    /// The address that the container's clients use, and the router of those outside the mesh.
    pub address: &'a Mutex<Ipv4Addr>,
    pub router: &'a Node,
    /// The end of the last fault.
    pub healed: &'a OnceLock<Instant>,
    pub commands: Vec<Command>,
}

impl Operator<'_> {
    /// Returns the commands as they happened. It ends at a command that never succeeds.
    pub fn run<'a>(mut self, orders: impl Iterator<Item = &'a Order>, began_ms: u64) -> Result<Vec<Command>> {
        for order in orders {
            thread::sleep(Duration::from_millis((began_ms + order.at_ms).saturating_sub(now_ms())));
            if self.healed.get().is_some() && !order.is_required || self.commands.iter().any(|it| !it.has_succeeded) {
                break;
            }
            self.carry_out(order)?;
        }
        Ok(self.commands)
    }

    fn carry_out(&mut self, order: &Order) -> Result<()> {
        let name = self.service.name;
        if order.verb == Verb::Restore {
            return self.back_up_and_restore(order);
        }
        if self.contest(order, name).is_some() && order.verb == Verb::Stop {
            thread::sleep(Duration::from_millis(order.pause_ms));
            self.insist(Verb::Start, name, order.site);
        }
        Ok(())
    }

    fn back_up_and_restore(&mut self, order: &Order) -> Result<()> {
        let name = self.service.name;
        let Some(created) = self.insist(Verb::Backup, name, order.site) else { return Ok(()) };
        thread::sleep(Duration::from_millis(order.pause_ms));
        let backup = created["backup"]["backup"].as_str().context("a backup has no id")?;
        let Some(restored) = self.contest(order, backup) else { return Ok(()) };
        // A restore that failed may have removed the container. The next one then gives it another address, and no standby.
        let was_repeated = self.commands.last().is_some_and(|it| !it.failures.is_empty());
        if was_repeated {
            let address = restored["containers"][0]["address"].as_str().context("a restore names no address")?;
            Workload::at(self.router.site(), address)?;
            *lock(self.address) = address.parse()?;
        }
        let advises = |command| restored["notes"].to_string().contains(command);
        if advises("godwit start") {
            self.insist(Verb::Start, name, order.site);
        }
        if let Some(policy) = self.service.protection().filter(|_| was_repeated || advises("--on-site-loss")) {
            self.insist(Verb::Protect, &format!("{name} --on-site-loss {policy}"), order.site);
        }
        Ok(())
    }

    /// Gives the order's command, while another site is given its rival once.
    fn contest(&mut self, order: &Order, arguments: &str) -> Option<Value> {
        let (other, name, (rival, delay_ms)) = (&self.sites[order.site % SITES], self.service.name, order.rival);
        thread::scope(|scope| {
            scope.spawn(|| {
                thread::sleep(Duration::from_millis(delay_ms));
                drop(attempt(other, &format!("{rival} {name}")));
            });
            thread::sleep(Duration::from_millis(RIVAL_LEAD_MS));
            self.insist(order.verb, arguments, order.site)
        })
    }

    /// Records a command, and returns its output. It gives up when the command has failed for [`LONG`] without any fault.
    fn insist(&mut self, verb: Verb, arguments: &str, site: usize) -> Option<Value> {
        let (began, from_ms, mut failures) = (Instant::now(), now_ms(), Vec::new());
        let answer = loop {
            let is_last = self.healed.get().is_some_and(|healed| began.max(*healed).elapsed() > LONG);
            let line = match verb {
                // Each attempt has a value of its own, so the one that succeeds needs a new process.
                Verb::Update => format!("update {arguments} -e ORDERED={}", now_ms()),
                Verb::Protect => format!("update {arguments}"),
                Verb::Backup => format!("backup create {arguments}"),
                Verb::Restore => format!("backup restore {arguments} --replace"),
                Verb::Stop | Verb::Start | Verb::Restart | Verb::Sleep => format!("{verb} {arguments}"),
            };
            match attempt(&self.sites[(site - 1 + failures.len()) % SITES], &line) {
                Ok(answer) => break Some(answer),
                Err(why) => failures.push(why),
            }
            if is_last {
                break None;
            }
            thread::sleep(POLL);
            // An attempt that failed may have started it, and `start` refuses a running container.
            if verb == Verb::Start && self.runs() {
                break Some(Value::Null);
            }
        };
        let span = Span::new(from_ms, now_ms());
        self.commands.push(Command { verb, span, failures, has_succeeded: answer.is_some() });
        answer
    }

    /// Whether its owner shows the container as running.
    fn runs(&self) -> bool {
        self.sites.iter().any(|ChaosSite { node, .. }| {
            let json = node.get(&format!("/v1/containers/{}", self.service.name)).unwrap_or_default();
            serde_json::from_str::<Line>(&json).is_ok_and(|it| it.owner_name == node.name && it.state == "running")
        })
    }
}

/// Runs a command line without quotes. Returns its JSON, or its error as one line.
fn attempt(site: &ChaosSite, line: &str) -> Result<Value, String> {
    let (node, from_ms) = (&site.node, now_ms());
    // Until a site has booted, a command in it would see this machine's files.
    if site.network().is_none() {
        return Err(format!("{} is off", node.name));
    }
    let outcome = match output(node.command("timeout").args([ATTEMPT_S, "godwit", "--json"]).args(line.split(' '))) {
        Ok(ran) if ran.status.success() => Ok(serde_json::from_slice(&ran.stdout).unwrap_or_default()),
        Ok(ran) => {
            let said = [ran.stderr, ran.stdout].concat();
            Err(format!(
                "{}: {:.400}",
                ran.status,
                Vec::from_iter(String::from_utf8_lossy(&said).split_whitespace()).join(" ")
            ))
        }
        Err(why) => Err(format!("{why:#}")),
    };
    let result = outcome.as_ref().err().map_or("done", String::as_str);
    println!("{}  `{line}` at {}, from {}: {result}", clock(now_ms()), node.name, clock(from_ms));
    outcome
}
