//! Containers that use their host are pinned, and ports, sysctls and extra hosts keep their meaning in a move.
//!
//! Sites share the machine's kernel, so the containers with its namespaces or privileges only read.

use anyhow::{Context, Result, ensure};
use godwit_tests::application::{cases, import};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::Value;

use crate::cleanup::both_engines;

const PINNED: &str = r#"
name: SITE
x-idle: &idle { image: cases, user: root, entrypoint: [sleep, infinity], stop_signal: KILL }
services:
  paths:
    <<: *idle
    volumes: [/srv/host:/host:ro, /srv/made:/made]
    devices: [/srv/host/sensor:/dev/sensor:r]
    group_add: ["4711"]
    security_opt: [seccomp:unconfined, label:disable]
  monitor: { <<: *idle, network_mode: host, pid: host, ipc: host, uts: host, cgroup: host }
  root: { <<: *idle, privileged: true, network_mode: none }
  web: { <<: *idle, entrypoint: [python3, -m, http.server, "80"], ports: ["ADDRESS:8070:80"] }
"#;

const MOBILE: &str = r#"
name: mobile
networks: { fixed: {} }
services:
  web:
    image: cases
    entrypoint: [python3, -m, http.server, "80"]
    ports: ["127.0.0.1:8080:80", "8090-8091:79-80", "80"]
    sysctls: { net.core.somaxconn: 777, kernel.msgmax: 9999, net.ipv6.conf.all.disable_ipv6: 1 }
    extra_hosts: ["nas:192.0.2.5", "site:host-gateway"]
    dns_search: [edge.example]
    networks: { fixed: { ipv4_address: 10.77.7.7 } }
"#;

/// A server on port 53 that needs more than the default time to stop.
const NAME_SERVER: &str = r#"
name: names
volumes: { data: {} }
services:
  server:
    image: cases
    user: root
    ports: ["53:53/udp", "53:80"]
    volumes: [data:/kept/data]
    stop_grace_period: 5m
    entrypoint:
      - python3
      - -c
      - |
        import os, signal, socket
        signal.signal(signal.SIGTERM, lambda *_: os._exit(os.system("cd /kept/data; test -e $$(cat site) || sleep 11; touch $$(cat site)")))
        os.system("python3 -m http.server 80 &")
        server = socket.socket(type=socket.SOCK_DGRAM)
        server.bind(("", 53))
        while True: server.sendto(*server.recvfrom(512))
"#;

/// A program of the site that wants the mobile service's loopback port.
const BIND: &str = r#"perl -MIO::Socket::INET -e 'IO::Socket::INET->new(LocalAddr => "127.0.0.1:8080", Listen => 1, ReuseAddr => 1) or die $!'"#;

/// Applies a project, and returns the notes.
fn apply(node: &Node, project: &str, flags: &str) -> Result<String> {
    node.site().shell("mkdir -p /root/project")?;
    node.put("/root/project/compose.yaml", project.as_bytes())?;
    node.site()
        .shell(&format!("cd /root/project; godwit apply {flags} 2>notes || {{ cat notes >&2; exit 1; }}; cat notes"))
}

fn prints(node: &Node, container: &str, script: &str, expected: &str) -> Result<()> {
    let said = node.show(&["exec", container, "sh", "-c", script])?;
    ensure!(said.trim() == expected.trim(), "`{script}` in {container} printed {said}");
    Ok(())
}

fn refused<T>(outcome: Result<T>, reason: &str) -> Result<()> {
    let refusal = format!("{:#}", outcome.err().with_context(|| format!("no refusal for {reason}"))?);
    ensure!(refusal.contains(reason), "{refusal}");
    Ok(())
}

fn fetch(from: &Node, address: impl std::fmt::Display, port: u64) -> Result<String> {
    let request =
        format!(r#"exec 3<>/dev/tcp/{address}/{port} && printf "HEAD / HTTP/1.0\r\n\r\n" >&3 && grep 200 <&3"#);
    from.site().shell(&format!("timeout 20 bash -c '{request}'"))
}

fn load_image(mesh: &Mesh) -> Result<()> {
    let (docker, runc) = (mesh.node(1), mesh.node(2));
    import(docker, &cases::SHELL)?;
    import(runc, &cases::SHELL)?;
    runc.site().shell("docker save -o /root/cases.tar cases; godwit load /root/cases.tar").map(drop)
}

pub fn host_access_pins_and_network_options_move_with_both_engines(mesh: &Mesh) -> Result<()> {
    load_image(mesh)?;
    let (docker, runc) = (mesh.node(1), mesh.node(2));
    let outcomes = [pinned(mesh, docker, runc), pinned(mesh, runc, docker), mobile(mesh)];
    let failures: Vec<_> = outcomes.into_iter().filter_map(Result::err).map(|why| format!("{why:#}")).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    refused(docker.say(&["deploy", "--site", "s2", "--device", "/srv/host/sensor", "cases"]), "`deployer_privileges`")
}

fn pinned(mesh: &Mesh, node: &Node, other: &Node) -> Result<()> {
    let (site, address) = (node.site(), node.site().address().to_string());
    let project = PINNED.replace("SITE", &node.name).replace("ADDRESS", &address);
    let [paths, monitor, root] = ["paths", "monitor", "root"].map(|service| format!("{}-{service}", node.name));
    refused(apply(node, &project, "--dry-run"), "no device /srv/host/sensor")?;
    site.shell("mkdir /srv/host; mknod /srv/host/sensor c 1 5")?;
    let own_network =
        "cat /proc/sys/net/mptcp/enabled /proc/sys/net/ipv4/ping_group_range; nft list ruleset | grep -c 127.0.0.11";
    let own_network = || site.shell(&format!("({own_network}) || true"));
    let (before, notes) = (own_network()?, apply(node, &project, "")?);
    ensure!(notes.contains("services.root: pinned to its site, because it uses `privileged`"), "{notes}");
    ensure!(own_network()? == before, "the site's network has changed");

    site.shell("echo later >/srv/host/file")?;
    prints(node, &paths, "cat /host/file; touch /made/mark /host/mark 2>&1 | grep -c Read-only", "later\n1")?;
    site.shell("test -e /srv/made/mark")?;
    prints(
        node,
        &paths,
        "head -c 3 /dev/sensor | wc -c; id -G; grep Seccomp: /proc/1/status",
        "3\n0 4711\nSeccomp:\t0",
    )?;
    let namespaces = "cd /proc/self/ns; readlink net pid ipc uts; cat /etc/hostname";
    prints(node, &monitor, namespaces, &site.shell(namespaces)?)?;
    let reach = "grep CapBnd /proc/self/status; ls /dev/net";
    prints(node, &root, reach, &site.shell(reach)?)?;
    prints(node, &root, "test ! -e /sys/class/net/eth0 && grep -c ' /sys sysfs rw' /proc/mounts", "1")?;
    mesh.until("the port answers at its address", LONG, |_| fetch(other, &address, 8070))?;
    refused(fetch(node, "10.77.0.1", 8070), "refused")?;

    refused(node.say(&["migrate", &paths]), "deploy it again without that access")?;
    refused(node.say(&["update", &paths, "--pin=false"]), "stays pinned")?;
    for command in ["stop", "start"] {
        node.say(&[command, &monitor])?;
    }
    ensure!(apply(node, &project, "")?.matches("unchanged").count() == 4, "a second `apply` has changed something");
    site.shell("cd /root/project; godwit down --volumes && test -e /srv/made/mark").map(drop)
}

fn mobile(mesh: &Mesh) -> Result<()> {
    let (docker, runc) = (mesh.node(1), mesh.node(2));
    let outside = MOBILE.replace("10.77.7.7", "192.0.2.7") + "    environment: [SELF=192.0.2.7]";
    refused(apply(docker, &outside, "--dry-run"), "`services.web` needs the address 192.0.2.7")?;
    apply(docker, MOBILE, "")?;
    refused(apply(docker, &MOBILE.replace("mobile", "rival").replace(".7.7", ".7.8"), "--dry-run"), "port 8080")?;
    let spec: Value = docker.ask(&["inspect", "mobile-web"])?;
    let chosen = spec["ports"][3]["host"].as_u64().with_context(|| spec.to_string())?;
    for (round, (owner, other)) in [(docker, runc), (runc, docker), (docker, runc)].into_iter().enumerate() {
        if round > 0 {
            mesh.moves_and_settles("mobile-web", &other.name, &owner.name)?;
        }
        mesh.until("the port answers on loopback", LONG, |_| fetch(owner, "127.0.0.1", 8080))?;
        refused(owner.site().shell(BIND), "already in use")?;
        refused(fetch(other, owner.site().address(), 8080), "refused")?;
        refused(fetch(owner, other.site().address(), 8080), "refused")?;
        fetch(docker, "127.0.0.1", 8080).context("at its home")?;
        fetch(other, owner.site().address(), 8091)?;
        fetch(other, owner.site().address(), chosen)?;
        fetch(other, "10.77.7.7", 80)?;
        let sysctls = "cd /proc/sys; cat net/core/somaxconn kernel/msgmax net/ipv6/conf/all/disable_ipv6";
        prints(owner, "mobile-web", sysctls, "777\n9999\n1")?;
        let names = r"grep -h 'nas$\|site$\|edge' /etc/hosts /etc/resolv.conf | xargs";
        prints(owner, "mobile-web", names, "192.0.2.5 nas 10.77.0.1 site search edge.example")?;
    }
    Ok(())
}

#[test]
fn a_name_server_has_port_53_stops_in_its_own_time_and_keeps_its_address() -> Result<()> {
    let (mesh, name) = (both_engines(&[], Settings::default())?, "names-server");
    load_image(&mesh)?;
    let (docker, runc) = (mesh.node(1), mesh.node(2));
    let echoes = |from: &Node, at: &str| {
        from.site().shell(&format!("timeout 5 bash -c 'exec 3<>/dev/udp/{at}/53; echo >&3; head -c 1 <&3'"))
    };
    for (owner, other) in [(docker, runc), (runc, docker)] {
        apply(owner, NAME_SERVER, "")?;
        let resolve = r#"python3 -c 'import socket; print(socket.gethostbyname("server"))'"#;
        let address = owner.show(&["exec", name, "sh", "-c", resolve])?;
        refused(owner.say(&["deploy", "-p", "53:53/udp", "cases"]), "port 53")?;
        prints(owner, name, &format!("echo {} >/kept/data/site", owner.name), "")?;
        apply(owner, NAME_SERVER, "--force-recreate")?;
        prints(owner, name, &format!("test -e /kept/data/{} && {resolve}", owner.name), &address)?;
        mesh.until("the server has started", LONG, |_| fetch(other, owner.site().address(), 53))?;

        prints(owner, name, "mv /kept /renamed", "")?;
        owner.site().shell(&format!("godwit check {name} | grep 'its mount /kept/data'"))?;
        prints(owner, name, "ln -s renamed /kept", "")?;
        owner.say(&["check", name])?;
        prints(owner, name, "rm /kept; mv /renamed /kept", "")?;

        echoes(other, &owner.site().address().to_string())?;
        echoes(owner, "127.0.0.1")?;
        let said = owner.site().shell(
            "cd /root/project; godwit down && godwit drain --wait && godwit drain --off && godwit volume list",
        )?;
        ensure!(said.lines().any(|line| line.split_whitespace().eq(["names_data", &other.name, "-"])), "{said}");
        owner.say(&["volume", "rm", "names_data"])?;
    }
    Ok(())
}
