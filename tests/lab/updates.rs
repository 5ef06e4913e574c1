//! A container is revised in place, and one revision runs whatever fails meanwhile.

use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::lab::OWN_DISKS;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node};
use serde_json::{Value, json};

/// Builds `app:1` to `app:3` from a few of the site's programs. Each has its number in `/version`, and the volume `/cache`.
pub const IMAGES: &str = r#"set -e; mkdir -p /tmp/app/bin /tmp/app/cache; cd /tmp/app
for program in sh sleep cat; do cp /bin/$program bin; cp -L --parents $(ldd /bin/$program | grep -o '/[^ ]*') .; done
echo 'trap "exit 0" TERM; echo "started $(cat /version)$TAG"; [ -z "$CRASH" ] || exit 3; sleep 9000 & wait' >serve
for version in 1 2 3; do echo $version >version; echo image >cache/mark
  tar -c . | docker import -c 'CMD ["/bin/sh", "/serve"]' -c 'ENV PATH=/bin' -c 'VOLUME /cache' - app:$version
done"#;

/// `app:3` never passes it.
const HEALTH: [&str; 6] =
    ["--health-cmd", "[ $(cat /version) != 3 ] || ! echo sick", "--health-interval", "3s", "--health-retries", "1"];

/// The image that fails its health check, with the request to roll it back although it has run on the volumes.
const SICK: &str = "app:3 --update-failure-action rollback";

const MEMORY_LIMIT: &str =
    "cat /sys/fs/cgroup/memory.max 2>/dev/null || cat /sys/fs/cgroup/memory/memory.limit_in_bytes";

/// The lines that the owner logs during an update that passes, and during the rollback of one that fails.
const STEPS: [(&str, &str); 11] = [
    ("app:2", "the trial has begun"),
    ("app:2", "stopping the old revision"),
    ("app:2", "the old revision is set aside"),
    ("app:2", "the new revision is created"),
    ("app:1", "the new revision is installed"),
    ("app:2", "the new revision has started"),
    ("app:1", "the new revision has passed"),
    ("app:1", "the trial has ended"),
    (SICK, "stopping the container to start"),
    (SICK, "the new revision is removed"),
    (SICK, "the last revision is back"),
];

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// The first site has Docker and the images.
fn sites(engines: &[&str]) -> Result<Mesh> {
    let settings: Vec<_> = engines.iter().map(|engine| Settings::usual().with("engine", *engine)).collect();
    let mesh = Mesh::joined_in_lab(&OWN_DISKS, &settings)?;
    mesh.node(1).site().shell(IMAGES)?;
    Ok(mesh)
}

/// Deploys `app:1`, and marks its named and its anonymous volume.
fn deploy(node: &Node, name: &str, options: &str) -> Result<()> {
    let line = format!("deploy --name {name} --memory 64m --restart always -v data:/data {options}");
    node.say(&[&words(&line)[..], &HEALTH, &["app:1"]].concat())?;
    prints(node, name, "echo named >/data/mark; echo anonymous >/cache/mark", "")
}

fn prints(node: &Node, name: &str, script: &str, expected: &str) -> Result<()> {
    let said = node.show(&["exec", name, "sh", "-c", script])?;
    ensure!(words(&said) == words(expected), "`{script}` printed `{said}`, not `{expected}`");
    Ok(())
}

fn runs(node: &Node, name: &str, version: &str) -> Result<()> {
    prints(node, name, "cat /version /data/mark /cache/mark", &format!("{version} named anonymous"))
}

fn fails(node: &Node, line: &str, expected: &str) -> Result<()> {
    let error = format!("{:#}", node.show(&words(line)).err().with_context(|| format!("`{line}` has succeeded"))?);
    ensure!(error.contains(expected), "{error}");
    Ok(())
}

/// Starts a command at s1, and returns as soon as the owner has logged a step.
fn begin(mesh: &Mesh, owner: &Node, line: &str, step: &str) -> Result<Child> {
    let (home, before, start) = (mesh.node(1), owner.logged(step)?, Instant::now());
    let command = home.godwit()?.args(["--api", &home.socket()]).args(words(line)).stdin(Stdio::null()).spawn()?;
    while owner.logged(step)? == before {
        ensure!(start.elapsed() < LONG, "`{line}` has not reached `{step}`\n{}", mesh.explain());
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(command)
}

/// Waits until `web` is alone in its engine, with its volumes and log, as the revision that the ledger names.
fn settles(mesh: &Mesh, owner: &Node) -> Result<()> {
    let home = mesh.node(1);
    mesh.until("the update has ended", LONG, |mesh| {
        owner.site().shell(&format!("test -z \"$(ls {}/engine/updates)\"", owner.data()))?;
        mesh.agree(&mesh.nodes)?;
        let line = home.line("web")?;
        ensure!(line["updating"].is_null() && line["health"] == "healthy", "{line}");
        runs(home, "web", line["image"].as_str().unwrap_or_default().trim_start_matches("app:"))
    })?;
    mesh.one_copy("web")?;
    let log = home.show(&["logs", "web"])?;
    ensure!(log.starts_with("started 1\n"), "{log}");
    Ok(())
}

#[test]
fn a_service_is_updated_at_another_operators_site_and_an_unhealthy_version_is_rolled_back() -> Result<()> {
    let (lab, settings) = (Lab::up(2, &[])?, Settings::usual());
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), &settings)?;
    mesh.join(Node::in_lab(&lab.site(2)), &["--independent"], &settings)?;
    mesh.hosts(2, 1)?;
    let (home, host) = (mesh.node(1), mesh.node(2));
    home.site().shell(IMAGES)?;
    deploy(home, "web", "-p 8080:80")?;
    let before = home.line("web")?;
    mesh.moves("web", "s1", "s2")?;

    fails(host, "update web -e TAG=x", "only the container's home")?;
    home.say(&words("update web --memory 96m"))?;
    prints(home, "web", MEMORY_LIMIT, "100663296")?;
    prints(home, "web", "echo first >/mark", "")?;
    let said = home.show(&words("update web --image app:2 -e TAG=b"))?;
    ensure!(said.contains("in a recreated container"), "{said}");
    prints(home, "web", "echo layer >>/mark", "")?;
    fails(
        home,
        &format!("update web --image {SICK}"),
        "did not become healthy: its health check exits with code 1. sick",
    )?;
    runs(home, "web", "2")?;
    prints(home, "web", "cat /mark", "layer")?;

    let (after, log) = (home.line("web")?, home.show(&["logs", "web"])?);
    ensure!(["container", "address"].iter().all(|field| after[field] == before[field]), "{after}");
    ensure!(log == "started 1\nstarted 2b\nstarted 3b\nstarted 2b\n", "{log}");
    let history: Vec<Value> = home.ask(&["history", "web"])?;
    let times: Vec<_> = history.iter().map(|revision| revision["time_ms"].as_u64()).collect();
    ensure!(times[0].is_some() && times.is_sorted(), "{times:?}");
    let history: Value = history.iter().map(|revision| json!([revision["state"], revision["changes"]])).collect();
    let expected = json!([
        ["earlier", []],
        ["earlier", ["memory_bytes"]],
        ["current", ["env", "image"]],
        ["rolled-back", ["image"]]
    ]);
    ensure!(history == expected, "{history}");
    lets_a_new_image_migrate(&mesh, host)?;
    settles(&mesh, host)
}

/// By default a new image on written volumes is neither stopped for being unhealthy, nor rolled back.
fn lets_a_new_image_migrate(mesh: &Mesh, owner: &Node) -> Result<()> {
    let home = mesh.node(1);
    let mut update = begin(mesh, owner, "update web --image app:3", "the new revision has started")?;
    mesh.until("its migration outlasts the health check", LONG, |_| {
        let line = owner.line("web")?;
        ensure!(line["health"] == "unhealthy" && line["updating"] == true, "{line}");
        Ok(())
    })?;
    prints(home, "web", "echo migrated >/version", "")?;
    ensure!(update.wait()?.success());

    fails(home, "update web --image app:1 -e CRASH=1", "`godwit rollback web`")?;
    ensure!(owner.line("web")?["image"] == "app:1");
    home.say(&words("rollback web --to 3")).map(drop)
}

#[test]
fn limits_and_rollbacks_hold_after_moves_between_engines() -> Result<()> {
    let mesh = sites(&["docker", "runc"])?;
    let (home, other) = (mesh.node(1), mesh.node(2));
    deploy(home, "web", "")?;
    home.say(&words("update web --image app:2"))?;
    home.say(&words("update web --memory 0"))?;
    home.say(&words("update web --memory 96m --sites s1,s2"))?;
    mesh.moves_and_settles("web", "s1", "s2")?;
    prints(home, "web", MEMORY_LIMIT, "100663296")?;
    home.say(&words("update web --memory 0 --cpus 0.5"))?;
    home.say(&words("update web --memory 128m"))?;
    prints(home, "web", MEMORY_LIMIT, "134217728")?;
    // This site has neither the specification nor the image of the first revision.
    other.say(&words("rollback web --to 1"))?;
    runs(home, "web", "1")?;
    prints(home, "web", MEMORY_LIMIT, "67108864")?;

    ensure!(home.ask::<Value>(&words("update web --image app:1"))?["outcome"] == "unchanged");
    home.site().shell("docker tag app:2 app:1")?;
    home.say(&words("update web --image app:1"))?;
    home.say(&words("restart web"))?;
    mesh.moves_and_settles("web", "s2", "s1")?;
    runs(home, "web", "2")?;
    let log = home.show(&["logs", "web"])?;
    ensure!(log == "started 1\nstarted 2\nstarted 1\nstarted 2\nstarted 2\n", "{log}");
    mesh.one_copy("web").map(drop)
}

#[test]
fn an_update_names_the_volumes_that_it_leaves_and_no_others() -> Result<()> {
    let mesh = sites(&["docker", "runc"])?;
    let home = mesh.node(1);
    deploy(home, "web", "-v /spare")?;
    home.say(&words("deploy --name other -v others:/data app:1"))?;
    prints(home, "web", "echo >/spare/mark", "")?;
    prints(home, "other", "echo >/data/mark", "")?;
    let notes = std::thread::scope(|scope| {
        let patch = r#"{"patch": {"volumes": [], "options": {"health": {"command": ["cat", "/data/go"]}}}, "timeout_ms": 120000}"#;
        let update = scope.spawn(|| home.post("/v1/containers/web/revisions", patch));
        mesh.until("the trial runs", LONG, |_| {
            ensure!(home.logged("the new revision has started")? > 0);
            Ok(())
        })?;
        home.say(&words("rm --force other"))?;
        prints(home, "web", "echo >/data/go", "")?;
        anyhow::Ok(update.join().ok().context("the update has panicked")??["notes"].to_string())
    })?;
    ensure!(notes.contains("keeps its data as `web.") && !notes.contains("others"), "{notes}");
    fails(home, "volume export others -o /tmp/others.tar.zst", "only gzip")?;

    mesh.moves("web", "s1", "s2")?;
    fails(home, "rollback web", "is at s1, and the container would run at s2")?;
    let spare = notes.split('`').find(|word| word.starts_with("web.")).context("no volume is named")?;
    home.say(&["volume", "move", spare, "--to", "s2"])?;
    home.say(&words("rollback web"))?;
    prints(home, "web", "[ -e /spare/mark ] && echo back", "back")
}

#[test]
fn a_failed_or_cancelled_update_loses_nothing() -> Result<()> {
    let mesh = sites(&["docker", "runc"])?;
    let home = mesh.node(1);
    home.site().shell("echo one >/tmp/one; echo two >/tmp/two")?;
    for owner in &mesh.nodes {
        deploy(home, "web", &format!("--site {} --secret key=/tmp/one -p 127.0.0.1:8080:80", owner.name))?;
        fails(home, "update web -e CRASH=1 --secret key=/tmp/two", "crashed with exit code 3")?;
        fails(home, "update web -- /absent", "it did not start")?;
        prints(home, "web", "cat /run/secrets/key", "one")?;

        let hang = || begin(&mesh, owner, "update web --image app:3 --timeout 10m", "the new revision has started");
        let mut update = hang()?;
        ensure!(owner.line("web")?["updating"] == true);
        fails(home, "migrate web --no-wait", "is being updated")?;
        home.say(&words("stop web"))?;
        ensure!(!update.wait()?.success() && owner.line("web")?["image"] == "app:3");
        home.say(&words("update web --image app:2"))?;
        ensure!(owner.line("web")?["state"] == "stopped");
        home.say(&words("start web"))?;

        prints(home, "web", "echo layer >/mark", "")?;
        let mut update = begin(&mesh, owner, "update web --secret key=/tmp/two", "the trial has begun")?;
        update.kill().and_then(|()| update.wait())?;
        settles(&mesh, owner)?;
        prints(home, "web", "cat /version /run/secrets/key /mark", "2 two layer")?;

        let dropped =
            home.post("/v1/containers/web/revisions", r#"{"patch": {"options": {"named_volumes": null}}}"#)?;
        ensure!(dropped["notes"].to_string().contains("keeps its data as `data`"), "{dropped}");
        home.say(&words("rollback web"))?;
        let mut update = hang()?;
        owner.site().shell("docker container prune --force")?;
        owner.say(&words("rollback web"))?;
        ensure!(!update.wait()?.success());
        runs(home, "web", "2")?;

        let mut update = hang()?;
        home.say(&words("rm --force web"))?;
        ensure!(!update.wait()?.success());
        home.say(&words("volume rm data"))?;
    }
    mesh.until("nothing is left", LONG, |mesh| godwit_tests::inspect::quiet(&mesh.nodes, ""))
}

fn survives_a_kill_at_each_step(engine: &str) -> Result<()> {
    let mesh = sites(&["docker", engine])?;
    let (home, owner) = (mesh.node(1), mesh.node(2));
    deploy(home, "web", "--site s2 -p 8080:80")?;
    // The marks in its volumes must outlast the power cuts.
    owner.site().sync()?;
    let faults = STEPS.map(|step| (step, false)).into_iter().chain([3, 5, 6].map(|index| (STEPS[index], true)));
    let mut tag = String::new();
    for (round, ((image, step), loses_power)) in faults.enumerate() {
        eprintln!("{step}; power loss: {loses_power}");
        let before = home.line("web")?["revision"].clone();
        let mut update = begin(&mesh, owner, &format!("update web --image {image} -e TAG=-{round}"), step)?;
        if loses_power { owner.power_cycle() } else { owner.kill().and_then(|()| owner.start()) }?;
        update.kill().and_then(|()| update.wait())?;
        settles(&mesh, owner).context(step)?;
        if step == "the new revision has started" {
            runs(home, "web", "2").context("an image that has run on the volumes was rolled back")?;
        }
        if home.line("web")?["revision"] != before {
            tag = format!("-{round}");
        }
        prints(home, "web", "echo \"$TAG\"", &tag).context(step)?;
    }
    let mut restart = begin(&mesh, owner, "restart web", "stopping the container to start")?;
    owner.kill().and_then(|()| owner.start())?;
    restart.kill().and_then(|()| restart.wait())?;
    settles(&mesh, owner)
}

#[test]
fn one_revision_runs_after_a_kill_at_each_step_with_docker() -> Result<()> {
    survives_a_kill_at_each_step("docker")
}

#[test]
fn one_revision_runs_after_a_kill_at_each_step_with_runc() -> Result<()> {
    survives_a_kill_at_each_step("runc")
}

#[test]
fn a_member_of_a_group_is_updated_alone() -> Result<()> {
    let mesh = sites(&["docker", "runc"])?;
    let home = mesh.node(1);
    deploy(home, "web", "--group team --network shared -p 8080:80")?;
    deploy(home, "side", "--group team --network container:web")?;
    // The kernel adds the link-local address, and changes its flags, in an interface's first seconds.
    let interface = |name| -> Result<Vec<String>> {
        let listed = home.show(&["exec", name, "cat", "/proc/net/if_inet6", "/proc/net/route"])?;
        Ok(listed.lines().filter(|line| !line.starts_with("fe80")).map(str::to_owned).collect())
    };
    for (owner, next, version, port) in [(home, "s2", "2", 8081), (mesh.node(2), "s1", "1", 8082)] {
        let (log, network) = (home.show(&["logs", "side"])?, interface("side")?);
        home.say(&words(&format!("update web --image app:{version} -p {port}:80 --remove-port {}", port - 1)))?;
        fails(home, &format!("update web --image {SICK} -p 9000:80"), "did not become healthy")?;
        let rules = owner.site().shell("nft list ruleset")?;
        ensure!(rules.contains(&format!("tcp . {port} : ")) && !rules.contains("tcp . 9000 "), "{rules}");
        ensure!(home.show(&["logs", "side"])? == log, "the other member has restarted");
        for name in ["web", "side"] {
            let now = interface(name)?;
            ensure!(now == network, "{name} has {now:?}, and the group had {network:?}");
        }

        home.say(&words(&format!("update side --image app:{version}")))?;
        prints(home, "web", &format!("echo {port} >/data/shared"), "")?;
        prints(home, "side", "cat /data/shared", &port.to_string())?;
        mesh.moves_and_settles("web", &owner.name, next)?;
        ["web", "side"].iter().try_for_each(|name| runs(home, name, version))?;
    }
    Ok(())
}

#[test]
fn a_start_that_fails_after_a_power_cut_in_a_trial_is_tried_again() -> Result<()> {
    let mesh = sites(&["docker"])?;
    let (home, plug_in) = (mesh.node(1), "mknod /srv/sensor c 1 3");
    home.site().shell(plug_in)?;
    deploy(home, "web", "--device /srv/sensor:/dev/sensor")?;
    home.post("/v1/containers/web/revisions", r#"{"patch": {"options": {"restart": "no"}}}"#)?;
    let mut update =
        begin(&mesh, home, &format!("update web --image {SICK} --timeout 10m"), "the new revision has started")?;
    home.site().shell("rm /srv/sensor; sync")?;
    home.power_off()?;
    update.kill().and_then(|()| update.wait())?;
    home.site().lab().power_on(home.site())?;
    home.start()?;
    mesh.until("a start by hand has failed too", LONG, |_| fails(home, "start web", "sensor"))?;
    home.site().shell(plug_in)?;
    settles(&mesh, home).and_then(|()| runs(home, "web", "1"))
}

/// A real snapshot needs thousands of blocks, so the test puts back the files that a site has after one.
#[test]
fn a_home_that_has_missed_a_removal_deletes_the_specification() -> Result<()> {
    let mesh = sites(&["docker"])?;
    let home = mesh.node(1);
    let in_homes = |script: &str| home.site().shell(&format!("cd {}/homes; {script}", home.data()));
    for name in ["first", "revised", "stays"] {
        home.say(&["deploy", "--name", name, "app:1"])?;
    }
    home.say(&words("update revised --memory 96m"))?;
    mesh.until("the home has the revision", LONG, |_| in_homes("ls *.revised && tar -cf /tmp/homes.tar *"))?;
    home.say(&words("rm --force first revised"))?;
    in_homes("tar -xf /tmp/homes.tar")?;
    mesh.until("only one specification is left", LONG, |_| {
        let left = in_homes("ls")?;
        ensure!(home.line("stays")?["container"] == left.trim(), "{left}");
        Ok(())
    })
}

#[test]
fn health_misses_no_stopped_container_during_its_update() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default()])?;
    godwit_tests::store::import_busybox(mesh.node(1))?;
    let script = "godwit deploy --name web --stop-timeout 0 busybox sleep 100000; godwit stop web
        (trap 'touch ended' EXIT; for round in $(seq 10); do godwit update web -e V=$round; done) &
        until test -e ended; do godwit health >>health.log 2>&1 || true; done; wait $!; ! grep 'no longer has' health.log";
    crate::alone::says(mesh.node(1), script, "").map(drop)
}
