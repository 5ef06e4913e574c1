//! No outage gets a stand-in replaced while its containers may run, and its status recovers.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::kubernetes::{is_ready, mobile, workload_spec};
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, Workload};
use serde_json::{Value, json};

const CUT: Duration = Duration::from_secs(600);

/// Longer than the 300 s for which a Pod tolerates an unreachable node by default.
const EVICTION: Duration = Duration::from_secs(320);

/// Longer than the keeper's Lease, and than a node may be silent.
const SILENCE: Duration = Duration::from_secs(60);

/// Between two checks. The lab's own watch finds two copies that run for a shorter time.
const PAUSE: Duration = Duration::from_secs(5);

const VIRTUAL_NODE: &str = "/api/v1/nodes/godwit";
const STAND_INS: &str = "pods?fieldSelector=spec.nodeName=godwit";

fn controller(kind: &str, name: &'static str) -> Value {
    let mut spec = workload_spec(&Load::new(name, 4));
    spec["terminationGracePeriodSeconds"] = 1.into();
    mobile(kind, name, spec)
}

fn text<'a>(object: &'a Value, pointer: &str) -> Result<&'a str> {
    object.pointer(pointer).and_then(Value::as_str).with_context(|| format!("no {pointer} in {object}"))
}

/// The PID namespaces of the test workload at all sites, by the kernel's account.
fn copies(mesh: &Mesh) -> Result<Vec<String>> {
    let script = "grep -slx workload /proc/[0-9]*/comm | sed s,comm,ns/pid, | xargs -r readlink | sort -u";
    let lists = mesh.nodes.iter().map(|node| node.site().shell(script)).collect::<Result<Vec<_>>>()?;
    Ok(lists.iter().flat_map(|list| list.lines()).map(str::to_owned).collect())
}

/// The fields of each stand-in by which its controller decides to replace it.
fn stand_ins(home: &Node) -> Result<Value> {
    let fields = |pod: &Value| {
        let (metadata, phase) = (&pod["metadata"], &pod["status"]["phase"]);
        let has_ended = phase == "Failed" || phase == "Succeeded";
        json!([metadata["name"], metadata["uid"], metadata["deletionTimestamp"].is_null(), has_ended])
    };
    Ok(home.api(STAND_INS)?["items"].as_array().context("no list")?.iter().map(fields).collect())
}

/// Checks for so long that exactly these copies run, and that `also` holds.
fn stays(mesh: &Mesh, length: Duration, running: &[String], also: impl Fn() -> Result<()>) -> Result<()> {
    let end = Instant::now() + length;
    loop {
        let now = copies(mesh)?;
        ensure!(now == running, "the copies were {running:?}, and are {now:?}\n{}", mesh.explain());
        also()?;
        if Instant::now() >= end {
            return Ok(());
        }
        sleep(PAUSE);
    }
}

fn are_unchanged(home: &Node, before: &Value) -> Result<()> {
    let now = stand_ins(home)?;
    ensure!(now == *before, "the stand-ins were {before}, and are {now}");
    Ok(())
}

/// Waits until a stand-in is ready as the same Pod, with its address and no restart.
fn recovers(mesh: &Mesh, home: &Node, before: &Value) -> Result<()> {
    let now = mesh.sees(home, &format!("pods/{}", text(before, "/metadata/name")?), "it is ready again", is_ready)?;
    for field in ["/metadata/uid", "/status/phase", "/status/podIP"] {
        ensure!(text(&now, field)? == text(before, field)?, "{field} has changed: {now}");
    }
    ensure!(now["status"]["containerStatuses"][0]["restartCount"] == 0, "{now}");
    Ok(())
}

#[test]
fn a_long_cut_a_killed_keeper_and_a_dead_api_server_never_make_a_second_copy() -> Result<()> {
    let mesh = Mesh::of_clusters(2, 0, &[], &Settings::for_tests())?;
    let (home, abroad) = (mesh.node(1), mesh.node(2));
    let lab = home.site().lab();
    home.import_workload()?;
    let items =
        [controller("StatefulSet", "away"), controller("StatefulSet", "deleted"), controller("Deployment", "near")];
    home.apply(&json!({ "apiVersion": "v1", "kind": "List", "items": items }))?;
    let pod = |name: &str| anyhow::Ok(mesh.ready_pods(home, &format!("app={name}"), 1)?.remove(0));
    let (away, deleted, near) = (pod("away")?, pod("deleted")?, pod("near")?);
    let mut workloads = Vec::new();
    for pod in [&away, &near] {
        let workload = Workload::at(home.site(), text(pod, "/status/podIP")?)?;
        workloads.push((mesh.until("it answers", LONG, |_| workload.remember())?, workload));
    }
    for name in ["away-0", "deleted-0"] {
        mesh.moves_and_settles(name, "s1", "s2")?;
    }
    let three_copies = || {
        mesh.until("three copies run", LONG, |mesh| {
            let running = copies(mesh)?;
            ensure!(running.len() == 3, "{running:?}");
            Ok(running)
        })
    };
    let running = three_copies()?;

    eprintln!("the clusters are cut apart, and a stand-in is deleted whose container cannot be reached");
    lab.cut(home.site(), abroad.site())?;
    let cut = Instant::now();
    home.kubectl("delete pod deleted-0 --wait=false")?;
    let before = stand_ins(home)?;
    let nothing_changes = |length| stays(&mesh, length, &running, || are_unchanged(home, &before));
    nothing_changes(SILENCE)?;
    mesh.sees(home, "pods/away-0", "the Pod behind the cut is not ready", |pod| !is_ready(pod))?;
    recovers(&mesh, home, &near)?;

    eprintln!("the keeper is killed");
    home.kill()?;
    let evicts = |node: &Value| node["spec"]["taints"].to_string().contains("NoExecute") && !is_ready(node);
    mesh.sees(home, VIRTUAL_NODE, "Kubernetes begins to evict from the virtual Node", evicts)?;
    nothing_changes(EVICTION)?;
    home.start()?;
    mesh.sees(home, VIRTUAL_NODE, "the virtual Node is ready", is_ready)?;
    recovers(&mesh, home, &near)?;
    nothing_changes(CUT.saturating_sub(cut.elapsed()))?;

    eprintln!("the cut ends after {} s", cut.elapsed().as_secs());
    lab.heal()?;
    recovers(&mesh, home, &away)?;
    ensure!(pod("deleted")?["metadata"]["uid"] != deleted["metadata"]["uid"], "the deleted Pod has no successor");

    eprintln!("the home's API server is killed, and a Pod leaves meanwhile");
    let (before, name) = (stand_ins(home)?, text(&near, "/metadata/name")?);
    home.kill_daemon("kube-apiserver")?;
    mesh.moves(name, "s1", "s2")?;
    let running = three_copies()?;
    stays(&mesh, SILENCE, &running, || Ok(()))?;
    lab.power_on(home.site())?;
    mesh.shows(home, name, "node", "s2")?;
    mesh.sees(home, VIRTUAL_NODE, "the virtual Node is ready", is_ready)?;
    for pod in [&away, &near] {
        recovers(&mesh, home, pod)?;
        ensure!(mesh.one_pod(text(pod, "/metadata/name")?)?.0.name == "s2");
    }
    stays(&mesh, PAUSE, &running, || are_unchanged(home, &before))?;
    workloads.iter().try_for_each(|(before, workload)| workload.check(before))
}
