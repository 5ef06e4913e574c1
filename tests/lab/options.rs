//! The options of `docker run` have the same effect with both engines, and after a move.

use anyhow::{Context, Result, ensure};
use godwit_tests::application::{cases, import};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, workload};
use serde_json::Value;

/// The site s2 has runc, and the others Docker.
fn mixed_mesh() -> Result<Mesh> {
    let lab = Lab::up(3, &[])?;
    let nodes: Vec<Node> = (1..=3).map(|number| Node::in_lab(&lab.site(number))).collect();
    nodes[1].run_with(vec!["--set".to_owned(), "engine=runc".to_owned()]);
    Mesh::found(nodes, &Settings::usual())
}

const OPTIONS: &str = "-d --name all --memory 64m --user 1000:2000 --workdir /srv --entrypoint /bin/sh --hostname box \
    --env-file /tmp/env --label team=edge --cap-drop ALL --cap-add NET_RAW --ulimit nofile=512:1024 --shm-size 8m \
    --tmpfs /scratch:size=1m,mode=1777 --read-only --init --stop-signal SIGUSR1 --restart on-failure \
    -v data:/tmp --copy-paths -v /tmp/settings:/etc/settings:ro --secret token=/tmp/token \
    --health-interval 1s --health-retries 1";

/// Commands in the container, and their output.
const EFFECTS: [(&str, &str); 11] = [
    ("echo $(id -u):$(id -g) $PWD $(cat /proc/sys/kernel/hostname)", "1000:2000 /srv box"),
    ("echo \"$GREETING\"", "\"hello world\""),
    ("grep CapBnd /proc/1/status", "CapBnd:\t0000000000002000"),
    ("grep 'open files' /proc/1/limits | tr -s ' '", "Max open files 512 1024 files"),
    ("df --output=size /dev/shm /scratch | xargs", "1K-blocks 8192 1024"),
    ("touch /var/tmp/file 2>&1 | grep -c Read-only", "1"),
    ("cat /etc/settings /run/secrets/token", "mode = fast\nhush-4711"),
    ("grep -c init /proc/1/comm", "1"),
    ("getent hosts all | wc -l", "1"),
    ("cat /scratch/mark /tmp/mark", "in memory\non the volume"),
    ("grep -c ' /etc/settings ro,\\| /etc/settings [^ ]* ro,' /proc/mounts", "1"),
];

const SCRIPT: &str = "trap 'echo asked to stop; exit 0' USR1; echo started; \
    echo in memory >/scratch/mark; [ -e /tmp/mark ] || echo on the volume >/tmp/mark; \
    until [ -e /scratch/crash ]; do sleep 0.2; done; exit 3";

fn inside(mesh: &Mesh, script: &str) -> Result<String> {
    Ok(mesh.node(1).show(&["exec", "all", "sh", "-c", script])?.trim().to_owned())
}

fn shows(mesh: &Mesh, field: &str, value: impl Into<Value>) -> Result<()> {
    let value = value.into();
    mesh.until(&format!("its {field} is {value}"), LONG, |mesh| {
        let all: Vec<Value> = mesh.node(3).ask(&["ps"])?;
        all.iter().any(|one| one[field] == value).then_some(()).with_context(|| format!("{all:?}"))
    })
}

#[test]
fn each_option_holds_with_both_engines_and_a_crashed_container_restarts() -> Result<()> {
    let mesh = mixed_mesh()?;
    let admin = mesh.node(1);
    import(admin, &cases::SHELL)?;
    admin.site().shell(
        "cd /tmp; printf '# a comment\\r\\nGREETING=\"hello world\"\\r\\n' >env; echo 'mode = fast' >settings; echo hush-4711 >token",
    )?;
    let options: Vec<&str> = OPTIONS.split_whitespace().collect();
    let rest = ["--health-cmd", "test ! -e /scratch/ill", "cases", "-c", SCRIPT];
    let refused = admin.say(&[&["deploy"], &options[..], &rest].concat()).expect_err("the script is lost");
    ensure!(format!("{refused:#}").contains("IMAGE -- -c SCRIPT"), "{refused:#}");
    let rest = [&rest[..3], &["--"], &rest[3..]].concat();
    admin.say(&[&["deploy"], &options[..], &rest].concat()).map_err(|why| mesh.explained(why))?;

    let has_effects = || -> Result<()> {
        shows(&mesh, "health", "healthy")?;
        for (script, expected) in EFFECTS {
            let said = inside(&mesh, script)?;
            ensure!(said == expected, "`{script}` printed {said}");
        }
        Ok(())
    };
    has_effects()?;
    for (from, to) in [("s1", "s2"), ("s2", "s1")] {
        mesh.moves("all", from, to)?;
        mesh.one_copy("all")?;
        has_effects().with_context(|| format!("after the move to {to}"))?;
        inside(&mesh, "touch /scratch/ill")?;
        shows(&mesh, "health", "unhealthy")?;
        // The exec may end with its container.
        drop(inside(&mesh, "touch /scratch/crash"));
        shows(&mesh, "restarts", 1)?;
        has_effects().with_context(|| format!("after the restart at {to}"))?;
        mesh.one_copy("all")?;
    }

    admin.say(&["stop", "all"])?;
    let log = admin.show(&["logs", "all"])?;
    ensure!(log == "started\nstarted\nstarted\nasked to stop\n", "{log}");
    let spec: Value = admin.ask(&["inspect", "all"])?;
    ensure!(spec["options"]["labels"]["team"] == "edge", "{spec}");
    // The secret, as text and in Base64.
    let ledger = format!("{}/ledger", admin.data());
    let found = admin.site().shell(&format!("test -d {ledger} && ! grep -rl -e hush-4711 -e aHVzaC00NzEx {ledger}"));
    found.map(drop).context("the secret is in the ledger")
}

/// A registry on the site itself, with the workload's image. The password of `team` is `secret`.
pub(crate) const REGISTRY: &str = r#"
printf '[[registry]]\nlocation = "localhost:5000"\ninsecure = true\n' >/etc/containers/registries.conf
htpasswd -Bbc /tmp/users team secret
printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: /tmp/registry}}\nhttp: {addr: "localhost:5000"}\n' >/tmp/registry.yml
echo 'auth: {htpasswd: {realm: team, path: /tmp/users}}' >>/tmp/registry.yml
setsid docker-registry serve /tmp/registry.yml </dev/null >/tmp/registry.log 2>&1 &
cat >/tmp/image.tar
skopeo copy --retry-times 9 --dest-creds team:secret docker-archive:/tmp/image.tar docker://localhost:5000/team/counter:1"#;

#[test]
fn dockers_stored_login_opens_a_private_registry_and_stays_at_its_site() -> Result<()> {
    let mesh = mixed_mesh()?;
    mesh.node(1).site().lab().add(&["skopeo", "docker-registry", "apache2-utils"])?;
    for (node, name) in [(mesh.node(2), "with-runc"), (mesh.node(1), "with-docker")] {
        let image = std::fs::File::open(workload::build()?.0).context("open the image")?;
        run(node.site().command("sh").args(["-euc", REGISTRY]).stdin(image))?;
        let deploy = ["deploy", "--name", name, "--memory", "64m", "localhost:5000/team/counter:1"];
        let refused = format!("{:#}", node.say(&deploy).expect_err("there is no login"));
        ensure!(refused.contains("docker login"), "{refused}");
        node.site().shell("echo secret | docker login --username team --password-stdin localhost:5000")?;
        node.say(&deploy)?;
        mesh.moves(name, &node.name, "s3")?;
    }
    let other = mesh.node(3);
    other.site().shell(&format!("! grep -rsl dGVhbTpzZWNyZXQ /root {}", other.data())).map(drop)
}
