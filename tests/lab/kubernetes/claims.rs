//! The successor of a Pod has all data of its claim, or waits and says why.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::kubernetes::mobile;
use godwit_tests::{Mesh, Node};
use serde_json::{Value, json};

const POD: &str = "claims-0";

pub(super) const IMPORT_BUSYBOX: &str =
    "set -e; cd $(mktemp -d); chmod 755 .; mkdir -p usr/bin; cp /usr/bin/busybox usr/bin
/usr/bin/busybox --install -s $PWD/usr/bin
tar -c . | /opt/godwit/kubernetes/node image docker.io/library/busybox:1 '{\"Env\":[\"PATH=/usr/bin\"]}'";

/// The sites s2 and s3 are the cluster c2.
#[test]
fn a_successor_has_its_claims_data_or_waits_and_replicas_start_apart() -> Result<()> {
    let mesh = Mesh::of_clusters(3, 1, &[], &Settings::for_tests())?;
    mesh.nodes[1..].iter().try_for_each(|node| node.site().shell(IMPORT_BUSYBOX).map(drop))?;
    replicas_start_apart(&mesh, mesh.node(2))?;
    replicas_avoid_a_full_node(&mesh, mesh.node(2))?;
    data_outlives_its_pods(&mesh)
}

fn inside(node: &Node, script: &str) -> Result<String> {
    Ok(node.site().shell(&format!("godwit exec {POD} -- sh -ec '{script}'"))?.trim().to_owned())
}

fn volumes(node: &Node) -> Result<Vec<Value>> {
    Ok(serde_json::from_value(node.ask::<Value>(&["volume", "list"])?["volumes"].take())?)
}

pub(super) fn apply_journal(home: &Node) -> Result<()> {
    home.site().shell(IMPORT_BUSYBOX)?;
    home.kubectl("create secret generic claims --from-literal password=old")?;
    home.apply(&include_str!("claims.yaml"))
}

pub(super) fn rotate_password(mesh: &Mesh) -> Result<()> {
    has_journal(mesh, "start")?;
    mesh.node(1).kubectl(r#"patch secret claims -p '{"stringData":{"password":"new"}}'"#).map(drop)
}

pub(super) fn old_password_is_reported(mesh: &Mesh) -> Result<()> {
    let (home, problem) = (mesh.node(1), "runs with old values of the Secret claims");
    mesh.has_event(home, POD, problem)?;
    super::refusal(home.show(&["health"]), &format!("the Pod default/{POD} {problem}"))
}

pub(super) fn has_new_password(home: &Node) -> Result<()> {
    let password = inside(home, "echo $password")?;
    ensure!(password == "new", "the password is `{password}`");
    Ok(())
}

fn has_journal(mesh: &Mesh, expected: &str) -> Result<()> {
    mesh.ready_pods(mesh.node(1), "app=claims", 1)?;
    let found = inside(mesh.node(1), "xargs </data/journal")?;
    ensure!(found == expected, "the journal is `{found}`, not `{expected}`");
    Ok(())
}

fn leave(mesh: &Mesh) -> Result<()> {
    ensure!(mesh.migrate(mesh.node(1), POD, Some("s2"))?.state == "done", "{}", mesh.explain());
    ensure!(mesh.node(1).container(POD)?.owner_name == "s2");
    Ok(())
}

/// The successor has what was written up to the Pod's last instruction.
pub(super) fn a_successor_has_the_writes_from_abroad(mesh: &Mesh) -> Result<()> {
    let home = mesh.node(1);
    has_journal(mesh, "start")?;
    leave(mesh)?;
    inside(
        home,
        "cd /data; echo abroad >>journal; head -c 3000000 /dev/urandom >blob; md5sum blob >sum; ln blob twin; mkfifo pipe",
    )?;
    home.kubectl(&format!("delete pod {POD} --timeout 120s"))?;
    has_journal(mesh, "start abroad stop start")?;
    ensure!(inside(home, "cd /data; md5sum -sc sum; stat -c %u:%g blob")? == "1000:2000");
    inside(home, "cd /data; test blob -ef twin; test -p pipe").context("the fetch has lost a hard link or a FIFO")?;
    ensure!(volumes(home)?.iter().all(|volume| volume["site_name"] == home.name.as_str()), "a copy is left abroad");
    Ok(())
}

fn data_outlives_its_pods(mesh: &Mesh) -> Result<()> {
    let (home, other) = (mesh.node(1), mesh.node(2));
    let scale = |replicas: u8| home.kubectl(&format!("scale statefulset claims --replicas {replicas}"));
    apply_journal(home)?;
    a_successor_has_the_writes_from_abroad(mesh)?;

    // A second Pod waits for the first.
    let main =
        json!({ "name": "main", "image": "busybox:1", "volumeMounts": [{ "name": "data", "mountPath": "/data" }] });
    let claim = json!({ "name": "data", "persistentVolumeClaim": { "claimName": "data-claims-0" } });
    home.apply(&mobile("Pod", "rival", json!({ "containers": [main], "volumes": [claim] })))?;
    mesh.has_event(home, "rival", "the Pod claims-0 has it")?;
    home.kubectl("delete pod rival --timeout 120s")?;

    // An outdated copy at home is not used, whether the site with the data is silent or not.
    let copy = volumes(home)?.first().and_then(|it| it["name"].as_str().map(str::to_owned)).context("no volume")?;
    home.say(&["volume", "export", &copy, "--live", "-o", "/tmp/outdated.tar"])?;
    leave(mesh)?;
    scale(0)?;
    mesh.nothing_left(&[home, other])?;
    home.say(&["volume", "import", &copy, "/tmp/outdated.tar", "--site", &home.name])?;
    other.kill()?;
    scale(1)?;
    mesh.has_event(home, POD, "its data was left at s2, which does not answer")?;
    other.start()?;
    mesh.has_event(home, POD, "delete the outdated copy")?;
    home.say(&["volume", "rm", &copy, "--site", &home.name])?;
    has_journal(mesh, "start abroad stop start stop start")?;

    // Deleting the claim deletes its data in the other cluster.
    leave(mesh)?;
    home.kubectl("delete statefulset/claims pvc/data-claims-0 --timeout 120s")?;
    mesh.sees(home, "/api/v1/persistentvolumes", "the volume is deleted", |list| list["items"] == json!([]))?;
    ensure!(volumes(home)?.is_empty(), "{:?}", volumes(home));
    Ok(())
}

/// Needs a cluster of two nodes.
fn replicas_start_apart(mesh: &Mesh, home: &Node) -> Result<()> {
    let main = json!({ "name": "main", "image": "busybox:1", "command": ["sleep", "1d"] });
    let mut deployment =
        mobile("Deployment", "apart", json!({ "containers": [main], "terminationGracePeriodSeconds": 1 }));
    deployment["spec"]["replicas"] = 2.into();
    home.apply(&deployment)?;
    let pods = mesh.ready_pods(home, "app=apart", 2)?;
    let [first, second] =
        [0, 1].map(|index| home.container(pods[index]["metadata"]["name"].as_str().unwrap_or_default()));
    ensure!(first?.owner_name != second?.owner_name, "both replicas are at one node");
    home.kubectl("delete deployment apart")?;
    mesh.nothing_left(&[home])
}

/// An ordinary Pod requests all memory of the node s3.
fn replicas_avoid_a_full_node(mesh: &Mesh, home: &Node) -> Result<()> {
    let requesting = |memory: &Value| {
        let resources = json!({ "requests": { "memory": memory } });
        let main = json!({ "name": "main", "image": "busybox:1", "command": ["sleep", "1d"], "resources": resources });
        json!({ "containers": [main], "terminationGracePeriodSeconds": 1 })
    };
    let mut filler = requesting(&home.api("/api/v1/nodes/s3")?["status"]["allocatable"]["memory"]);
    filler["nodeName"] = "s3".into();
    home.apply(&json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "filler" }, "spec": filler }))?;
    home.wait_for("pod/filler", "condition=Ready")?;
    let mut spec = requesting(&"200Mi".into());
    spec["nodeSelector"]["kubernetes.io/arch"] =
        home.api("/api/v1/nodes/s3")?["status"]["nodeInfo"]["architecture"].take();
    let mut deployment = mobile("Deployment", "large", spec);
    deployment["spec"]["replicas"] = 2.into();
    home.apply(&deployment)?;
    mesh.ready_pods(home, "app=large", 2)?;
    home.kubectl("delete deployment/large pod/filler")?;
    mesh.nothing_left(&[home])
}

/// The sites s2 to s4 are the cluster c2.
#[test]
fn a_claim_keeps_its_data_if_its_pod_is_deleted_during_a_takeover() -> Result<()> {
    let mesh = Mesh::of_clusters(4, 2, &[], &Settings::for_tests())?;
    let (control_plane, lost) = (mesh.node(2), mesh.node(4));
    mesh.node(1).say(&["member", "promote", "--auto"])?;
    mesh.nodes[1..].iter().try_for_each(|node| node.site().shell(IMPORT_BUSYBOX).map(drop))?;
    let claim = json!({ "storageClassName": "godwit", "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } });
    control_plane.apply(
        &json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "data" }, "spec": claim }),
    )?;
    let start = |node: &str, part: &str| {
        let mounts = json!([{ "name": "data", "mountPath": "/data", "subPath": part }]);
        let main = json!({ "name": "main", "image": "busybox:1", "command": ["httpd", "-f"], "volumeMounts": mounts });
        let volumes = json!([{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }]);
        let mut pod =
            mobile("Pod", POD, json!({ "containers": [main], "volumes": volumes, "terminationGracePeriodSeconds": 1 }));
        pod["metadata"]["annotations"] = json!({ "godwit.io/node": node });
        control_plane.apply(&pod)?;
        mesh.ready_pods(control_plane, &format!("app={POD}"), 1)
    };
    let delete = || control_plane.kubectl(&format!("delete pod {POD} --timeout 4m"));
    start("s4", "")?;
    inside(lost, "echo kept >/data/file")?;
    delete()?;

    // The standby can mount a single file only once it has written the volume.
    start("s4", "file")?;
    control_plane.kubectl(&format!("annotate pod {POD} godwit.io/on-site-loss=resume"))?;
    mesh.fresh_standby(control_plane, POD)?;
    lost.power_off()?;
    delete()?;
    lost.power_on()?;
    start("s2", "")?;
    ensure!(inside(control_plane, "cat /data/file")? == "kept");
    Ok(())
}
