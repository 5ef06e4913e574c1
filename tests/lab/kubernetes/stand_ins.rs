//! Stand-ins reach the virtual Node, outlast their containers, and are kept while their keeper is lost.

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::kubernetes::{is_ready, mobile, workload_spec};
use godwit_tests::mesh::Load;
use godwit_tests::{Mesh, Node};
use serde_json::{Value, json};

use super::refusal;

const VIRTUAL_NODE: &str = "/api/v1/nodes/godwit";

fn spec() -> Value {
    let mut spec = workload_spec(&Load::new("db", 4));
    spec["terminationGracePeriodSeconds"] = 1.into();
    spec
}

/// The sites s1 and s2 are one cluster, and s1 is its control plane and the validator.
#[test]
fn a_stand_in_has_no_successor_while_its_container_may_run_and_another_site_keeps_its_status() -> Result<()> {
    let mesh = Mesh::of_clusters(2, 1, &[], &Settings::for_tests())?;
    let (control_plane, worker) = (mesh.node(1), mesh.node(2));
    worker.import_workload()?;
    a_stray_pod_is_told_why_it_waits_and_can_be_deleted(&mesh)?;
    a_site_writes_no_other_persistent_volume(control_plane)?;

    // The virtual Node lacks this label.
    let mut selective = spec();
    selective["nodeSelector"] = json!({ "kubernetes.io/os": "linux" });
    let mut set = mobile("StatefulSet", "db", selective);
    set["spec"]["replicas"] = 2.into();
    set["spec"]["template"]["metadata"]["annotations"] = json!({ "godwit.io/node": "s2" });
    control_plane.apply(&set)?;
    let pods = mesh.ready_pods(control_plane, "app=db", 2)?;
    mesh.moves_and_settles("db-1", "s2", "s1")?;
    mesh.sees(control_plane, VIRTUAL_NODE, "it has its finalizer", |node| node["metadata"]["finalizers"].is_array())?;

    worker.kill()?;
    control_plane.kubectl("delete node/godwit pod/db-0 --force --wait=false")?;
    let is_unreachable = |pod: &Value| pod["status"]["conditions"].to_string().contains("SiteUnreachable");
    let held = mesh.sees(control_plane, "pods/db-0", "the other site reports the lost one", is_unreachable)?;
    ensure!(held["metadata"]["uid"] == pods[0]["metadata"]["uid"] && held["status"]["phase"] == "Running", "{held}");
    ensure!(is_ready(&control_plane.api("pods/db-1")?) && is_ready(&control_plane.api(VIRTUAL_NODE)?));
    control_plane.kubectl("delete pod db-1 --timeout 2m")?;
    ensure!(control_plane.container("db-1").is_err() && control_plane.container("db-0").is_ok());

    worker.start()?;
    let successors = mesh.ready_pods(control_plane, "app=db", 2)?;
    ensure!(successors[0]["metadata"]["uid"] != pods[0]["metadata"]["uid"]);
    control_plane.say(&["rm", "--force", "db-1"])?;
    mesh.sees(control_plane, "pods/db-1", "a removed Pod is replaced", |pod| {
        is_ready(pod) && pod["metadata"]["uid"] != successors[1]["metadata"]["uid"]
    })?;

    // Before Kubernetes 1.33, the deletion of a namespace removes its Roles while its Pods end.
    control_plane.kubectl("delete rolebinding/godwit-site rolebinding/godwit-keeper statefulset/db")?;
    mesh.nothing_left(&[control_plane])?;
    let is_new = |node: &Value| is_ready(node) && node["metadata"]["deletionTimestamp"].is_null();
    mesh.sees(control_plane, VIRTUAL_NODE, "the deleted Node is made anew", is_new).map(drop)
}

/// The Pod names the virtual Node, in a namespace that the chart does not list.
fn a_stray_pod_is_told_why_it_waits_and_can_be_deleted(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    mesh.sees(node, VIRTUAL_NODE, "the virtual Node is ready", is_ready)?;
    node.kubectl(r#"run stray -n kube-system --image none --overrides '{"spec": {"nodeName": "godwit"}}'"#)?;
    let events = "/api/v1/namespaces/kube-system/events";
    mesh.sees(node, events, "it is told", |list| list.to_string().contains("the Node godwit is virtual"))?;
    for command in ["delete pod stray", "label pod stray a=b"] {
        refusal(as_site(node, &format!("{command} -n kube-system")), "may only complete deletions")?;
    }
    node.kubectl("delete pod stray -n kube-system --timeout 1m").map(drop)
}

fn as_site(node: &Node, command: &str) -> Result<String> {
    node.kubectl(&format!("--kubeconfig /etc/godwit/kubeconfig {command}"))
}

fn a_site_writes_no_other_persistent_volume(node: &Node) -> Result<()> {
    let spec =
        json!({ "accessModes": ["ReadWriteOnce"], "capacity": { "storage": "1Mi" }, "hostPath": { "path": "/srv" } });
    node.apply(
        &json!({ "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": "other" }, "spec": spec }),
    )?;
    for command in ["create -f /tmp/objects", "label pv other a=b", "delete pv other"] {
        refusal(as_site(node, command), "Godwit's own PersistentVolumes")?;
    }
    Ok(())
}
