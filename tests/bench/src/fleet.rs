//! Counts the failed requests in the rollouts and a drain of three replicas, and times the loss of one of their sites.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use godwit_tests::fleet::{REPLICAS, under_load};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::workload::{Workload, load_image};
use godwit_tests::{Mesh, Node};

use crate::report::Session;

/// The `replace_after` of [`REPLICAS`].
const REPLACE_AFTER: Duration = Duration::from_secs(20);

/// A request without an answer after this time has gone to the lost site.
const LOST: Duration = Duration::from_millis(500);

pub fn run() -> Result<()> {
    println!("{}\n", Session::here().line());
    let mesh = Mesh::joined_in_lab(&[], &vec![Settings::default(); 4])?;
    let (first, all) = (mesh.node(1), Vec::from_iter(&mesh.nodes));
    load_image(first.site())?;
    first.put("/tmp/compose.yaml", REPLICAS.as_bytes())?;
    first.site().shell("cd /tmp; godwit apply")?;
    println!("| | took | requests | failed |\n| --- | --- | --- | --- |");
    let drained = first.fleet("shop-web")?.ready_at()[0].to_owned();
    for (what, script) in [
        ("a rollout, stop-first", "VERSION=2 godwit apply"),
        ("a rollout, start-first", "VERSION=3 ORDER=start-first godwit apply"),
        ("a drain", &format!("godwit drain {drained} --wait; godwit drain {drained} --off")),
    ] {
        let mut took = Duration::ZERO;
        let requests = under_load(&all, || {
            let began = Instant::now();
            first.site().shell(&format!("cd /tmp; {script}")).map(|_| took = began.elapsed())
        })?;
        println!("| {what} | {took:.0?} | {} | {} |", requests.answered + requests.failed, requests.failed);
    }
    lose_a_site(&mesh, mesh.named(&drained)?)
}

/// `entry` has no replica, and so spreads its clients over the others.
fn lose_a_site(mesh: &Mesh, entry: &Node) -> Result<()> {
    let (port, lost) = (Workload::published_at(entry.site())?, mesh.named(entry.fleet("shop-web")?.ready_at()[0])?);
    let began = Instant::now();
    let last_failure = thread::scope(|scope| {
        let power = scope.spawn(|| lost.power_off());
        let mut requests = Vec::new();
        while began.elapsed() < REPLACE_AFTER / 2 {
            requests.push(scope.spawn(|| {
                let asked = began.elapsed();
                port.answers_within(LOST).is_err().then_some(asked)
            }));
            thread::sleep(Duration::from_millis(100));
        }
        power.join().ok().context("cannot cut the power")??;
        requests
            .into_iter()
            .filter_map(|request| request.join().ok()?)
            .max()
            .context("no request went to the lost site")
    })?;
    mesh.until("its replica is replaced", LONG, |_| {
        let fleet = entry.fleet("shop-web")?;
        ensure!(fleet.ready_at().len() == 3 && !fleet.ready_at().contains(&lost.name.as_str()), "{fleet:?}");
        Ok(())
    })?;
    println!("\nThe last request went to the lost site after {last_failure:.1?}; the aim is 5 s.");
    println!(
        "Its replacement was ready {:.1?} beyond `replace_after`; the aim is 15 s.",
        began.elapsed().saturating_sub(REPLACE_AFTER)
    );
    Ok(())
}
