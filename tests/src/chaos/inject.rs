//! Performs one step of the schedule, and undoes it after its time.

use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::history::{Performed, Span, clock};
use super::lock;
use super::schedule::{Action, Step};
use super::site::{ChaosSite, POLL};
use crate::artifacts::run;
use crate::protection::now_ms;
use crate::wait::{LONG, until};

/// The containers that one step moves.
const MOVES: usize = 2;

/// Shrinks the site's disk, a tmpfs of its own, to its content. That fails if a write comes in between.
const FILL_DISK: &str = "for try in $(seq 50); do
      used=$(df -k --output=used /var/lib/godwit | tail -n 1)
      mount -o remount,size=$((used))k /var/lib/godwit 2>/dev/null && exit 0
    done; exit 1";

/// Gives the site's disk its usual size.
pub const FREE_DISK: &str = "mount -o remount,size=2g /var/lib/godwit";

/// Waits for the step's time, and returns when it is undone.
pub fn perform(step: &Step, site: &ChaosSite, began_ms: u64) -> Result<Performed> {
    thread::sleep(Duration::from_millis((began_ms + step.at_ms).saturating_sub(now_ms())));
    let _only_fault = step.is_fault().then(|| lock(&site.fault));
    let from_ms = now_ms();
    println!("{}  {step}", clock(from_ms));
    let note =
        act(step, site).with_context(|| step.what()).inspect_err(|why| println!("a step has failed: {why:#}"))?;
    Ok(Performed { step: step.clone(), span: Span::new(from_ms, now_ms()), note })
}

fn act(step: &Step, site: &ChaosSite) -> Result<String> {
    let (node, host) = (&site.node, site.node.site());
    let lab = host.lab();
    let hold = || thread::sleep(Duration::from_millis(step.lasts_ms));
    match &step.action {
        Action::Move { to, pick } => return Ok(migrate(site, *to, *pick)),
        Action::Drain => {
            let refusal = node.say(&["drain", "--no-wait"]).err();
            hold();
            until("the drain to end", LONG, || node.say(&["drain", "--off"]).inspect_err(|_| thread::sleep(POLL)))?;
            return Ok(refusal.map(|why| format!("{why:#}")).unwrap_or_default());
        }
        Action::KillDaemon => {
            let _down = lock(&site.daemon);
            // The fault before this one may have started it a moment ago.
            until("the daemon to have its pid", LONG, || match node.is_alive() {
                Ok(()) => host.shell("kill -0 $(cat /run/godwit.pid)").map(drop),
                Err(_) => Ok(()),
            })?;
            node.kill()?;
            hold();
            node.start()?;
        }
        Action::KillEngine => {
            host.shell("kill -KILL $(cat /run/docker.pid)")?;
            hold();
            lab.power_on(host)?;
        }
        Action::KillHost => {
            let _down = lock(&site.daemon);
            site.init.store(0, Relaxed);
            node.power_off()?;
            hold();
            node.power_on()?;
            site.init.store(host.init()?, Relaxed);
        }
        Action::RebootCutOff => {
            let until = Instant::now() + Duration::from_millis(step.lasts_ms);
            lab.cut_off(host)?;
            {
                let _down = lock(&site.daemon);
                site.init.store(0, Relaxed);
                node.power_off()?;
                node.power_on()?;
                site.init.store(host.init()?, Relaxed);
            }
            thread::sleep(until.saturating_duration_since(Instant::now()));
            run(lab.command().args(["heal", &host.name]))?;
        }
        Action::Isolate => {
            lab.cut_off(host)?;
            hold();
            run(lab.command().args(["heal", &host.name]))?;
        }
        Action::Cut(peers) => {
            let links = |verb: &str| {
                let change = |peer| run(lab.command().args([verb, &host.name, &lab.site(peer).name])).map(drop);
                peers.iter().copied().try_for_each(change)
            };
            links("cut")?;
            hold();
            links("heal")?;
        }
        Action::PruneImages => {
            let said = host.shell("docker image prune --all --force")?;
            return Ok(format!("{} deleted", said.to_lowercase().matches("deleted: ").count()));
        }
        Action::FillDisk => {
            host.shell(FILL_DISK)?;
            hold();
            host.shell(FREE_DISK)?;
        }
    }
    Ok(String::new())
}

/// Asks for the moves, and says which containers they name. A site may refuse, for example without a quorum.
fn migrate(site: &ChaosSite, to: usize, pick: usize) -> String {
    let mut lines = site.lines(0);
    lines.retain(|line| {
        line.owner_name != format!("s{to}") && line.offer.is_none() && !line.name.starts_with(super::fleets::EVERYWHERE)
    });
    lines.sort_by(|a, b| a.name.cmp(&b.name));
    let first = pick.checked_rem(lines.len()).unwrap_or(0);
    lines.rotate_left(first);
    lines.sort_by_key(|line| line.owner_name != site.node.name);
    let ask = |name: &String| match site
        .node
        .post(&format!("/v1/containers/{name}/migrate"), &format!(r#"{{"prefer":"s{to}"}}"#))
    {
        Ok(_) => name.clone(),
        Err(why) => format!("{name} refused: {}", format!("{why:#}").lines().last().unwrap_or_default()),
    };
    lines.iter().take(MOVES).map(|line| ask(&line.name)).collect::<Vec<_>>().join(", ")
}
