//! Godwit's Pods follow their cluster's taints, priorities and admission, and leave the scheduling of other Pods alone.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::kubernetes::{is_ready, mobile};
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::{Value, json};

use super::claims::IMPORT_BUSYBOX;

const VIRTUAL_NODE: &str = "/api/v1/nodes/godwit";
const UPGRADE: &str = "helm upgrade godwit /opt/godwit/kubernetes/chart --namespace kube-system --reuse-values";

/// A part of the test, which gets the home cluster's control plane.
type Case = fn(&Mesh, &Node) -> Result<()>;

/// The sites s2 and s3 are the Pods' home, and s1 is another cluster. A case that fails does not end the test.
#[test]
fn pods_follow_their_clusters_rules_and_disturb_no_other() -> Result<()> {
    // With the usual setting these small disks would always be short.
    let settings = Settings::for_tests().with("image_min_free_mb", 1).with("guest_pod_fields", r#"["tolerations"]"#);
    let mesh = Mesh::of_clusters(3, 1, &["--disk", "2G"], &settings)?;
    let home = mesh.node(2);
    mesh.nodes[1..].iter().try_for_each(|node| node.site().shell(IMPORT_BUSYBOX).map(drop))?;
    mesh.sees(home, VIRTUAL_NODE, "the virtual Node is ready", is_ready)?;
    let cases: [(&str, Case); 12] = [
        ("other Pods", other_pods_are_scheduled_as_without_the_virtual_node),
        ("upgrade", the_node_and_the_volumes_of_the_last_release_keep_working),
        ("priority and requests", a_worker_has_its_priority_and_requests),
        ("NoSchedule", only_a_pod_that_tolerates_a_taint_comes),
        ("NoExecute", an_eviction_becomes_a_move),
        ("autoscaler", an_autoscalers_taint_drains),
        ("guests", a_guest_keeps_what_its_host_allows),
        ("Local", a_local_service_is_named),
        ("nodeName", pods_that_are_tied_to_a_node_are_not_created),
        ("collection", images_go_before_a_kubelet_would_evict),
        ("DiskPressure", a_node_under_disk_pressure_does_not_bid),
        ("AlwaysPullImages", forced_pulls_are_named),
    ];
    let mut failed = Vec::new();
    for (name, case) in cases {
        let outcome = case(&mesh, home).inspect_err(|_| failed.push(name));
        eprintln!("case {name}: {}", outcome.map_or_else(|why| format!("FAILED: {why:#}"), |()| "ok".to_owned()));
        home.kubectl("delete deployments,daemonsets,pods -l app --wait=false")?;
        home.kubectl(r#"patch node s2 s3 -p '{"spec": {"taints": null}}'"#)?;
        mesh.node(1).kubectl(r#"patch node s1 -p '{"spec": {"taints": null}}'"#)?;
        mesh.nothing_left(&[home])?;
    }
    ensure!(failed.is_empty(), "these cases have failed: {}", failed.join(", "));
    Ok(())
}

/// Whether the scheduler neither uses nor counts a Node.
pub(super) fn is_closed(node: &Value) -> bool {
    node["metadata"]["labels"]["kubernetes.io/hostname"].is_null() && node["status"]["allocatable"]["pods"] == "0"
}

/// An object whose Pod sleeps, with these further fields in its spec.
fn sleeper(kind: &str, name: &str, mut spec: Value) -> Value {
    let resources = json!({ "requests": { "cpu": "30m" } });
    spec["containers"] =
        json!([{ "name": "main", "image": "busybox:1", "command": ["sleep", "1d"], "resources": resources }]);
    spec["terminationGracePeriodSeconds"] = 1.into();
    mobile(kind, name, spec)
}

fn ordinary(kind: &str, name: &str, spec: Value) -> Value {
    let mut object = sleeper(kind, name, spec);
    object["spec"]["template"]["spec"]["runtimeClassName"].take();
    object
}

fn start(mesh: &Mesh, name: &str, node: &str, spec: Value) -> Result<()> {
    let mut pod = sleeper("Pod", name, spec);
    pod["metadata"]["annotations"] = json!({ "godwit.io/node": node });
    mesh.node(2).apply(&pod)?;
    mesh.ready_pods(mesh.node(2), &format!("app={name}"), 1).map(drop)
}

fn tolerant(effect: &str) -> Value {
    json!({ "tolerations": [{ "key": "team", "value": "db", "effect": effect }] })
}

/// The spec of a cluster's only worker.
fn worker(mesh: &Mesh, control_plane: &Node) -> Result<Value> {
    let is_one = |list: &Value| list["items"].as_array().is_some_and(|all| all.len() == 1);
    let mut list = mesh.sees(control_plane, "pods?labelSelector=godwit.io/container", "one worker is left", is_one)?;
    Ok(list["items"][0]["spec"].take())
}

/// Asks for a move that the target must decline before the freeze. Returns the steps.
fn declined(mesh: &Mesh, name: &str, target: &str, cause: &str) -> Result<String> {
    let home = mesh.node(2);
    let offered: Value = home.ask(&["migrate", name, "--to", target, "--no-wait"])?;
    let offer = mesh.ended(home, offered["offer"].as_str().context("no offer")?)?;
    let steps = home.show(&["timeline", &offer.offer])?;
    ensure!(offer.state == "ended" && steps.contains(cause) && !steps.contains("ready"), "{steps}");
    Ok(steps)
}

/// Waits until a Pod runs or is refused, and checks the reason in its status and its Events.
fn is_refused(mesh: &Mesh, control_plane: &Node, name: &str, cause: &str) -> Result<()> {
    let why = |pod: &Value| pod["status"]["containerStatuses"][0]["state"]["waiting"]["message"].clone();
    let is_decided = |pod: &Value| is_ready(pod) || why(pod).is_string();
    let pod = mesh.sees(control_plane, &format!("pods/{name}"), "it runs or is refused", is_decided)?;
    ensure!(why(&pod).to_string().contains(cause), "it is {}: {}", pod["status"]["phase"], why(&pod));
    mesh.has_event(control_plane, name, cause)
}

fn leaves_live(mesh: &Mesh, name: &str, node: &str) -> Result<()> {
    let line = mesh.until("it has left", LONG, |_| {
        let container = mesh.node(2).container(name)?;
        ensure!(container.owner_name != node && container.offer.is_none(), "{container:?}");
        mesh.named(&container.owner_name)?.line(name)
    })?;
    ensure!(line["restarts"] == 0 && line["state"] == "running", "{line}");
    Ok(())
}

/// Starts a daemon of Kubernetes again, after a script has changed its configuration.
fn restart(node: &Node, daemon: &str, script: &str) -> Result<()> {
    node.site().shell(script)?;
    node.kill_daemon(daemon)?;
    node.site().lab().power_on(node.site())
}

fn other_pods_are_scheduled_as_without_the_virtual_node(mesh: &Mesh, home: &Node) -> Result<()> {
    let over_hosts = json!({ "topologySpreadConstraints": [{
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": { "matchLabels": { "app": "spread" } },
    }] });
    let anywhere = json!({ "tolerations": [{ "operator": "Exists" }] });
    let mut spread = ordinary("Deployment", "spread", over_hosts);
    spread["spec"]["replicas"] = 3.into();
    home.apply(&spread)?;
    home.apply(&ordinary("Deployment", "anywhere", anywhere.clone()))?;
    let all_tried = |list: &Value| list.to_string().matches(r#""type":"PodScheduled""#).count() == 4;
    mesh.sees(home, "pods", "the scheduler has tried each Pod", all_tried)?;
    let table = home.kubectl("get pods -o custom-columns=NAME:.metadata.name,NODE:.spec.nodeName")?;
    ensure!(!table.contains("<none>") && !table.contains("godwit"), "{table}");
    home.apply(&ordinary("DaemonSet", "everywhere", anywhere))?;
    let is_told = |list: &Value| list.to_string().contains("the Node godwit is virtual");
    mesh.sees(home, "events", "the DaemonSet's Pod is told why it waits", is_told).map(drop)
}

/// A volume's node affinity cannot be changed.
fn the_node_and_the_volumes_of_the_last_release_keep_working(mesh: &Mesh, home: &Node) -> Result<()> {
    ensure!(is_closed(&home.api(VIRTUAL_NODE)?), "a new Node is open to the scheduler");
    home.kubectl("label node godwit --overwrite kubernetes.io/hostname=godwit")?;
    home.kubectl(r#"patch node godwit --subresource status -p '{"status": {"allocatable": {"pods": "10k"}}}'"#)?;
    mesh.sees(home, VIRTUAL_NODE, "the keeper has closed the Node", is_closed)?;
    let (modes, size) = (["ReadWriteOnce"], json!({ "storage": "1Mi" }));
    let node = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": ["godwit"] });
    home.apply(&json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": { "name": "old", "labels": { "godwit.io/provisioned": "true" }, "annotations": { "godwit.io/volume": "new" } },
        "spec": {
            "accessModes": modes, "capacity": size, "storageClassName": "godwit",
            "csi": { "driver": "volumes.godwit.io", "volumeHandle": "pvc+old" },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [node] }] } },
        },
    }))?;
    home.apply(&json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "old" },
        "spec": { "accessModes": modes, "resources": { "requests": size }, "storageClassName": "godwit", "volumeName": "old" },
    }))?;
    let volumes = json!({ "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "old" } }] });
    let mut pod = sleeper("Pod", "heir", volumes);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{ "name": "data", "mountPath": "/data" }]);
    home.apply(&pod)?;
    mesh.ready_pods(home, "app=heir", 1).map(drop)
}

fn a_worker_has_its_priority_and_requests(mesh: &Mesh, home: &Node) -> Result<()> {
    home.kubectl("create priorityclass high --value 1000")?;
    start(mesh, "vital", "s2", json!({ "priorityClassName": "high" }))?;
    let has = |priority: u32| {
        let spec = worker(mesh, home)?;
        let found = json!([spec["priority"], spec["containers"][0]["resources"]]);
        ensure!(found == json!([priority, { "requests": { "cpu": "30m" } }]), "{found}");
        Ok(())
    };
    has(1000)?;
    mesh.moves_and_settles("vital", "s2", "s3")?;
    has(1000)?;
    home.kubectl("delete priorityclass high")?;
    mesh.moves_and_settles("vital", "s3", "s2")?;
    has(0)
}

fn only_a_pod_that_tolerates_a_taint_comes(mesh: &Mesh, home: &Node) -> Result<()> {
    home.kubectl("taint node s2 s3 team=db:NoSchedule")?;
    home.apply(&sleeper("Pod", "plain", json!({})))?;
    is_refused(mesh, home, "plain", "has the taint team=db:NoSchedule")?;
    home.kubectl("taint node s2 team-")?;
    mesh.ready_pods(home, "app=plain", 1)?;
    ensure!(home.container("plain")?.owner_name == "s2");
    start(mesh, "member", "s2", tolerant("NoSchedule"))?;
    mesh.moves_and_settles("member", "s2", "s3")?;
    declined(mesh, "plain", "s3", "team=db:NoSchedule")?;

    home.kubectl("taint node s3 team- reserved:NoSchedule")?;
    home.site().shell(&format!("{UPGRADE} --set 'ignoredTaints={{other,reserved}}'"))?;
    start(mesh, "invited", "s3", json!({}))
}

fn an_eviction_becomes_a_move(mesh: &Mesh, home: &Node) -> Result<()> {
    start(mesh, "bearer", "s3", tolerant("NoExecute"))?;
    ensure!(worker(mesh, home)?["tolerations"][0]["key"] == "team", "its worker lacks the toleration");
    start(mesh, "evicted", "s3", json!({}))?;
    home.kubectl("taint node s3 team=db:NoExecute")?;
    leaves_live(mesh, "evicted", "s3")?;
    mesh.has_event(home, "evicted", "team=db:NoExecute")?;
    let bearer = mesh.node(3).line("bearer")?;
    ensure!(bearer["owner_name"] == "s3" && bearer["offer"].is_null() && bearer["restarts"] == 0, "{bearer}");
    Ok(())
}

fn an_autoscalers_taint_drains(mesh: &Mesh, home: &Node) -> Result<()> {
    start(mesh, "drained", "s3", json!({}))?;
    home.kubectl("taint node s3 karpenter.sh/disrupted:NoSchedule")?;
    leaves_live(mesh, "drained", "s3")
}

fn a_guest_keeps_what_its_host_allows(mesh: &Mesh, home: &Node) -> Result<()> {
    let (host, mut spec) = (mesh.node(1), tolerant("NoSchedule"));
    [home, host].iter().try_for_each(|node| node.kubectl("create priorityclass both --value 7").map(drop))?;
    spec["priorityClassName"] = "both".into();
    host.kubectl("taint node s1 team=db:NoSchedule")?;
    start(mesh, "stranger", "s2", json!({}))?;
    declined(mesh, "stranger", "s1", "team=db:NoSchedule")?;
    start(mesh, "guest", "s2", spec)?;
    mesh.moves_and_settles("guest", "s2", "s1")?;
    let spec = worker(mesh, host)?;
    ensure!(spec["priority"] == 0 && spec["tolerations"][0]["key"] == "team", "{spec}");
    Ok(())
}

fn a_local_service_is_named(mesh: &Mesh, home: &Node) -> Result<()> {
    start(mesh, "served", "s2", json!({}))?;
    home.apply(&json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": "near" }, "spec": {
        "type": "NodePort", "selector": { "app": "served" }, "ports": [{ "port": 80 }],
        "internalTrafficPolicy": "Local", "externalTrafficPolicy": "Local",
    } }))?;
    mesh.has_event(home, "served", "internalTrafficPolicy: Local")?;
    mesh.has_event(home, "served", "externalTrafficPolicy: Local")
}

fn pods_that_are_tied_to_a_node_are_not_created(mesh: &Mesh, home: &Node) -> Result<()> {
    home.apply(&sleeper("Deployment", "tied", json!({ "nodeName": "s3" })))?;
    home.apply(&sleeper("DaemonSet", "each", json!({})))?;
    let is_tried = |list: &Value| ["pods \\\"tied-", "pod: tied-"].iter().any(|text| list.to_string().contains(text));
    let events = mesh.sees(home, "events", "the ReplicaSet has tried", is_tried)?;
    ensure!(events.to_string().contains("spec.nodeName cannot move"), "{}", home.kubectl("get pods")?);
    mesh.has_event(home, "each", "DaemonSet cannot move")
}

fn images_go_before_a_kubelet_would_evict(mesh: &Mesh, node: &Node) -> Result<()> {
    let has_images = || node.get("/metrics").map(|all| !all.lines().any(|line| line == "godwit_image_bytes 0"));
    ensure!(has_images()?, "the earlier cases have left no image");
    let surplus = "$(df -m --output=avail,size . | awk 'END { print int($1 - $2 * 0.17) }')";
    node.site().shell(&format!("cd {}; sync -f .; fallocate -l {surplus}M filler", node.data()))?;
    let collected = mesh.until("the image is collected", LONG, |_| {
        ensure!(!has_images()?, "{}", node.show(&["image", "list"])?);
        Ok(())
    });
    node.site().shell(&format!("rm {}/filler", node.data())).and(collected)
}

fn a_node_under_disk_pressure_does_not_bid(mesh: &Mesh, home: &Node) -> Result<()> {
    start(mesh, "hardy", "s2", json!({ "tolerations": [{ "operator": "Exists" }] }))?;
    // A kubelet evicts no critical Pod.
    start(mesh, "pressed", "s3", json!({ "priorityClassName": "system-node-critical" }))?;
    restart(
        mesh.node(3),
        "kubelet",
        "sed -i 's/nodefs.available: 0%/nodefs.available: 99%/' /etc/kubernetes/kubelet.yaml",
    )?;
    home.wait_for("node/s3", "condition=DiskPressure")?;
    leaves_live(mesh, "pressed", "s3")?;
    let steps = declined(mesh, "hardy", "s3", "disk-pressure")?;
    ensure!(!steps.contains("award"), "{steps}");
    Ok(())
}

fn forced_pulls_are_named(mesh: &Mesh, _: &Node) -> Result<()> {
    let host = mesh.node(1);
    restart(host, "kube-apiserver", "echo AlwaysPullImages >/etc/kubernetes/admission-plugins")?;
    let mut pod = sleeper("Pod", "pulled", json!({}));
    pod["spec"]["containers"][0]["image"] = "localhost/pause:lab".into();
    host.apply(&pod)?;
    is_refused(mesh, host, "pulled", "AlwaysPullImages")?;
    start(mesh, "visitor", "s2", json!({}))?;
    declined(mesh, "visitor", "s1", "AlwaysPullImages").map(drop)
}
