//! External changes to a site's containers, engine and routes, and operator commands that race with a migration.

use std::thread;

use anyhow::{Result, anyhow, ensure};
use godwit_tests::events::Moment;
use godwit_tests::genesis::{Change, Settings};
use godwit_tests::mesh::Load;
use godwit_tests::view::Container;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Workload, inspect};

#[test]
fn what_is_done_behind_godwits_back_is_seen_and_costs_no_container() -> Result<()> {
    let mesh = Mesh::in_lab(3, &[], &Settings::usual())?;
    let (container, workload) = mesh.deploy(mesh.node(1), mesh.node(3), &Load::new("open", 16))?;
    what_docker_exec_has_begun_holds_it_back(&mesh, &workload)?;
    a_signal_without_a_name_does_not_end_it(&mesh, &workload)?;
    a_route_that_was_flushed_comes_back(&mesh, &container, &workload)?;
    what_the_engine_was_told_to_remove_has_failed(&mesh)?;
    mesh.node(2).site().shell("ip link delete godwit0")?;
    mesh.until("the bridge is back", LONG, |mesh| mesh.node(2).site().shell("ip link show godwit0"))?;
    mesh.deploy(mesh.node(2), mesh.node(3), &Load::new("again", 8)).map(drop)
}

/// It would be lost: it is no child of the container's own process.
fn what_docker_exec_has_begun_holds_it_back(mesh: &Mesh, workload: &Workload) -> Result<()> {
    let source = mesh.node(1);
    // It ends with the next value that is acknowledged.
    let ask = "docker exec -d $(docker ps -q) /workload http 127.0.0.1:8080 /next --seconds 600";
    source.site().shell(ask)?;
    let offer = mesh.migrate(source, "open", Some("s2"))?;
    let why = offer.ended.clone().unwrap_or_default();
    ensure!(offer.state == "ended" && why.contains("docker exec"), "{offer:?}\n{}", mesh.explain());
    workload.acknowledge(1)?;
    let before = workload.remember()?;
    // Nothing is left at the other site, which else would decline.
    mesh.one_copy("open")?;
    mesh.moves("open", "s1", "s2")?;
    workload.check(&before)
}

/// Docker names a process that stands for a container which came, and passes its signals on.
fn a_signal_without_a_name_does_not_end_it(mesh: &Mesh, workload: &Workload) -> Result<()> {
    let before = workload.remember()?;
    mesh.node(2).site().shell("kill -s RTMIN+1 $(docker inspect -f '{{.State.Pid}}' $(docker ps -q))")?;
    ensure!(mesh.one_copy("open")?.owner_name == "s2", "it is not where it was");
    workload.check(&before)
}

/// As by whoever starts the network of a site anew.
fn a_route_that_was_flushed_comes_back(mesh: &Mesh, container: &Container, workload: &Workload) -> Result<()> {
    let (neighbour, host) = (mesh.node(3).site(), mesh.node(2).site());
    let leads_there = |_: &Mesh| -> Result<()> {
        let way = neighbour.shell(&format!("ip -4 route show {}", container.address))?;
        ensure!(way.contains(&format!("via {} ", host.address())), "{way:?}");
        Ok(())
    };
    mesh.until("packets for it go to its site", LONG, leads_there)?;
    neighbour.shell("ip route flush proto 103")?;
    mesh.until("they do again", LONG, leads_there)?;
    mesh.until("it is reached", LONG, |_| workload.count()).map(drop)
}

fn what_the_engine_was_told_to_remove_has_failed(mesh: &Mesh) -> Result<()> {
    let host = mesh.node(2);
    host.site().shell("rm -rf /var/lib/docker/godwit; docker rm -f $(docker ps -q)")?;
    mesh.until("its site says so", LONG, |_| {
        let gone = host.container("open")?;
        ensure!(gone.state == "failed", "{gone:?}");
        host.complains("the engine no longer has")
    })?;
    host.say(&["rm", "open"]).map_err(|why| mesh.explained(why))?;
    mesh.until("nothing is left of it", LONG, |mesh| {
        for node in &mesh.nodes {
            let known: Vec<Container> = node.ask(&["ps"])?;
            ensure!(known.is_empty(), "{} knows {known:?}", node.name);
        }
        inspect::quiet(&mesh.nodes, "nobody")
    })
}

#[test]
fn what_an_operator_has_decided_holds_for_a_container_that_is_about_to_move() -> Result<()> {
    // Thin links: a site that has won a container is not ready for it at once.
    let mesh = Mesh::in_lab(4, &["--rate", "200mbit"], &Settings::usual())?;
    what_is_being_stopped_does_not_go_on_elsewhere(&mesh)?;
    // The last one: the mesh has a site less then.
    a_winner_that_was_removed_does_not_get_it(&mesh)
}

fn what_is_being_stopped_does_not_go_on_elsewhere(mesh: &Mesh) -> Result<()> {
    let source = mesh.node(1);
    let (deaf, _) = mesh.deploy(source, mesh.node(4), &Load { deaf: true, ..Load::new("deaf", 8) })?;
    let mark = format!("test -e {}/stopped/{}", source.data(), deaf.container);
    let (stopped, heard) = thread::scope(|scope| {
        let stop = scope.spawn(|| source.say(&["stop", "deaf"]));
        let heard = mesh.until("its site has heard that", LONG, |_| source.site().shell(&mark));
        // Its engine waits for ten seconds before it kills it. This may be refused.
        let _ = source.say(&["migrate", "deaf", "--no-wait"]);
        (stop.join(), heard)
    });
    heard?;
    stopped.map_err(|_| anyhow!("the operator panicked"))?.map_err(|why| mesh.explained(why))?;
    mesh.until("it is stopped, and runs nowhere", LONG, |mesh| {
        let now = source.container("deaf")?;
        ensure!(now.state == "stopped" && now.offer.is_none(), "{now:?}");
        for node in &mesh.nodes {
            let running = inspect::containers(node.site(), "running")?;
            ensure!(running.is_empty(), "at {} run {running:?}", node.name);
        }
        Ok(())
    })?;
    source.say(&["rm", "deaf"]).map(drop)
}

/// It could neither offer nor remove it.
fn a_winner_that_was_removed_does_not_get_it(mesh: &Mesh) -> Result<()> {
    let (source, winner) = (mesh.node(1), mesh.node(2));
    let load = Load::new("wanted", 128).with("--mode", "pre-copy");
    let (_, workload) = mesh.deploy(source, mesh.node(4), &load)?;
    let before = workload.remember()?;
    let removal = Change::of(&["remove", &winner.name]).approved(&mesh.others(winner))?;

    let events = mesh.events(source)?;
    let offer = mesh.offer(source, "wanted", Some(&winner.name))?;
    events.until(Moment::Committed("awarded"), LONG).map_err(|why| mesh.explained(why))?;
    let awarded = source.offer(&offer.offer)?;
    ensure!(awarded.winner_name.as_ref() == Some(&winner.name), "{awarded:?}");
    source.site().lab().injects_faults();
    removal.submit(source)?;

    let offer = mesh.ended(source, &offer.offer)?;
    let owner = source.container("wanted")?.owner_name;
    ensure!(owner != winner.name, "it went to a site that has left: {offer:?}\n{}", mesh.explain());
    mesh.until("it goes on", LONG, |_| workload.check(&before))?;
    let running = inspect::containers(winner.site(), "running")?;
    ensure!(running.is_empty(), "at the site that has left run {running:?}");
    Ok(())
}
