//! The stable ways to a container that moves: a pinned proxy, entry ports, and names for the LAN.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use godwit_tests::application::{self, Client};
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::{Value, json};

const PEER: [&str; 2] = ["python3", "/srv/peer.py"];

/// The files of an image with Python, beside their libraries.
const PYTHON: &str = "usr/bin/python3* usr/lib/python3* etc/python3* srv";

/// Archives the paths `$0` with the libraries that they need. A whole root would take seconds to import and to move.
const PACK: &str = r#"libraries=$(ldd $(find $0 -type f \( -path 'usr/bin/*' -o -name '*.so' \)) | grep -o '[[:space:]]/[^ ]*')
    tar -c --dereference --ignore-failed-read $0 $(echo "$libraries" | cut -c3- | sort -u)"#;

/// A mesh, and the root file system with Caddy and the clients.
struct Scene {
    mesh: Mesh,
    root: PathBuf,
}

impl Scene {
    /// The first site validates, and answers names.
    fn run(others: &[Settings], test: fn(&mut Self) -> Result<()>) -> Result<()> {
        let first = Settings::default().with("dns_listen", r#"["10.99.0.1:53","127.0.0.153:53"]"#);
        let mesh = Mesh::joined_in_lab(&[], &[&[first], others].concat())?;
        let mut scene = Self { mesh, root: application::root("proxy")? };
        test(&mut scene).map_err(|why| scene.mesh.explained(why))
    }

    fn import(&self, site: usize, paths: &str, arguments: &str) -> Result<()> {
        let packed = Command::new("chroot").arg(&self.root).args(["sh", "-c", PACK, paths]).output()?;
        ensure!(packed.status.success(), "{}", String::from_utf8_lossy(&packed.stderr));
        let site = self.mesh.node(site).site();
        site.put(&packed.stdout, "/tmp/root.tar")?;
        site.shell(&format!("docker import /tmp/root.tar {arguments}")).map(drop)
    }

    /// A client on the network between the sites.
    fn lan(&self, arguments: &[&str]) -> Result<Client> {
        let mut command = self.mesh.node(1).site().lab().backbone("chroot");
        command.arg(&self.root).args(PEER).args(arguments);
        Client::start(command)
    }

    /// A client on a site's host.
    fn host(&self, site: usize, arguments: &[&str]) -> Result<Client> {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--target", &self.mesh.node(site).site().init()?.to_string(), "chroot"]);
        command.arg(&self.root).args(PEER).args(arguments);
        Client::start(command)
    }

    /// A client of s1's entry port in a container.
    fn inside(&self, container: &str) -> Result<Command> {
        let (node, mut command) = (self.mesh.node(1), self.mesh.node(1).godwit()?);
        command.args(["--api", &node.socket(), "exec", "-i", container, "--"]).args(PEER).args([
            "tcp",
            "10.99.0.1",
            "9000",
        ]);
        Ok(command)
    }

    fn deploy(&self, options: &str) -> Result<String> {
        let line = format!("deploy peer {options} -- {} serve", PEER.join(" "));
        self.mesh.node(1).say(&line.split(' ').collect::<Vec<_>>())
    }

    /// Waits until s2 shows this value in a field of each of a container's ports.
    fn shows(&self, name: &str, field: &str, expected: &Value) -> Result<()> {
        self.mesh.until(&format!("the ports of {name} have {expected} in {field}"), LONG, |mesh| {
            let all: Vec<Value> = mesh.node(2).ask(&["ps"])?;
            let ports = all.iter().find(|one| one["name"] == name).and_then(|one| one["ports"].as_array());
            ensure!(ports.is_some_and(|ports| ports.iter().all(|port| port[field] == *expected)), "{ports:?}");
            Ok(())
        })
    }

    fn answers_at(&self, name: &str, sites: &[&str]) -> Result<()> {
        self.shows(name, "answers_at", &json!(sites))
    }
}

fn expect(client: &mut Client, question: &str, expected: &str) -> Result<()> {
    let answer = client.ask(question)?;
    ensure!(answer == expected, "`{question}` gave {answer}, and not {expected}");
    Ok(())
}

/// Has each client in turn raise the count, which all must get. So the server is the first to send to all but the first client.
fn count(clients: &mut [Client], count: &mut u32) -> Result<()> {
    for sender in 0..clients.len() {
        *count += 1;
        for index in (sender..clients.len()).chain(0..sender) {
            let question = if index == sender { "send" } else { "read" };
            expect(&mut clients[index], question, &count.to_string())
                .with_context(|| format!("client {index} at {count}"))?;
        }
    }
    Ok(())
}

#[test]
fn websockets_through_the_proxies_and_an_entry_port_outlive_two_moves_and_the_first_site() -> Result<()> {
    Scene::run(&[Settings::default(), Settings::default()], |scene| {
        let (mesh, admin) = (&scene.mesh, scene.mesh.node(1));
        let caddy =
            r#"caddy:2 -c 'ENV XDG_DATA_HOME=/data' -c 'CMD ["caddy", "run", "--config", "/etc/caddy/Caddyfile"]'"#;
        scene.import(1, "usr/bin/caddy", caddy)?;
        scene.import(1, PYTHON, "demo-counter")?;
        for file in ["compose.yaml", "Caddyfile", "counter.py"] {
            let content = std::fs::read(artifacts::root().join("deploy/examples/proxy").join(file))?;
            admin.put(&format!("/tmp/demo/{file}"), &content)?;
        }
        let entry_port = "services: { counter: { ports: ['9000:8000'], x-godwit: { site: s3, publish_at: all } } }";
        admin.put("/tmp/demo/compose.override.yaml", entry_port.as_bytes())?;
        admin.site().shell("cd /tmp/demo; ENTRY_A=s1 ENTRY_B=s2 godwit apply")?;
        scene.answers_at("demo-proxy-a", &["s1"])?;
        scene.answers_at("demo-counter", &["s1", "s2", "s3"])?;

        let mut clients = Vec::new();
        for (proxy, address) in [("a", "10.99.0.1"), ("b", "10.99.0.2")] {
            clients.push(mesh.until("the proxy and the service have started", LONG, |_| {
                let copy =
                    format!("godwit cp demo-proxy-{proxy}:/data/caddy/pki/authorities/local/root.crt /tmp/root.crt");
                let authority = admin.site().shell(&format!("{copy} >/dev/null; cat /tmp/root.crt"))?;
                let mut client = scene.lan(&["websocket", address, "443", "wss://counter.example.test", &authority])?;
                client.ask("open").map(|_| client)
            })?);
        }
        let mut names = scene.lan(&["resolve", "10.99.0.1"])?;
        expect(&mut names, "demo-counter.godwit", "10.99.0.1")?;
        expect(&mut names, "demo-proxy-b.godwit", "10.99.0.2")?;
        expect(&mut names, "outside.example", "REFUSED")?;
        let address = admin.container("demo-counter")?.address;
        expect(&mut scene.host(1, &["resolve", "127.0.0.153"])?, "demo-counter.godwit", &address)?;
        clients.push(scene.lan(&["websocket", "10.99.0.1", "9000", "ws://demo-counter.godwit:9000"])?);
        clients[2].ask("open")?;

        let mut counted = 0;
        count(&mut clients, &mut counted)?;
        mesh.moves("demo-counter", "s3", "s2")?;
        mesh.node(3).power_off()?;
        count(&mut clients, &mut counted)?;
        mesh.moves("demo-counter", "s2", "s1")?;
        count(&mut clients, &mut counted)?;
        let spec: Value = mesh.node(2).ask(&["inspect", "demo-proxy-a"])?;
        ensure!(spec["published"][0]["answers_at"] == json!(["s1"]), "{spec}");
        let table = admin.show(&["ps"])?;
        ensure!(table.contains("9000->8000@s1,s2"), "{table}");
        Ok(())
    })
}

#[test]
fn entry_ports_serve_every_kind_of_client_and_only_their_operator() -> Result<()> {
    Scene::run(&[Settings::default().with("engine", "runc")], |scene| {
        scene.import(1, PYTHON, "peer")?;
        // Its flow is tracked before the port opens.
        let mut early = scene.lan(&["udp", "10.99.0.1", "9000"])?;
        expect(&mut early, "send", "refused")?;
        scene.deploy("--name app -p 9000:7000 -p 9000:7000/udp --publish-at all --operators any")?;
        let lab = scene.mesh.node(1).site().lab().clone();
        lab.adjust(4, &[])?;
        scene.mesh.join(Node::in_lab(&lab.site(3)), &[], &Settings::default())?;
        scene.mesh.join(Node::in_lab(&lab.site(4)), &["--independent"], &Settings::default())?;
        scene.mesh.hosts(4, 1)?;
        scene.answers_at("app", &["s1", "s2", "s3"])?;
        scene.mesh.until("the server has started", LONG, |_| scene.lan(&["tcp", "10.99.0.1", "9000"])?.ask("read"))?;
        expect(&mut early, "send", "echo")?;
        connections_survive(scene)?;
        conflicts_are_refused_or_reported(scene)?;
        updates_change_the_sites(scene)?;
        ports_pass_on_when_their_home_leaves(scene)
    })
}

/// Moves the container from the entry site, past it, to another operator and back.
fn connections_survive(scene: &Scene) -> Result<()> {
    let mesh = &scene.mesh;
    scene.deploy("--name near")?;
    scene.deploy("--name far --site s2")?;
    let connect = |protocol| -> Result<Vec<Client>> {
        let [first, second, loopback] = ["10.99.0.1", "10.99.0.2", "127.0.0.1"].map(|at| [protocol, at, "9000"]);
        let hosts = [(1, first), (1, loopback), (2, first), (2, loopback), (1, second)];
        let outside = [second, first].map(|arguments| scene.lan(&arguments));
        outside.into_iter().chain(hosts.map(|(site, arguments)| scene.host(site, &arguments))).collect()
    };
    let (mut clients, mut datagrams, mut counted) = (connect("tcp")?, connect("udp")?, 0);
    clients.extend([Client::start(scene.inside("near")?)?, Client::start(scene.inside("far")?)?]);
    for (client, seen) in clients.iter_mut().zip([254, 254, 1, 1, 1, 2, 2, 1, 1]) {
        expect(client, "read", &format!("10.99.0.{seen}"))?;
    }
    for (from, to) in [("s1", "s3"), ("s3", "s4"), ("s4", "s2"), ("s2", "s1")] {
        eprintln!("from {from} to {to}");
        run(scene.inside("app")?.stdin(std::process::Stdio::null())).context("the container reaches itself")?;
        mesh.moves("app", from, to)?;
        if to == "s4" {
            mesh.node(3).power_off()?;
            expect(&mut scene.lan(&["udp", "10.99.0.4", "9000"])?, "send", "refused")?;
        }
        count(&mut clients, &mut counted)?;
        datagrams.iter_mut().try_for_each(|client| expect(client, "send", "echo"))?;
    }
    // The sessions of `exec` end with their daemon.
    clients.truncate(datagrams.len());
    mesh.node(2).stop()?;
    mesh.node(2).start()?;
    count(&mut clients, &mut counted)?;

    scene.shows("app", "refused", &json!([{ "site": "s3", "reason": "the site does not answer" }]))?;
    mesh.node(3).site().lab().power_on(mesh.node(3).site())?;
    mesh.node(3).start()?;
    scene.answers_at("app", &["s1", "s2", "s3"])?;
    expect(&mut scene.lan(&["tcp", "10.99.0.3", "9000"])?, "read", "10.99.0.254")
}

fn conflicts_are_refused_or_reported(scene: &Scene) -> Result<()> {
    scene.mesh.node(1).say(&["tenant", "add", "acme"])?;
    for (options, reason) in [
        ("-p 9000:1 --publish-at s2", "app has the port 9000/tcp at s2"),
        ("-p 9000:1 --publish-at all --tenant acme", "another container has the port"),
        ("-p 9000:1", "app has the port 9000/tcp at s1"),
        ("-p 9001:1 --publish-at s4", "no site `s4`"),
        ("--publish-at all", "need a published port"),
    ] {
        let error = scene.deploy(options).err().with_context(|| format!("{options} is accepted"))?;
        ensure!(format!("{error:#}").contains(reason), "{options}: {error:#}");
    }
    let refused = |reason: &str| json!([{ "site": "s1", "reason": reason }]);
    let mut program = scene.host(1, &["occupy", "20001"])?;
    program.ask("open")?;
    scene.deploy("--name shop --tenant acme -p 20001:7000 --publish-at s1,s2")?;
    scene.shows("shop", "refused", &refused("a program of the host has the port"))?;
    scene.mesh.node(1).complains("entry port 20001/tcp")?;
    drop(program);
    scene.deploy("--name low --tenant acme -p 25:7000 --publish-at s1")?;
    scene.shows("low", "refused", &refused("the setting `guest_entry_ports` does not allow the port"))?;
    scene.answers_at("shop", &["s1", "s2"])?;
    expect(&mut scene.lan(&["tcp", "10.99.0.2", "20001"])?, "read", "10.99.0.254")?;
    run(scene.inside("shop")?.stdin(std::process::Stdio::null())).context("a tenant reaches the operator's port")?;

    scene.import(4, PYTHON, "peer")?;
    let foreign = ["deploy", "peer", "--name", "foreign", "-p", "9000:7000", "--publish-at", "all", "--"];
    scene.mesh.node(4).say(&[&foreign[..], &PEER, &["serve"]].concat())?;
    scene.answers_at("foreign", &["s4"])?;
    let mut names = scene.host(1, &["resolve", "127.0.0.153"])?;
    ["shop.godwit", "foreign.godwit"].iter().try_for_each(|name| expect(&mut names, name, "NXDOMAIN"))?;
    expect(&mut scene.lan(&["resolve", "10.99.0.1"])?, "near.godwit", "NXDOMAIN")
}

fn updates_change_the_sites(scene: &Scene) -> Result<()> {
    let update = |sites: &str, open: &[&str]| {
        scene.mesh.node(1).say(&["update", "app", "--publish-at", sites])?;
        scene.answers_at("app", open)
    };
    let (mut kept, mut closed) = (scene.lan(&["tcp", "10.99.0.2", "9000"])?, scene.lan(&["udp", "10.99.0.3", "9000"])?);
    kept.ask("read")?;
    expect(&mut closed, "send", "echo")?;
    update("s1,s2", &["s1", "s2"])?;
    kept.ask("send")?.parse::<u32>().context("the connection has ended")?;
    scene.mesh.until("s3 has closed the port", LONG, |_| expect(&mut closed, "send", "refused"))?;
    update("none", &["s1"])?;
    scene.mesh.moves("app", "s1", "s3")?;
    scene.answers_at("app", &["s1", "s3"])?;
    update("all", &["s1", "s2", "s3"])?;
    let mut client = scene.lan(&["tcp", "10.99.0.2", "9000"])?;
    client.ask("read")?;
    ensure!(client.ask("send")?.parse::<u32>()? > 1, "the container was restarted");
    Ok(())
}

fn ports_pass_on_when_their_home_leaves(scene: &Scene) -> Result<()> {
    let (mesh, admin) = (&scene.mesh, scene.mesh.node(1));
    admin.say(&["update", "app", "--publish-at", "none", "--port-home", "s3"])?;
    mesh.moves("app", "s3", "s2")?;
    scene.answers_at("app", &["s2", "s3"])?;
    crate::alone::says(admin, "godwit member remove s3", "9000/tcp and 9000/udp of app (at s2)")?;
    mesh.until("s2 has inherited the ports", LONG, |mesh| {
        mesh.node(2).site().shell(&format!("ls {}/inherited-ports/*", mesh.node(2).data()))
    })?;
    admin.say(&["migrate", "app", "--to", "s1"])?;
    scene.shows("app", "home", &json!("s2"))?;
    expect(&mut scene.host(2, &["tcp", "127.0.0.1", "9000"])?, "read", "10.99.0.2")
}
