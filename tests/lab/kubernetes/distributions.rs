//! A node with k3s' layout, and containerd 2.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use godwit_tests::application::Client;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::{Value, json};

const IMAGE: &str = "localhost:5000/shell:1";
const K3S_CONTAINERD: &str = "/var/lib/rancher/k3s/agent/etc/containerd";

/// Puts the image into a registry, and leaves it in containerd as `discard_unpacked_layers` does: unpacked, and without its layer.
const DISCARDED: &str = r#"set -e
printf '[[registry]]\nlocation = "localhost:5000"\ninsecure = true\n' >/etc/containers/registries.conf
printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: /tmp/registry}}\nhttp: {addr: "localhost:5000"}\n' >/tmp/registry.yml
setsid docker-registry serve /tmp/registry.yml </dev/null >/tmp/registry.log 2>&1 &
cd /tmp; mkdir -p root/usr/bin; cp /usr/bin/busybox root/usr/bin; /usr/bin/busybox --install -s /tmp/root/usr/bin
tar -cf layer.tar -C root usr
/opt/godwit/kubernetes/node image $image '{}' <layer.tar
ctr -n k8s.io images export --local image.tar $image
skopeo copy --retry-times 9 docker-archive:image.tar docker://$image
ctr -n k8s.io content delete sha256:$(sha256sum layer.tar | cut -c -64)
! ctr -n k8s.io images export --local image.tar $image"#;

/// The spec of a Pod that runs a script.
fn running(script: &str) -> Value {
    let resources = json!({ "limits": { "cpu": "200m", "memory": "32Mi" } });
    json!({ "containers": [{ "name": "main", "image": IMAGE, "command": ["sh", "-c", script], "resources": resources }] })
}

fn mobile_pod(name: &str, node: &Node, script: &str) -> Value {
    let template = json!({ "metadata": { "labels": { "app": name } }, "spec": running(script) });
    let spec = json!({ "node": node.name, "template": template });
    json!({ "apiVersion": "godwit.io/v1alpha1", "kind": "MobilePod", "metadata": { "name": name }, "spec": spec })
}

/// A command that cannot hang the test if its connection is lost.
fn bounded(node: &Node, line: &str) -> Command {
    let mut command = node.site().command("timeout");
    command.arg("300").args(line.split(' '));
    command
}

/// Connections to a shell from an ordinary Pod, from the node, and from a mobile Pod through a Service.
fn clients(mesh: &Mesh, node: &Node) -> Result<Vec<(String, Client)>> {
    let mut spec = running("exec sleep inf");
    spec["nodeName"] = json!(node.name);
    let service = json!({ "selector": { "app": "shell" }, "clusterIP": "10.96.0.77", "ports": [{ "port": 7 }] });
    node.apply(&json!({ "apiVersion": "v1", "kind": "List", "items": [
        { "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "ingress" }, "spec": spec },
        { "apiVersion": "v1", "kind": "Service", "metadata": { "name": "shell" }, "spec": service },
        mobile_pod("peer", node, "exec sleep inf"),
    ]}))?;
    node.wait_for("pod/ingress", "condition=Ready")?;
    node.wait_for("mobilepod/peer", "jsonpath={.status.state}=Running")?;
    let (address, peer) = (node.container("shell")?.address, mesh.one_pod("peer")?.1);
    mesh.until("the Service has its endpoint", LONG, |_| {
        node.site().shell(&format!("iptables-save -t nat | grep -F {address}:7"))
    })?;
    let lines = [
        format!("kubectl exec -i ingress -- nc {address} 7"),
        format!("busybox nc {address} 7"),
        format!("kubectl exec -i {peer} -- nc 10.96.0.77 7"),
    ];
    lines.into_iter().map(|line| Client::start(bounded(node, &line)).map(|client| (line, client))).collect()
}

/// s1 has containerd 1.7. In the other cluster, s2 has containerd 2 with a configuration of version 2, and s3 is like an agent of k3s.
#[test]
fn a_pod_keeps_its_tmpfs_and_direct_connections_between_k3s_and_both_containerds() -> Result<()> {
    let settings = Settings::for_tests().with("deployer_capabilities", "SYS_ADMIN");
    let mesh = Mesh::of_clusters(3, 1, &["--newest-docker", "2", "--k3s", "3"], &settings)?;
    let agent = mesh.node(3);
    mesh.node(2).site().shell("containerd --version | grep -E ' v?2[.]'")?;
    agent
        .site()
        .shell(&format!("grep godwit {K3S_CONTAINERD}/config.toml && ! grep godwit /etc/containerd/config.toml"))?;
    agent.site().lab().add(&["skopeo", "docker-registry"])?;
    agent.site().shell(&format!("image={IMAGE}; {DISCARDED}"))?;
    // The sites move /dev/shm themselves. CRIU moves the container's own tmpfs, with tar.
    let script = "mkdir /own && mount -t tmpfs own /own && printf ke >/own/mark; echo pt >/dev/shm/mark; \
        exec nc -ll -p 7 -e sh";
    let mut shell = mobile_pod("shell", agent, script);
    shell["spec"]["template"]["spec"]["containers"][0]["securityContext"] =
        json!({ "capabilities": { "add": ["SYS_ADMIN"] } });
    agent.apply(&shell)?;
    agent.wait_for("mobilepod/shell", "jsonpath={.status.state}=Running")?;

    let mut clients = clients(&mesh, agent)?;
    let mut all_answer = |at: &str| {
        clients.iter_mut().try_for_each(|(line, client)| {
            let answer =
                client.ask("cat /own/mark /dev/shm/mark 2>&1").with_context(|| format!("`{line}`, at {at}"))?;
            ensure!(answer == "kept", "at {at}: {answer}");
            anyhow::Ok(())
        })
    };
    all_answer("the start")?;
    for (from, to) in [("s3", "s1"), ("s1", "s2"), ("s2", "s3")] {
        mesh.moves("shell", from, to)?;
        ensure!(mesh.one_pod("shell")?.0.name == to);
        all_answer(to)?;
    }
    drop(clients);
    let created = agent.site().shell("grep -c ' create ' /var/log/kubernetes/bundled-runc.log")?;
    ensure!(created.trim() == "2", "k3s' runc has created {created} containers, and the ordinary Pod has two");

    agent.stop()?;
    agent.say(&["teardown"])?;
    let template = agent.site().shell(&format!("cat {K3S_CONTAINERD}/config-v3.toml.tmpl"))?;
    ensure!(template.trim() == r#"{{ template "base" . }}"#, "{template}");
    Ok(())
}
