//! A container that `godwit ps` calls protected comes back with its memory, whatever else happens at its standby.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::workload::{self, IMAGE, Memory};
use godwit_tests::{Mesh, Node, Workload, inspect};

const NAME: &str = "counter";

fn protected() -> Load {
    Load::new(NAME, 8).with("--on-site-loss", "resume")
}

/// Waits for a takeover, and checks that a client of the new owner reaches the same process with all its state.
fn resumes(mesh: &Mesh, standby: &Node, address: &str, before: &Memory) -> Result<()> {
    mesh.taken_over(standby, NAME)?;
    let workload = Workload::at(standby.site(), address)?;
    mesh.until("the workload answers", LONG, |_| workload.count())?;
    workload.check(before).map_err(|why| mesh.explained(why))
}

/// Runs `work` beside two spinning threads for each processor.
fn beside_load<T>(work: impl FnOnce() -> T) -> T {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = Stop(&is_done);
        for _ in 0..2 * thread::available_parallelism().map_or(2, usize::from) {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        work()
    })
}

/// Losses of power and cuts alternate, and two of every four are beside a load. Every third container has never moved.
fn take_over_in_a_row(rounds: u64, settings: &Settings) -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], settings)?;
    let mut owner = mesh.node(1).clone();
    for round in 0..rounds {
        let (is_cut, is_busy, is_new) = (round % 2 == 1, round % 4 >= 2, round % 3 == 0);
        eprintln!("takeover {} of {rounds}: cut {is_cut}, busy {is_busy}, never moved {is_new}", round + 1);
        if is_new {
            if round > 0 {
                owner.say(&["rm", "--force", NAME])?;
                mesh.until("the container is gone", LONG, |_| {
                    ensure!(owner.container(NAME).is_err(), "it is listed");
                    Ok(())
                })?;
            }
            mesh.deploy(&owner, &owner, &protected())?;
        }
        let address = owner.container(NAME)?.address;
        let workload = Workload::at(owner.site(), &address)?;
        workload.acknowledge(round)?;
        let before = workload.remember()?;
        let standby = mesh.fresh_standby(&owner, NAME)?;

        let lab = owner.site().lab();
        let lose = || {
            if is_cut { lab.cut_off(owner.site()) } else { owner.power_off() }?;
            resumes(&mesh, &standby, &address, &before)
        };
        if is_busy { beside_load(lose) } else { lose() }?;

        if is_cut { lab.heal() } else { owner.power_on() }?;
        owner = mesh.until("the site that returns has ended its copy", LONG, |mesh| {
            mesh.agree(&mesh.nodes)?;
            ensure!(inspect::containers(owner.site(), "running")?.is_empty(), "it runs");
            ensure!(inspect::containers(owner.site(), "paused")?.is_empty(), "it is paused");
            // With default settings a site sheds containers under load.
            let container = standby.container(NAME)?;
            ensure!(container.offer.is_none(), "it is offered");
            mesh.named(&container.owner_name).cloned()
        })?;
    }
    Ok(())
}

#[test]
fn twenty_takeovers_in_a_row_resume_with_memory() -> Result<()> {
    take_over_in_a_row(20, &Settings::default())
}

/// Other tests run beside this one, so its sites ignore the machine's load.
#[test]
fn a_sample_of_takeovers_resumes_with_memory() -> Result<()> {
    take_over_in_a_row(4, &Settings::usual())
}

/// Delays each start by Docker for longer than the 2 s between two renewals of a lease. A load does that only now and then.
const SLOW_START: &str = r#"shim=containerd-shim-runc-v2; mkdir /opt/real; mv /usr/bin/$shim /opt/real
    printf '#!/bin/sh\nsleep 3\nexec /opt/real/%s "$@"\n' $shim >/usr/bin/$shim; chmod +x /usr/bin/$shim"#;

#[test]
fn a_container_resumes_although_its_lease_is_renewed_during_its_start() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let owner = mesh.node(1);
    let (container, workload) = mesh.deploy(owner, owner, &protected())?;
    let before = workload.remember()?;
    let standby = mesh.fresh_standby(owner, NAME)?;
    standby.site().shell(SLOW_START)?;
    owner.power_off()?;
    resumes(&mesh, &standby, &container.address, &before)
}

#[test]
fn a_container_resumes_at_a_standby_whose_images_were_pruned() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let owner = mesh.node(1);
    let (container, workload) = mesh.deploy(owner, owner, &protected())?;
    let before = workload.remember()?;
    let standby = mesh.fresh_standby(owner, NAME)?;
    let prune = "docker system prune -af; docker image prune -af; test -z \"$(docker images -aq)\"";
    standby.site().shell(prune)?;
    ensure!(mesh.fresh_standby(owner, NAME)?.name == standby.name);

    owner.site().lab().cut_off(owner.site())?;
    // After the last checkpoint, too.
    standby.site().shell(prune)?;
    resumes(&mesh, &standby, &container.address, &before)?;

    owner.site().lab().heal()?;
    standby.say(&["rm", "--force", NAME])?;
    mesh.until("no site holds the image any more", LONG, |mesh| {
        let is_empty = |node: &Node| format!("test -z \"$(ls -A {}/standby 2>/dev/null)\"", node.data());
        mesh.nodes.iter().try_for_each(|node| node.site().shell(&is_empty(node)).map(drop))
    })
}

/// Starts another server on port 8080 of a site. Says whether it has got the port.
fn take_port(mesh: &Mesh, node: &Node) -> Result<bool> {
    workload::load_image(node.site())?;
    node.site().shell(&format!("docker run -d --name rival --network host {IMAGE} --memory-mb 1 --shared-mb 0"))?;
    let rival = Workload::published_at(node.site())?;
    mesh.until("the other server listens, or has given up", LONG, |_| {
        let state = node.site().shell("docker inspect --format '{{.State.Status}}' rival")?;
        if state.trim() == "exited" {
            node.site().shell("docker rm rival").map(|_| false)
        } else {
            rival.count().map(|_| true)
        }
    })
}

#[test]
fn a_standby_reserves_a_published_port_also_after_its_restart() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let owner = mesh.node(1);
    let (container, workload) = mesh.deploy(owner, owner, &protected().with("--publish", "8080:8080"))?;
    let before = workload.remember()?;
    let standby = mesh.fresh_standby(owner, NAME)?;
    ensure!(!take_port(&mesh, &standby)?, "another server has got the port");
    standby.stop()?;
    standby.start()?;
    let standby = mesh.fresh_standby(owner, NAME)?;
    ensure!(!take_port(&mesh, &standby)?, "another server has got the port after a restart");

    owner.site().lab().cut_off(owner.site())?;
    resumes(&mesh, &standby, &container.address, &before)?;
    Workload::published_at(standby.site())?.check(&before)?;

    // The next standby gives the port to the container when that arrives by a handoff.
    owner.site().lab().heal()?;
    mesh.until("all sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    let next = mesh.fresh_standby(&standby, NAME)?;
    mesh.moves(NAME, &standby.name, &next.name)?;
    Workload::published_at(next.site())?.check(&before)?;
    // The site that it has left forwards the port, whether or not it is the standby now.
    mesh.fresh_standby(&next, NAME)?;
    Workload::published_at(standby.site())?.check(&before)
}

#[test]
fn a_container_whose_port_is_taken_resumes_at_its_address_and_gets_the_port_later() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let owner = mesh.node(1);
    let (container, workload) = mesh.deploy(owner, owner, &protected().with("--publish", "8080:8080"))?;
    let before = workload.remember()?;
    let standby = mesh.fresh_standby(owner, NAME)?;
    // No other site would be a better standby.
    for node in mesh.others(owner).iter().filter(|node| node.name != standby.name) {
        ensure!(take_port(&mesh, node)?);
    }
    standby.stop()?;
    ensure!(take_port(&mesh, &standby)?);
    standby.start()?;
    mesh.until("all sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;

    owner.site().lab().cut_off(owner.site())?;
    resumes(&mesh, &standby, &container.address, &before)?;
    let (published, problem) = (Workload::published_at(standby.site())?, "is not published");
    ensure!(published.count()?.instance != before.count.instance, "the other server has lost its port");
    mesh.until("health reports the port", LONG, |_| standby.complains(problem))?;

    standby.site().shell("docker rm --force rival")?;
    mesh.until("the port leads to the container", LONG, |_| published.check(&before))?;
    mesh.until("health no longer reports the port", LONG, |_| {
        ensure!(standby.complains(problem).is_err(), "it does");
        Ok(())
    })?;
    standby.say(&["rm", "--force", NAME])?;
    mesh.until("no rule is left of the port", LONG, |_| standby.site().shell("! nft list ruleset | grep 8080"))?;
    ensure!(take_port(&mesh, &standby)?, "the port is still held");
    Ok(())
}
