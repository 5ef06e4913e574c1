//! Hooks that fail, and sites that die while a container has let go of its GPU.

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::view::Offered;
use godwit_tests::wait::LONG;

use super::{HOOKS, Sites};
use crate::kill::{STEPS, Side};

#[test]
fn a_hook_that_fails_hangs_or_keeps_the_device_leaves_the_container_at_its_source() -> Result<()> {
    let sites = Sites::pair("jetson")?;
    let status = sites.deploy("worker", "", "worker")?;
    sites.says("! godwit check worker", "holds the device /dev/nvidia0")?;
    sites.stays("worker", "holds a device")?;
    sites.says("godwit drain --wait --timeout 15s || godwit drain --off", "worker cannot move: ")?;
    sites.says("! godwit update worker --before-move '[\"/service\",'", "like a JSON list")?;
    for to in ["s2", "s1"] {
        for (hook, reason) in [
            ("'/service release; exit 3'", "before-move hook failed (exit code 3)"),
            ("'/service release; sleep 99' --hook-timeout 2s", "timed out after 2 s"),
            ("'[\"/absent\"]' --hook-timeout 30s", "does not start"),
            (":", "holds the device /dev/nvidia0"),
        ] {
            sites.shows(&format!("godwit update worker --after-move '/service acquire' --before-move {hook}"), "")?;
            sites.stays("worker", reason)?;
        }
        sites.shows(
            "godwit update worker --before-move '/service release' --after-move 'rm /go && /service acquire'",
            "",
        )?;
        sites.moves("worker", to, "by its hooks")?;
        sites.0.until("the site reports the hook", LONG, |mesh| mesh.named(to)?.complains("after-move hook failed"))?;
        sites.says("godwit exec worker -- sh -c ': >/go'", "")?;
        sites.status("worker", &status)?;
    }
    Ok(())
}

#[test]
fn after_move_runs_wherever_the_container_goes_on_after_a_kill_at_any_step() -> Result<()> {
    let sites = Sites::pair("jetson")?;
    let status = sites.deploy("worker", HOOKS, "worker")?;
    // Each hook hangs once, and its site dies meanwhile.
    let slow = "--before-move '/service release; ! rm /a || exec sleep 99' --after-move '! rm /b || exec sleep 99; /service acquire'";
    sites.says(&format!("godwit update worker {slow}"), "")?;
    for (mark, victim) in [("a", 1), ("b", 2)] {
        let (node, source) = (sites.0.node(victim), sites.0.node(1));
        if sites.0.one_copy("worker")?.owner_name != "s1" {
            sites.moves("worker", "s1", "by its hooks")?;
            sites.status("worker", &status)?;
        }
        sites.says(&format!("godwit exec worker -- sh -c ': >/{mark}'"), "")?;
        let Offered { offer } =
            sites.0.until("it is offered", LONG, |_| source.ask(&["migrate", "worker", "--no-wait"]))?;
        sites.0.until("the hook hangs", LONG, |_| node.site().shell("pgrep -fx 'sleep 99'"))?;
        node.kill().and_then(|()| node.start())?;
        sites.0.ended(source, &offer)?;
        sites.status("worker", &status)?;
    }
    kill_at_each_step(&sites, "worker", &status)
}

#[test]
fn a_gpus_memory_survives_a_kill_at_any_step() -> Result<()> {
    let sites = Sites::pair("card")?;
    kill_at_each_step(&sites, "own", &sites.deploy("own", "", "own")?)
}

fn kill_at_each_step(sites: &Sites, name: &str, status: &str) -> Result<()> {
    let mesh = &sites.0;
    for (victim, (step, seen_by, moment)) in
        STEPS.iter().flat_map(|step| [(Side::Source, *step), (Side::Target, *step)])
    {
        let source = mesh.named(&mesh.one_copy(name)?.owner_name)?;
        let target = mesh.node(if source.name == "s1" { 2 } else { 1 });
        let node = |side| if side == Side::Source { source } else { target };
        mesh.until("the sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
        sites.shows("godwit sites | grep -c gpu=0", "2")?;
        let events = mesh.events(node(seen_by))?;
        let Offered { offer } = source.ask(&["migrate", name, "--to", &target.name, "--no-wait"])?;
        events.until(moment, LONG).map_err(|why| mesh.explained(why))?;
        node(victim).kill().and_then(|()| node(victim).start())?;
        eprintln!("{victim:?} {} at {step}: {}", node(victim).name, mesh.ended(source, &offer)?.state);
        sites.status(name, status)?;
    }
    Ok(())
}

#[test]
fn a_protected_group_runs_its_hooks_for_a_move_each_checkpoint_and_a_takeover() -> Result<()> {
    let sites = Sites::up(&["jetson", "jetson 600 loop-control", ""].map(|gpu| (gpu, Settings::for_tests())))?;
    let mesh = &sites.0;
    mesh.has_validators(3)?;
    let flags = format!("--group cam --gpu-share 0.5 {HOOKS}");
    let both = [("left", sites.deploy("left", &flags, "worker")?), ("right", sites.deploy("right", &flags, "worker")?)];
    sites.moves("left", "s2", "by its hooks")?;
    sites.shows("godwit update left --on-site-loss resume", "")?;
    ensure!(mesh.fresh_standby(mesh.node(2), "left")?.name == "s1");
    both.iter().try_for_each(|(name, status)| sites.status(name, status).map(drop))?;
    mesh.node(2).power_off()?;
    mesh.taken_over(mesh.node(1), "left")?;
    both.iter().try_for_each(|(name, status)| sites.status(name, status).map(drop))
}
