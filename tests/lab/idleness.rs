//! A container without packets stays awake while it starts, computes or owes an answer, and sleeps afterwards.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use serde_json::json;

use crate::endings::IMPORT;

/// Echoes one client's lines at port 80, and a line with `slow` only once the file `/go` exists. For `notice` it first sends an
/// empty line.
const ECHO: &str = "socket(L, 2, 1, 0); bind(L, pack('Snx12', 2, 80)); listen(L, 1); accept(C, L); \
                    while (<C>) { syswrite(C, $/) if /notice/; sleep 1 while /slow/ && !unlink('/go'); syswrite(C, $_) }";

fn lone_site() -> Result<Mesh> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual()])?;
    mesh.node(1).site().shell(&IMPORT.replace("tail", "perl"))?;
    Ok(mesh)
}

/// Waits for the site's decision on a container whose time without a packet has passed, and then lets its work end.
fn stays_awake(mesh: &Mesh, name: &str, reason: &str) -> Result<()> {
    let line = mesh.until("the site has decided", LONG, |mesh| {
        let line = mesh.node(1).line(name)?;
        ensure!(
            line["asleep"] == true || line["awake_because"].as_str().is_some_and(|why| why.contains(reason)),
            "{line}"
        );
        Ok(line)
    })?;
    ensure!(line["asleep"] == false, "{name} has fallen asleep while it {reason}");
    mesh.node(1).show(&["exec", name, "sh", "-c", ": >/go"]).map(drop)
}

#[test]
fn a_container_that_owes_an_answer_stays_awake() -> Result<()> {
    let mesh = lone_site()?;
    let node = mesh.node(1);
    node.say(&["deploy", "--name", "db", "--sleep-after", "2s", "shell", "--", "perl", "-e", ECHO])?;
    let (network, address) =
        (format!("/proc/{}/ns/net", node.site().init()?), node.container("db")?.address.parse::<Ipv4Addr>()?);
    let mut stream = mesh.until("it listens", LONG, |_| {
        godwit_tests::vehicle::open_in(network.as_ref(), || TcpStream::connect((address, 80)))
    })?;
    stream.set_read_timeout(Some(LONG))?;
    let mut answers = BufReader::new(stream.try_clone()?).lines().map_while(Result::ok).filter(|line| !line.is_empty());
    // The slow request follows an answer at once, as a query follows a login.
    for (request, then_sleeps) in
        [("one", true), ("two", false), ("three", false), ("slow", true), ("slow notice", true)]
    {
        stream.write_all(format!("{request}\n").as_bytes())?;
        if request.contains("slow") {
            // A command ends only after the waking.
            node.show(&["exec", "db", "sh", "-c", ":"])?;
            stays_awake(&mesh, "db", "owes an answer")?;
        }
        ensure!(answers.next().as_deref() == Some(request));
        if then_sleeps {
            mesh.sleeps_at(node, "db")?;
        }
    }
    Ok(())
}

#[test]
fn a_container_that_computes_stays_awake_but_not_for_a_timer_or_its_health_check() -> Result<()> {
    let mesh = lone_site()?;
    let script = "until [ -e /go ]; do perl -e '1 for 1..1e6'; done; while sleep 0.5; do :; done";
    let deploy = ["deploy", "--name", "batch", "--sleep-after", "2s", "--health-interval", "1s", "--health-cmd"];
    mesh.node(1).say(&[&deploy[..], &["perl -e '1 for 1..1e7'", "shell", "--", "sh", "-c", script]].concat())?;
    stays_awake(&mesh, "batch", "is computing")?;
    mesh.sleeps_at(mesh.node(1), "batch")
}

#[test]
fn a_starting_container_stays_awake_and_is_not_healthy_for_being_asleep() -> Result<()> {
    let mesh = lone_site()?;
    let node = mesh.node(1);
    let project = json!({ "name": "shop", "services": {
        "db": {
            "image": "shell", "command": "sleep 1000", "x-godwit": { "sleep_after": "2s" },
            "healthcheck": { "test": "[ -e /go ]", "interval": "1s", "start_period": "1h" },
        },
        "web": { "image": "shell", "command": "sleep 1000", "depends_on": { "db": { "condition": "service_healthy" } } },
    }});
    node.put("/tmp/compose.yaml", project.to_string().as_bytes())?;
    let apply = |timeout| node.say(&["apply", "--file", "/tmp/compose.yaml", "--timeout", timeout]);
    let is_unready = |timeout| apply(timeout).is_err_and(|error| format!("{error:#}").contains("is not ready"));
    ensure!(is_unready("1s"));
    node.say(&["sleep", "shop-db"])?;
    ensure!(is_unready("1s"), "a container that sleeps before its first passed check counts as healthy");
    stays_awake(&mesh, "shop-db", "is starting")?;
    mesh.sleeps_at(node, "shop-db")?;
    apply("5m").map(drop)
}
