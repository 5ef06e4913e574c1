//! `kubectl logs` and `exec` reach a stand-in's containers in either cluster, and NetworkPolicies close its ports or refuse it.

use anyhow::{Result, ensure};
use godwit_tests::application::Client;
use godwit_tests::application::cases::SHELL;
use godwit_tests::genesis::Settings;
use godwit_tests::kubernetes::mobile;
use godwit_tests::{Mesh, Node};
use serde_json::{Value, json};

use super::claims::IMPORT_BUSYBOX;
use super::refusal;

/// A Pod whose containers print their names.
fn shells(name: &str, containers: &[&str]) -> Value {
    let container = |name: &&str| {
        let command = ["sh", "-c", &format!("echo first; echo {name}; exec sleep inf")];
        json!({ "name": name, "image": "shell:1", "command": command, "env": [{ "name": "WHO", "value": name }] })
    };
    let containers: Vec<Value> = containers.iter().map(container).collect();
    mobile("Pod", name, json!({ "containers": containers, "terminationGracePeriodSeconds": 1 }))
}

fn apply_policy(node: &Node, name: &str, spec: &Value) -> Result<()> {
    node.apply(&json!({ "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": { "name": name }, "spec": spec }))
}

/// Applies a NetworkPolicy that allows no ingress.
fn deny(node: &Node, name: &str, selector: Value) -> Result<()> {
    apply_policy(node, name, &json!({ "podSelector": selector }))
}

fn logs_and_exec_follow_a_move(mesh: &Mesh) -> Result<()> {
    let home = mesh.node(1);
    home.apply(&shells("talk", &["one", "two"]))?;
    mesh.ready_pods(home, "app=talk", 1)?;
    let mut follow = home.site().command("kubectl");
    follow.args(["logs", "talk", "-c", "one", "--follow", "--request-timeout", "5m"]);
    let mut follower = Client::start(follow)?;
    ensure!([follower.ask("")?, follower.ask("")?] == ["first", "one"]);
    let timed = home.kubectl("logs talk -c two --timestamps")?;
    mesh.moves("talk", "s1", "s2")?;
    home.kubectl("exec talk -c one -- sh -c 'echo moved >/proc/1/fd/1'")?;
    ensure!(follower.ask("")? == "moved");

    for (line, expected) in [
        ("kubectl logs talk -c two --tail 1", "two"),
        ("kubectl logs talk -c two --limit-bytes 3", "fir"),
        ("kubectl exec talk -c two -- sh -c 'echo $WHO; echo no >&2; exit 7' 2>/dev/null || echo $?", "two\n7"),
        ("head -c 1000000 /dev/zero | kubectl exec -i talk -c one -- cat | wc -c", "1000000"),
    ] {
        let printed = home.site().shell(line)?;
        ensure!(printed.trim_end() == expected, "{line}: {printed}");
    }
    ensure!(home.kubectl("logs talk -c two --timestamps --since 1h")? == timed && timed.contains("Z first"), "{timed}");
    ensure!(home.kubectl("logs talk -c two --since 1s")?.is_empty());

    // The endpoint's status for an administrator, for kube-proxy, which lacks `nodes/proxy`, and without a certificate.
    let url = format!("https://{}:10270/containerLogs/default/talk/one", home.site().address());
    for (user, expected) in
        [("--cert admin.crt --key admin.key", "200"), ("--cert proxy.crt --key proxy.key", "403"), ("", "000")]
    {
        let curl = "cd /etc/kubernetes/pki; curl -s -o /dev/null -w '%{http_code}' --cacert ca.crt";
        let status = home.site().shell(&format!("{curl} {user} {url} || true"))?;
        ensure!(status.trim() == expected, "{user}: {status}");
    }
    Ok(())
}

fn closed_ports_stay_closed_in_another_cluster(mesh: &Mesh) -> Result<()> {
    let home = mesh.node(1);
    home.site().shell(IMPORT_BUSYBOX)?;
    let spec = json!({ "podSelector": { "matchLabels": { "app": "ports" } }, "ingress": [{ "ports": [{ "port": 80 }] }], "egress": [{}] });
    apply_policy(home, "ports", &spec)?;
    let server = |port| json!({ "name": port, "image": "busybox:1", "command": ["httpd", "-f", "-p", port] });
    home.apply(&mobile(
        "Pod",
        "ports",
        json!({ "containers": (["80", "81"].map(server)), "terminationGracePeriodSeconds": 1 }),
    ))?;
    mesh.ready_pods(home, "app=ports", 1)?;
    let address = home.container("ports")?.address;
    let check = || -> Result<()> {
        home.kubectl("exec ports -- wget -qO /dev/null http://127.0.0.1:81/etc/hosts")?;
        home.site().shell(&format!("curl -sSf -m 30 {address}:80/etc/hosts"))?;
        refusal(home.site().shell(&format!("curl -sSf -m 2 {address}:81/etc/hosts")), "(28)")
    };
    check()?;
    ensure!(mesh.migrate(home, "ports", None)?.state == "done", "{}", mesh.explain());
    check()?;
    home.kubectl("delete networkpolicy ports")?;
    deny(home, "later", json!({ "matchLabels": { "app": "talk" } }))?;
    mesh.has_event(home, "ports", "its NetworkPolicies have changed")?;
    mesh.has_event(home, "talk", "the NetworkPolicy default/later selects")?;
    home.kubectl("delete pod ports talk --timeout 2m").map(drop)
}

/// The Pod's home is the second cluster, whose API server does not verify kubelets.
fn network_policies_refuse_until_the_chart_accepts(mesh: &Mesh) -> Result<()> {
    let (home, host) = (mesh.node(2), mesh.node(1));
    let accept = |node: &Node| {
        let chart = "godwit /opt/godwit/kubernetes/chart --namespace kube-system --reuse-values";
        node.site().shell(&format!("helm upgrade {chart} --set acceptUnenforcedNetworkPolicies=true"))
    };
    deny(home, "its-own", json!({ "matchLabels": { "app": "fenced" } }))?;
    deny(host, "deny-all", json!({}))?;
    home.apply(&shells("fenced", &["main"]))?;
    mesh.has_event(home, "fenced", "the NetworkPolicy default/its-own selects")?;
    ensure!(home.container("fenced").is_err(), "it was deployed");
    refusal(home.kubectl("logs fenced"), "kubectl describe pod")?;
    accept(home)?;
    mesh.ready_pods(home, "app=fenced", 1)?;

    let offer = mesh.migrate(home, "fenced", Some("s1"))?;
    let steps = home.show(&["timeline", &offer.offer])?;
    ensure!(offer.state == "ended" && steps.contains("default/deny-all") && !steps.contains("freeze"), "{steps}");
    accept(host)?;
    mesh.moves("fenced", "s2", "s1")?;
    ensure!(home.kubectl("logs fenced")?.trim_end() == "first\nmain");
    Ok(())
}

#[test]
fn logs_and_exec_reach_a_pod_in_either_cluster_and_network_policies_refuse_one() -> Result<()> {
    let mesh = Mesh::of_clusters(2, 0, &[], &Settings::for_tests())?;
    mesh.nodes.iter().try_for_each(|node| node.import_application(&SHELL, "docker.io/library/shell:1"))?;
    logs_and_exec_follow_a_move(&mesh)?;
    closed_ports_stay_closed_in_another_cluster(&mesh)?;
    network_policies_refuse_until_the_chart_accepts(&mesh)
}
