//! Sites with runc instead of Docker: the same commands and migrations.

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::events::Moment;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, inspect, workload};

/// A daemon would not even be there.
const ALONE: [&str; 1] = ["--no-engine"];

fn settings() -> Settings {
    Settings::usual().with("engine", "runc")
}

/// What a container has said, without what it says for each request.
fn logged(node: &Node, name: &str) -> Result<usize> {
    Ok(node.say(&["logs", name])?.matches("instance").count())
}

#[test]
fn a_container_moves_between_sites_without_docker_and_back_even_if_godwit_is_killed() -> Result<()> {
    let mesh = Mesh::in_lab(4, &ALONE, &settings())?;
    let (_, workload) = mesh.deploy(mesh.node(1), mesh.node(4), &Load::new("keeper", 32))?;
    workload.acknowledge(7)?;
    let probe = workload.probe()?;
    let before = workload.remember()?;
    for (from, to) in [("s1", "s2"), ("s2", "s1")] {
        mesh.moves("keeper", from, to)?;
        ensure!(mesh.one_copy("keeper")?.owner_name == to, "it is not at {to}");
        workload.check(&before)?;
        // It has said that once, at its first site.
        ensure!(logged(mesh.named(to)?, "keeper")? == 1, "{}", mesh.named(to)?.say(&["logs", "keeper"])?);
    }

    // Its source is killed when it has given it up, and finds what it froze.
    let source = mesh.node(1);
    let events = mesh.events(source)?;
    let offer = mesh.offer(source, "keeper", Some("s2"))?;
    events.until(Moment::Step("yield"), LONG).map_err(|why| mesh.explained(why))?;
    source.kill()?;
    source.start()?;
    mesh.ended(mesh.node(4), &offer.offer)?;
    mesh.one_copy("keeper")?;
    workload.check(&before).map_err(|why| mesh.explained(why))?;

    // Its target is killed when it lets it run, and finds it running.
    let (source, target) = match mesh.node(4).container("keeper")?.owner_name.as_str() {
        "s1" => (mesh.node(1), mesh.node(2)),
        _ => (mesh.node(2), mesh.node(1)),
    };
    let events = mesh.events(target)?;
    let offer = mesh.offer(source, "keeper", Some(&target.name))?;
    events.until(Moment::Step("resuming"), LONG).map_err(|why| mesh.explained(why))?;
    target.kill()?;
    target.start()?;
    mesh.ended(mesh.node(4), &offer.offer)?;
    mesh.one_copy("keeper")?;
    workload.check(&before).map_err(|why| mesh.explained(why))?;
    probe.finish()?.is_whole()?;

    let owner = mesh.named(&mesh.node(4).container("keeper")?.owner_name)?;
    owner.say(&["rm", "--force", "keeper"])?;
    mesh.until("nothing is left", LONG, |mesh| inspect::quiet(&mesh.nodes, "nobody"))
}

#[test]
fn a_container_moves_between_a_site_with_docker_and_one_without() -> Result<()> {
    let lab = Lab::up(4, &[])?;
    let nodes: Vec<Node> = (1..=4).map(|number| Node::in_lab(&lab.site(number))).collect();
    nodes[1].run_with(vec!["--set".to_owned(), "engine=runc".to_owned()]);
    let mesh = Mesh::found(nodes, &Settings::usual())?;
    let gateway = mesh.node(4);
    // The last one is at a site that has never seen its image.
    for (name, sites) in [("from-docker", ["s1", "s2", "s1"]), ("from-runc", ["s2", "s3", "s2"])] {
        // What it acknowledges is in a volume.
        let load = Load { log_mb: 2, ..Load::new(name, 16).with("--volume", "/data") };
        let (_, workload) = mesh.deploy(mesh.named(sites[0])?, gateway, &load)?;
        workload.acknowledge(1)?;
        let before = workload.remember()?;
        for way in sites.windows(2) {
            let offer = mesh.migrate(mesh.named(way[0])?, name, Some(way[1]))?;
            ensure!(offer.winner_name.as_deref() == Some(way[1]), "{offer:?}\n{}", mesh.explain());
            ensure!(mesh.one_copy(name)?.owner_name == way[1], "it is not at {}", way[1]);
            workload.check(&before)?;
            workload::check_log(&mesh.named(way[1])?.show(&["logs", name])?, load.log_mb)?;
        }
        mesh.named(sites[2])?.say(&["rm", "--force", name])?;
    }
    Ok(())
}

#[test]
fn a_container_is_run_stopped_and_removed_by_the_same_commands() -> Result<()> {
    let mesh = Mesh::in_lab(1, &ALONE, &settings())?;
    let node = mesh.node(1);
    let (_, workload) = mesh.deploy(node, node, &Load::new("local", 8).with("--publish", "8088:8080"))?;
    workload.acknowledge(7)?;
    let published = node.site().lab().backbone("curl").args(["-sf", "-m", "5", "http://10.99.0.1:8088/"]).output()?;
    ensure!(published.status.success(), "{published:?}");
    ensure!(logged(node, "local")? == 1, "{}", node.say(&["logs", "local"])?);
    ensure!(node.say(&["logs", "--tail", "0", "local"])?.is_empty());

    // It does not care who started it.
    node.kill()?;
    let count = workload.count()?;
    node.start()?;
    mesh.until("it is found again", LONG, |_| {
        let found = node.container("local")?;
        ensure!(found.state == "running", "{found:?}");
        Ok(())
    })?;
    ensure!(workload.count()?.instance == count.instance, "it was started anew");

    // It comes back with its machine, unless it was stopped.
    node.power_cycle().map_err(|why| mesh.explained(why))?;
    mesh.until("it serves again by itself", LONG, |_| workload.count())?;
    node.say(&["stop", "local"])?;
    node.power_cycle().map_err(|why| mesh.explained(why))?;
    let stopped = mesh.until("the site has asked its engine", LONG, |_| {
        let found = node.container("local")?;
        ensure!(found.state != "unknown", "{found:?}");
        Ok(found)
    })?;
    ensure!(stopped.state == "stopped", "{stopped:?}");
    node.say(&["start", "local"])?;
    mesh.until("it serves again", LONG, |_| workload.count())?;
    ensure!(workload.acknowledged()? == [7_u64], "its file is lost");
    node.say(&["stop", "local"])?;
    node.say(&["rm", "local"])?;
    mesh.until("nothing is left", LONG, |mesh| inspect::quiet(&mesh.nodes, "nobody"))?;
    let doctor = node.site().command("godwit").args(["doctor", "--set", "engine=runc"]).output().context("doctor")?;
    let said = String::from_utf8_lossy(&doctor.stdout).into_owned();
    for name in ["runc", "conmon", "overlayfs", "godwit's runtime", "CRIU"] {
        ensure!(said.contains(&format!("ok    {name}: ")), "{name}: {said}");
    }
    Ok(())
}

/// A registry on the site itself, which speaks no TLS, with the workload's image.
const REGISTRY: &str = r#"
printf '[[registry]]\nlocation = "localhost:5000"\ninsecure = true\n' >/etc/containers/registries.conf
printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: /tmp/registry}}\nhttp: {addr: "localhost:5000"}\n' >/tmp/registry.yml
setsid docker-registry serve /tmp/registry.yml </dev/null >/tmp/registry.log 2>&1 &
cat >/tmp/image.tar
skopeo copy --retry-times 9 docker-archive:/tmp/image.tar docker://localhost:5000/team/counter:1
rm /tmp/image.tar"#;

#[test]
fn an_image_is_fetched_from_a_registry_without_docker_and_travels_on() -> Result<()> {
    let mesh = Mesh::in_lab(4, &ALONE, &settings())?;
    let site = mesh.node(1).site();
    let deploy = ["deploy", "localhost:5000/team/counter:1", "--name", "fetched", "--memory", "64m"];
    let refused = mesh.node(1).say(&deploy).expect_err("there is neither skopeo nor a registry").to_string();
    ensure!(refused.contains("apt-get install skopeo"), "{refused}");
    site.lab().add(&["skopeo", "docker-registry"])?;
    let refused = mesh.node(1).say(&deploy).expect_err("there is no registry").to_string();
    ensure!(refused.contains("cannot pull") && refused.contains("connection refused"), "{refused}");

    let image = std::fs::File::open(workload::build()?.0).context("open the image")?;
    run(site.command("sh").args(["-euc", REGISTRY]).stdin(image))?;
    mesh.node(1).say(&deploy)?;
    mesh.until("it runs", LONG, |mesh| {
        let found = mesh.node(1).container("fetched")?;
        ensure!(found.state == "running", "{found:?}");
        Ok(())
    })?;
    let offer = mesh.migrate(mesh.node(1), "fetched", Some("s2"))?;
    ensure!(offer.state == "done", "{offer:?}\n{}", mesh.explain());
    mesh.one_copy("fetched").map(drop)
}

/// Prints the errno of a new UNIX, IPv4, `AF_ALG` and `AF_VSOCK` socket, and the bytes that `/proc/interrupts` gives.
const CONFINEMENT: &str = r#"
cd /tmp
tar -chf layer /usr/bin/perl $(ldd /usr/bin/perl | grep -o '/[^ ]*')
printf '{"rootfs":{"diff_ids":["sha256:%s"]}}' $(sha256sum layer | cut -c-64) >config
echo '[{"Config":"config","RepoTags":["perl:1"],"Layers":["layer"]}]' >manifest.json
tar -cf perl.tar manifest.json config layer
godwit load perl.tar >&2
godwit deploy --name perl --memory 32m perl:1 -- /usr/bin/perl -e sleep >&2
godwit exec perl -- /usr/bin/perl -e 'print socket(S, $_, 1, 0) ? 0 : $! + 0, " " for 1, 2, 38, 40;
    open F, "/proc/interrupts"; print read F, $_, 9'"#;

#[test]
fn a_container_is_denied_the_sockets_and_files_that_docker_denies() -> Result<()> {
    let mesh = Mesh::in_lab(1, &ALONE, &settings())?;
    let found = mesh.node(1).site().shell(CONFINEMENT)?;
    ensure!(found.trim() == "0 0 1 1 0", "{found}");
    Ok(())
}
