//! `kill -9` of the daemon, the supervisor or CRIU at each step of the hand-over between the last two. One copy is left: it runs with its
//! memory, or it has ended for a named cause and was restarted.

use anyhow::{Context, Result, ensure};
use godwit_tests::wait::LONG;

use super::{SUPERVISOR_DIED, Sites};
use crate::kill::Side::{self, Source, Target};

/// The steps of `node/runtime/baseline/src/loan.rs`, each with the side that waits at it and the side of the victim.
const STEPS: [(&str, Side, Side); 7] = [
    ("paused", Source, Source),
    ("parked", Source, Source),
    ("adopted", Target, Source),
    ("adopted", Target, Target),
    ("returned", Target, Target),
    ("seized", Target, Target),
    ("armed", Target, Target),
];

#[test]
fn the_daemon_may_die_at_any_step() -> Result<()> {
    survives(None)
}

#[test]
fn the_supervisor_may_die_at_any_step() -> Result<()> {
    survives(Some("godwit-baseline"))
}

#[test]
fn criu_may_die_at_any_step() -> Result<()> {
    survives(Some("criu"))
}

/// Kills the processes of this name, or else the daemon.
fn survives(process: Option<&str>) -> Result<()> {
    let sites = Sites::up(&[])?;
    sites.0.node(1).site().lab().injects_faults();
    for step in STEPS {
        // Without pre-copy, the dump is the only borrower.
        sites.says("serve it --baseline x86-64-v3 --restart always --mode post-copy; ask it", "answer 1.")?;
        kill_at(&sites, step, process).with_context(|| format!("{process:?} at {step:?}"))?;
        sites.says("godwit rm --force it", "")?;
    }
    Ok(())
}

fn kill_at(sites: &Sites, (step, waits, dies): (&str, Side, Side), process: Option<&str>) -> Result<()> {
    let mesh = &sites.0;
    let [waiting, victim] = [waits, dies].map(|side| mesh.node(if side == Source { 1 } else { 2 }));
    let there = |script: &str| {
        waiting.site().shell(&format!("mkdir -p /run/godwit/baselines; cd /run/godwit/baselines; {script}"))
    };
    there(&format!("touch wait-at-{step}"))?;
    let offer = mesh.offer(mesh.node(1), "it", Some("s2"))?;
    mesh.until("the step", LONG, |_| there("test -e waiting"))?;
    match process {
        // At the last steps CRIU may have exited already.
        Some(name) => victim
            .site()
            .shell(&format!("pkill -KILL -x {name} || [ {name} = criu ]"))
            .and(there("rm waiting"))
            .map(drop)?,
        None => victim.kill().and(there("rm waiting")).and(victim.start())?,
    }
    mesh.ended(mesh.node(1), &offer.offer)?;
    let answer = mesh.until("it runs", LONG, |mesh| mesh.node(1).show(&["exec", "it", "--", "/probe", "ask", "/"]))?;
    let owner = mesh.one_copy("it")?.owner_name;
    println!("{process:?} of the {dies:?} at {step}: it is at {owner}, with answer {answer}");
    if answer.trim() != "2" {
        ensure!(process == Some("godwit-baseline"), "it has lost its memory");
        sites.shows("godwit inspect it", SUPERVISOR_DIED)?;
    }
    Ok(())
}
