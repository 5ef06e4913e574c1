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
    mesh.nodes.iter().try_for_each(|node| node.site().shell(IMPORT_BUSYBOX).map(drop))?;
    replicas_start_apart(&mesh, mesh.node(2))?;
    data_outlives_its_pods(&mesh)
}

fn inside(node: &Node, script: &str) -> Result<String> {
    Ok(node.site().shell(&format!("godwit exec {POD} -- sh -ec '{script}'"))?.trim().to_owned())
}

fn volumes(node: &Node) -> Result<Vec<Value>> {
    Ok(serde_json::from_value(node.ask::<Value>(&["volume", "list"])?["volumes"].take())?)
}

fn data_outlives_its_pods(mesh: &Mesh) -> Result<()> {
    let (home, other) = (mesh.node(1), mesh.node(2));
    let has_journal = |expected: &str| -> Result<()> {
        mesh.ready_pods(home, "app=claims", 1)?;
        let found = inside(home, "xargs </data/journal")?;
        ensure!(found == expected, "the journal is `{found}`, not `{expected}`");
        Ok(())
    };
    let leave = || -> Result<()> {
        ensure!(mesh.migrate(home, POD, Some(&other.name))?.state == "done", "{}", mesh.explain());
        ensure!(home.container(POD)?.owner_name == other.name);
        Ok(())
    };
    let scale = |replicas: u8| home.kubectl(&format!("scale statefulset claims --replicas {replicas}"));
    home.apply(&include_str!("claims.yaml"))?;
    has_journal("start")?;

    // The successor has what was written abroad, up to the Pod's last instruction.
    leave()?;
    inside(home, "cd /data; echo abroad >>journal; head -c 3000000 /dev/urandom >blob; md5sum blob >sum")?;
    home.kubectl(&format!("delete pod {POD} --timeout 120s"))?;
    has_journal("start abroad stop start")?;
    ensure!(inside(home, "cd /data; md5sum -sc sum; stat -c %u:%g blob")? == "1000:2000");
    ensure!(volumes(home)?.iter().all(|volume| volume["site_name"] == home.name.as_str()), "a copy is left abroad");

    // A second Pod waits for the first.
    let main =
        json!({ "name": "main", "image": "busybox:1", "volumeMounts": [{ "name": "data", "mountPath": "/data" }] });
    let claim = json!({ "name": "data", "persistentVolumeClaim": { "claimName": "data-claims-0" } });
    home.apply(&mobile("Pod", "rival", json!({ "containers": [main], "volumes": [claim] })))?;
    mesh.has_event(home, "rival", "the Pod claims-0 has it")?;
    home.kubectl("delete pod rival --timeout 120s")?;

    // An outdated copy at home is not used, whether the site with the data is silent or not.
    let copy = volumes(home)?.first().and_then(|it| it["name"].as_str().map(str::to_owned)).context("no volume")?;
    home.say(&["volume", "export", &copy, "-o", "/tmp/outdated.tar"])?;
    leave()?;
    scale(0)?;
    mesh.nothing_left(&[home, other])?;
    home.say(&["volume", "import", &copy, "/tmp/outdated.tar", "--site", &home.name])?;
    other.kill()?;
    scale(1)?;
    mesh.has_event(home, POD, "its data was left at s2, which does not answer")?;
    other.start()?;
    mesh.has_event(home, POD, "delete the outdated copy")?;
    home.say(&["volume", "rm", &copy, "--site", &home.name])?;
    has_journal("start abroad stop start stop start")?;

    // Deleting the claim deletes its data in the other cluster.
    leave()?;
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
