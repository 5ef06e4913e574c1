//! A protected container survives the loss of its site, and two copies are never reachable.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context, Result, ensure};
use godwit_tests::application::Application;
use godwit_tests::application::known::REDIS;
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::protection::now_ms;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, Workload};

const RESUME: [&str; 4] = ["--on-site-loss", "resume", "--checkpoint-every", "1s"];

fn protected(memory_mb: u64) -> Load {
    Load::new("counter", memory_mb).with(RESUME[0], RESUME[1]).with(RESUME[2], RESUME[3])
}

fn runc_mesh(sites: usize) -> Result<Mesh> {
    Mesh::in_lab(sites, &["--no-engine"], &Settings::impatient().with("engine", "runc"))
}

/// The workload as a client sees it whose route leads over `gateway`, once it answers there.
fn reach(mesh: &Mesh, gateway: &Node, address: &str) -> Result<Workload> {
    let workload = Workload::at(gateway.site(), address)?;
    mesh.until("the workload answers", LONG, |_| workload.count())?;
    Ok(workload)
}

fn redis_cli(redis: &Application, command: &[&str]) -> Result<String> {
    let arguments = [&["timeout", "2", "redis-cli", "-h", redis.address()], command].concat();
    Ok(run(&mut redis.client(&arguments))?.trim().to_owned())
}

fn run_id(redis: &Application) -> Result<String> {
    let info = redis_cli(redis, &["INFO", "server"])?;
    info.lines().find(|line| line.starts_with("run_id:")).map(str::to_owned).context("no run id")
}

#[test]
fn redis_resumes_and_a_stateless_service_restarts_when_their_machine_dies() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let (owner, gateway) = (mesh.node(1), mesh.node(4));
    let redis = Application::deploy_with(&mesh, owner, gateway, &REDIS, &RESUME)?;
    let mut web = Load::new("web", 1).with("--on-site-loss", "restart");
    web.options.push("--stateless".into());
    let (_, service) = mesh.deploy(owner, gateway, &web)?;
    redis_cli(&redis, &["EVAL", "for n = 1, 1000 do redis.call('SET', n, n) end", "0"])?;
    let (process, instance) = (run_id(&redis)?, service.count()?.instance);
    let (standby, web_standby) = (mesh.fresh_standby(gateway, "redis")?, mesh.fresh_standby(gateway, "web")?);

    owner.power_off()?;
    let takeover = mesh.taken_over(&standby, "redis")?;
    ensure!(mesh.until("redis answers", LONG, |_| redis_cli(&redis, &["DBSIZE"]))? == "1000");
    ensure!(run_id(&redis)? == process, "redis was started anew");
    mesh.taken_over(&web_standby, "web")?;
    ensure!(mesh.until("the service answers", LONG, |_| service.count())?.instance != instance);

    let record = takeover["record"].as_str().context("no record")?;
    let timeline = gateway.show(&["timeline", record])?;
    ensure!(["checkpoint", "suspect", "takeover"].iter().all(|step| timeline.contains(step)), "{timeline}");
    gateway.say(&["prove", record, "--out", "/tmp/takeover.proof"])?;
    gateway.say(&["verify", "--genesis", &gateway.genesis(), "/tmp/takeover.proof"])?;
    gateway.say(&["audit", "--live"])?;

    owner.power_on()?;
    mesh.until("the site that returns has set its copies aside", LONG, |_| {
        let left = godwit_tests::inspect::containers(owner.site(), "exited")?;
        ensure!(left.is_empty() && godwit_tests::inspect::containers(owner.site(), "running")?.is_empty(), "{left:?}");
        owner.site().shell(&format!("find {} -path '*evicted*' -name 'appendonly*' | grep .", owner.data()))
    })?;
    mesh.fresh_standby(gateway, "redis")?;
    ensure!(redis_cli(&redis, &["GET", "1000"])? == "1000");
    Ok(())
}

/// The times at which a client in a site got answers, until `stop` is set: when it asked, and when it was answered.
fn answers(at: &Node, address: &str, stop: &AtomicBool) -> Vec<(u64, u64)> {
    let mut answered = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let asked = now_ms();
        if at.site().shell(&format!("sleep 0.05; curl -sf -m 0.3 http://{address}:8080/")).is_ok() {
            answered.push((asked, now_ms()));
        }
    }
    answered
}

#[test]
fn clients_on_both_sides_of_a_cut_never_reach_two_copies() -> Result<()> {
    let mesh = runc_mesh(4)?;
    let owner = mesh.node(1);
    let (container, workload) = mesh.deploy(owner, mesh.node(4), &protected(8))?;
    workload.acknowledge(7)?;
    let before = workload.remember()?;
    let standby = mesh.fresh_standby(owner, "counter")?;
    let (outside, stop) = (mesh.bystander(&[owner, &standby]), AtomicBool::new(false));

    owner.site().lab().cut_off(owner.site())?;
    let (inner, outer, outcome) = thread::scope(|scope| {
        let [inner, outer] = [owner, outside].map(|at| scope.spawn(|| answers(at, &container.address, &stop)));
        let outcome = (|| {
            mesh.taken_over(&standby, "counter")?;
            reach(&mesh, outside, &container.address)?.check(&before)?;
            thread::sleep(std::time::Duration::from_secs(1));
            Ok::<_, anyhow::Error>(())
        })();
        stop.store(true, Ordering::Relaxed);
        (inner.join().unwrap(), outer.join().unwrap(), outcome)
    });
    outcome?;
    let (old, new) = (inner.last().context("no answer in the lease")?, outer.first().context("no answer after it")?);
    ensure!(old.1 < new.0, "the old copy answered at {old:?}, and the new one at {new:?}");

    owner.site().lab().heal()?;
    mesh.until("the old owner's clients reach the new copy", LONG, |_| {
        ensure!(owner.container("counter")?.owner_name == standby.name);
        owner.site().shell(&format!("curl -sf -m 1 http://{}:8080/", container.address))
    })?;
    owner.say(&["ps"])?;
    standby.say(&["update", "counter", "--on-site-loss", "wait"])?;
    mesh.one_copy("counter").map(drop)
}

#[test]
fn the_kernel_fences_a_container_whose_godwit_is_killed_and_a_restart_loses_nothing() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let (owner, gateway) = (mesh.node(1), mesh.node(4));
    let redis = Application::deploy_with(&mesh, owner, gateway, &REDIS, &RESUME)?;
    let ping = format!("printf 'PING\\r\\n' | curl -s -m 1 telnet://{}:6379 | grep PONG", redis.address());
    let process = run_id(&redis)?;
    // Until the gate has covered the syncs of Redis' start, its replies need the daemon.
    (0..2).try_for_each(|_| mesh.fresh_standby(gateway, "redis").map(drop))?;

    // Longer than a lease.
    owner.stop()?;
    thread::sleep(std::time::Duration::from_secs(9));
    owner.site().shell(&ping).context("a planned stop has closed the fence")?;
    owner.start()?;
    let standby = mesh.fresh_standby(gateway, "redis")?;
    ensure!(gateway.container("redis")?.owner_name == owner.name);

    owner.kill()?;
    mesh.taken_over(&standby, "redis")?;
    ensure!(godwit_tests::inspect::containers(owner.site(), "running")?.len() == 1, "the old copy has ended");
    ensure!(owner.site().shell(&ping).is_err(), "the old copy answers");
    owner.site().shell("nft flush ruleset")?;
    ensure!(owner.site().shell(&ping).is_err(), "the old copy answers after a flush of the host's firewall");
    ensure!(mesh.until("redis answers", LONG, |_| run_id(&redis))? == process);

    owner.start()?;
    mesh.until("the old copy is gone", LONG, |_| {
        ensure!(godwit_tests::inspect::containers(owner.site(), "running")?.is_empty());
        Ok(())
    })
}

#[test]
fn a_lost_standby_is_replaced_and_the_owner_may_die_during_a_checkpoint() -> Result<()> {
    let mesh = runc_mesh(4)?;
    let owner = mesh.node(1);
    // It rewrites most of its memory between two checkpoints, so one is nearly always under way.
    let load = Load { dirty_mb_s: 48, cpu_m: 500, ..protected(64) };
    let (container, workload) = mesh.deploy(owner, owner, &load)?;
    workload.acknowledge(7)?;
    let before = workload.remember()?;
    let first = mesh.fresh_standby(owner, "counter")?;

    first.power_off()?;
    let second = mesh.fresh_standby(owner, "counter")?;
    ensure!(second.name != first.name);
    first.power_on()?;
    mesh.until("all sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;

    let dumping = "until pgrep -x criu >/dev/null; do sleep 0.01; done";
    owner.site().shell(&format!("timeout 60 sh -c '{dumping}'"))?;
    owner.power_off()?;
    mesh.taken_over(&second, "counter")?;
    reach(&mesh, &first, &container.address)?.check(&before)
}

#[test]
fn protection_follows_a_move_and_holds_when_the_owner_dies_during_one() -> Result<()> {
    // With a warm copy at its target, the second move could end before the power is off.
    let mesh = Mesh::in_lab(4, &["--no-engine"], &Settings::impatient().with("engine", "runc").with("warm_budget", 0))?;
    let (container, workload) = mesh.deploy(mesh.node(1), mesh.node(1), &protected(96))?;
    workload.acknowledge(7)?;
    let before = workload.remember()?;
    // The standby itself wins the container.
    let owner = mesh.fresh_standby(mesh.node(1), "counter")?;
    let probe = workload.probe()?;
    mesh.moves("counter", "s1", &owner.name)?;
    probe.finish()?.is_whole()?;
    let standby = mesh.fresh_standby(&owner, "counter")?;
    ensure!(standby.name != owner.name);

    let target = mesh.bystander(&[&owner, &standby]);
    owner.site().lab().adjust(4, &["--no-engine", "--rate", "100mbit"])?;
    let offer = mesh.offer(&owner, "counter", Some(&target.name))?;
    mesh.until("the target prepares", LONG, |_| {
        ensure!(target.offer(&offer.offer)?.winner_name.is_some());
        Ok(())
    })?;
    owner.power_off()?;
    mesh.taken_over(&standby, "counter")?;
    reach(&mesh, target, &container.address)?.check(&before)?;
    ensure!(target.offer(&offer.offer)?.ended.is_some());
    owner.power_on()?;
    standby.say(&["update", "counter", "--on-site-loss", "wait"])?;
    mesh.one_copy("counter").map(drop)
}

#[test]
fn an_operator_starts_a_lost_sites_container_at_its_home_and_the_site_that_returns_ends_its_copy() -> Result<()> {
    let settings = Settings::usual().with("engine", "runc");
    let mesh = Mesh::joined_in_lab(&["--no-engine"], &[settings.clone(), settings])?;
    let (home, lost) = (mesh.node(1), mesh.node(2));
    let refused = mesh.deploy(home, home, &protected(1)).map(drop).expect_err("there is one validator");
    ensure!(format!("{refused:#}").contains("validators"), "{refused:#}");
    let (_, workload) = mesh.deploy(home, home, &Load::new("counter", 1))?;
    let instance = workload.count()?.instance;
    mesh.moves("counter", &home.name, &lost.name)?;

    lost.power_off()?;
    mesh.until("the lost site can be given up", LONG, |_| home.say(&["abandon", &lost.name, "--restart"]))?;
    ensure!(mesh.taken_over(home, "counter")?["possible_second_copy"] == true);
    ensure!(mesh.until("it answers", LONG, |_| workload.count())?.instance != instance);

    lost.power_on()?;
    mesh.one_copy("counter")?;
    mesh.until("the mark is gone", LONG, |_| {
        ensure!(home.line("counter")?["takeover"]["possible_second_copy"] != true);
        Ok(())
    })
}

#[test]
fn a_restored_copy_sends_nothing_before_it_is_released() -> Result<()> {
    let mesh = runc_mesh(4)?;
    let (source, target) = (mesh.node(1), mesh.node(2));
    let (container, workload) = mesh.deploy(source, mesh.node(4), &Load::new("counter", 96))?;
    let probe = workload.probe()?;
    source.site().lab().adjust(4, &["--no-engine", "--rate", "200mbit"])?;
    let offer = mesh.offer(source, "counter", Some(&target.name))?;
    let is_held = format!("nft list ruleset | grep -A 4 'set arriving' | grep -wF {}", container.address);
    mesh.until("the target holds the copy's outgoing packets", LONG, |_| target.site().shell(&is_held))?;
    // The waiting copy's network namespace sends to a client, as its kernel would after the restore.
    let send = "nsenter -n -t $(runc --root /run/godwit/runc list | awk '$3 == \"created\" { print $2 }') \
        curl -sS -m 1 http://10.99.0.254:9/";
    let said = mesh.until("the copy has a network", LONG, |_| {
        let said = format!("{:#}", target.site().shell(send).expect_err("nothing listens there"));
        ensure!(said.contains("(28)") || said.contains("refused"), "{said}");
        Ok(said)
    })?;
    ensure!(said.contains("(28)"), "its packet has reached the client: {said}");
    ensure!(mesh.ended(source, &offer.offer)?.state == "done");
    ensure!(target.site().shell(&is_held).is_err());
    probe.finish()?.is_whole()
}
