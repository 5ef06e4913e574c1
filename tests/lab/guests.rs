//! What a site grants to other sites' containers, and what a container can send.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use godwit_tests::application::{self, cases, import};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node};

fn deploy(node: &Node, options: &[&str], command: &[&str]) -> Result<String> {
    node.say(&[&["deploy", "--memory", "64m"], options, &["cases"], command].concat())
}

#[test]
fn a_site_declines_unlisted_sources_and_capabilities_that_it_does_not_grant() -> Result<()> {
    let lab = Lab::up(3, &[])?;
    let nodes: Vec<Node> = (1..=3).map(|number| Node::in_lab(&lab.site(number))).collect();
    let set = |node: &Node, setting: &str| node.run_with(vec!["--set".to_owned(), setting.to_owned()]);
    set(&nodes[2], r#"guest_capabilities=["SYS_NICE"]"#);
    set(&nodes[2], "restore_from=[]");
    let mesh = Mesh::found(nodes, &Settings::usual())?;
    let source = mesh.node(1);
    import(source, &cases::SHELL)?;

    deploy(source, &["--name", "stateful", "--cap-add", "SYS_NICE"], &[])?;
    let offer = mesh.migrate(source, "stateful", None)?;
    let reason = |site: &str| offer.declines.iter().find(|one| one.name == site).map(|one| one.reason.to_string());
    ensure!(reason("s2").is_some_and(|reason| reason.contains("guest_capabilities")), "{offer:?}");
    ensure!(reason("s3").is_some_and(|reason| reason.contains("restore_from")), "{offer:?}");

    // No site grants this one, and `check` knows that.
    deploy(source, &["--name", "strong", "--cap-add", "NET_ADMIN", "--stateless"], &[])?;
    mesh.until("check has heard the other sites' grants", LONG, |_| {
        let said = source.site().shell("! godwit check strong")?;
        said.contains("`guest_capabilities`").then_some(()).context(said)
    })?;
    let checked = source.show(&["check", "stateful"])?;
    ensure!(checked.lines().any(|line| line.contains("s2") && line.contains("SYS_NICE")), "{checked}");

    // A stateless container brings no checkpoint.
    deploy(source, &["--name", "stateless", "--cap-add", "SYS_NICE", "--stateless"], &[])?;
    let offer = mesh.migrate(source, "stateless", None)?;
    ensure!(offer.state == "done" && offer.winner_name.as_deref() == Some("s3"), "{offer:?}");
    Ok(())
}

/// Prints each datagram, and answers it.
const ECHO: &str = "
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(('', 5683))
print('listening', flush=True)
while True:
    data, sender = server.recvfrom(64)
    print(data.decode(), flush=True)
    server.sendto(data, sender)";

/// Sends a datagram under the address of its first argument to that of its second, and then one of its own, until that is answered.
const SEND: &str = "
import socket, struct, sys
source, target = map(socket.gethostbyname, sys.argv[1:])
header = struct.pack('!BBHIBBH4s4s', 0x45, 0, 0, 0, 64, 17, 0, socket.inet_aton(source), socket.inet_aton(target))
forged = header + struct.pack('!HHHH', 40000, 5683, 14, 0) + b'forged'
socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_RAW).sendto(forged, (target, 0))
own = socket.socket(type=socket.SOCK_DGRAM)
own.settimeout(2)
own.sendto(b'honest', (target, 5683))
own.recv(64)";

#[test]
fn a_container_reaches_udp_servers_under_its_own_address_only() -> Result<()> {
    let mesh = Mesh::in_lab(2, &[], &Settings::usual())?;
    let (near, far) = (mesh.node(1), mesh.node(2));
    for (node, name) in [(near, "near"), (far, "far")] {
        import(node, &cases::SHELL)?;
        deploy(node, &["--name", name], &["python3", "-c", ECHO])?;
    }
    deploy(near, &["--name", "sender", "--user", "root"], &["sleep", "infinity"])?;
    let send = |source: &str, target: &str| {
        let command = ["exec", "sender", "python3", "-c", SEND, source, target];
        mesh.until(&format!("{target} answers"), LONG, |_| near.show(&command))
    };
    for (source, target) in [("far", "near"), ("near", "far")] {
        send(source, target)?;
        let log = if target == "near" { near } else { far }.show(&["logs", target])?;
        ensure!(log.contains("honest") && !log.contains("forged"), "{target} got {log}");
    }

    // A server on the lab's backbone, which has no route to containers.
    let mut outside = near.site().lab().backbone("chroot");
    outside.arg(application::root("cases")?).args(["setpriv", "--pdeathsig", "KILL", "python3", "-c", ECHO]);
    let mut outside = outside.stdout(Stdio::null()).spawn().context("start the server")?;
    let answered = send("sender", "10.99.0.254");
    outside.kill()?;
    outside.wait()?;
    answered.map(drop)
}
