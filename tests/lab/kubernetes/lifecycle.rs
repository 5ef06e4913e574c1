//! A Pod's site runs its init containers, sidecars, probes and hooks, and ends Jobs with their exit codes.

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;
use godwit_tests::kubernetes::{is_ready, mobile};
use serde_json::{Value, json};

use super::claims::IMPORT_BUSYBOX;

const POD: &str = "pods/lifecycle";

#[test]
fn init_containers_probes_and_hooks_run_at_starts_and_stops_and_not_in_a_live_move() -> Result<()> {
    let mesh = Mesh::of_clusters(2, 0, &[], &Settings::for_tests())?;
    mesh.node(1).site().shell(IMPORT_BUSYBOX)?;
    a_live_move_repeats_nothing(&mesh)?;
    a_stateless_move_repeats_the_init_container(&mesh)?;
    jobs_end_with_their_exit_codes(&mesh)?;
    a_mistyped_command_follows_the_restart_policy(&mesh)?;
    a_sleep_outlasts_its_moves(&mesh)?;
    mesh.nothing_left(&[mesh.node(1), mesh.node(2)])
}

/// The sites s2 to s4 are the cluster c2.
#[test]
fn a_reboot_and_a_takeover_by_restart_repeat_the_init_container() -> Result<()> {
    let mesh = Mesh::of_clusters(4, 2, &[], &Settings::for_tests())?;
    let (control_plane, lost) = (mesh.node(2), mesh.node(4));
    let has_restarts = |count: u32| {
        let runs = |pod: &Value| is_ready(pod) && main_status(pod)["restartCount"] == count;
        mesh.sees(control_plane, "pods/cold", &format!("it runs after {count} restarts"), runs)
    };
    mesh.node(1).say(&["member", "promote", "--auto"])?;
    lost.site().shell(IMPORT_BUSYBOX)?;
    control_plane.apply(&cold_pod(json!({ "godwit.io/node": "s4" })))?;
    has_restarts(0)?;
    lost.power_off()?;
    lost.power_on()?;
    has_restarts(1)?;

    control_plane.kubectl("annotate pod cold godwit.io/on-site-loss=restart")?;
    let standby = mesh.fresh_standby(control_plane, "cold")?;
    lost.power_off()?;
    mesh.taken_over(&standby, "cold")?;
    lost.power_on()?;
    has_restarts(2)?;
    let seen = standby.show(&["exec", "cold", "--", "cat", "/seen"])?;
    ensure!(seen.trim() == "init init init", "{seen}");
    Ok(())
}

fn main_status(pod: &Value) -> &Value {
    &pod["status"]["containerStatuses"][0]
}

fn exit_code(status: &Value) -> &Value {
    &status["state"]["terminated"]["exitCode"]
}

fn shell(name: &str, script: &str) -> Value {
    let mounts = json!([{ "name": "data", "mountPath": "/data" }]);
    json!({ "name": name, "image": "busybox:1", "command": ["sh", "-c", script], "volumeMounts": mounts })
}

fn spec(policy: &str, init: &[Value], main: &str) -> Value {
    json!({
        "restartPolicy": policy,
        "terminationGracePeriodSeconds": 1,
        "initContainers": init,
        "containers": [shell("main", main)],
        "volumes": [{ "name": "data", "emptyDir": {} }],
    })
}

/// A Pod whose main container notes in `/seen` how often the init container had run before it.
fn cold_pod(annotations: Value) -> Value {
    let init = [shell("init", "echo init >>/data/steps; sync /data/steps")];
    let main = "trap exit TERM; xargs </data/steps >/seen; while :; do sleep 1d & wait; done";
    let mut pod = mobile("Pod", "cold", spec("Always", &init, main));
    pod["metadata"]["annotations"] = annotations;
    pod
}

fn a_live_move_repeats_nothing(mesh: &Mesh) -> Result<()> {
    let home = mesh.node(1);
    let exec = |script: &str| home.show(&["exec", "lifecycle", "--", "sh", "-c", script]);
    home.apply(&include_str!("lifecycle.yaml"))?;
    mesh.sees(home, POD, "the Pod is ready", is_ready)?;
    exec("rm /data/alive")?;
    let has_restarted = |pod: &Value| is_ready(pod) && main_status(pod)["restartCount"] == 1;
    let before = mesh.sees(home, POD, "the liveness probe restarts it", has_restarted)?;

    ensure!(mesh.migrate(home, "lifecycle", None)?.state == "done", "{}", mesh.explain());
    mesh.shows(home, "lifecycle", "node", "s2")?;
    let (steps, after) = (exec("xargs </data/steps")?, home.api(POD)?);
    ensure!(steps.trim() == "init side post pre term post", "{steps}");
    // The conditions have the times of their last changes.
    ensure!(after["status"] == before["status"], "{} became {}", before["status"], after["status"]);
    exec("rm /data/ready")?;
    let unready = mesh.sees(home, POD, "the other site probes it", |pod| !is_ready(pod))?;
    let main = main_status(&unready);
    ensure!(main["restartCount"] == 1 && main["lastState"]["terminated"]["exitCode"] == 5, "{main}");

    home.kubectl("delete pod lifecycle --wait=false")?;
    let ended = mesh.sees(home, POD, "the Pod has ended", |pod| pod["status"]["phase"] == "Failed")?;
    let codes = [main_status(&ended), &ended["status"]["initContainerStatuses"][1]].map(exit_code);
    ensure!(codes.iter().all(|code| **code == 8), "the hook, the signal, and then the sidecar: {}", ended["status"]);
    home.kubectl(r#"patch pod lifecycle --type json -p '[{"op":"remove","path":"/metadata/finalizers/0"}]'"#).map(drop)
}

fn a_stateless_move_repeats_the_init_container(mesh: &Mesh) -> Result<()> {
    let home = mesh.node(1);
    home.apply(&cold_pod(json!({ "godwit.io/mode": "restart" })))?;
    mesh.sees(home, "pods/cold", "the Pod is ready", is_ready)?;
    ensure!(mesh.migrate(home, "cold", None)?.state == "done", "{}", mesh.explain());
    mesh.sees(home, "pods/cold", "it runs again", |pod| is_ready(pod) && main_status(pod)["restartCount"] == 1)?;
    ensure!(home.show(&["exec", "cold", "--", "cat", "/seen"])?.trim() == "init");
    home.kubectl("delete pod cold --wait=false").map(drop)
}

fn jobs_end_with_their_exit_codes(mesh: &Mesh) -> Result<()> {
    let (home, mut sidecar) = (mesh.node(1), shell("side", "sleep 1d"));
    sidecar["restartPolicy"] = "Always".into();
    let second_try = "test -e /data/tried || { touch /data/tried; exit 1; }";
    let jobs = [
        ("retried", spec("OnFailure", &[sidecar], second_try), "Complete", "containerStatuses", 0),
        ("failing", spec("Never", &[], "exit 7"), "Failed", "containerStatuses", 7),
        ("stuck", spec("Never", &[shell("init", "exit 3")], "true"), "Failed", "initContainerStatuses", 3),
    ];
    for (name, spec, .., code) in &jobs {
        let mut job = mobile("Job", name, spec.clone());
        job["spec"]["backoffLimit"] = json!(if *code == 0 { 3 } else { 0 });
        home.apply(&job)?;
    }
    for (name, _, condition, statuses, code) in jobs {
        home.wait_for(&format!("job/{name}"), &format!("condition={condition}"))?;
        let pods = home.api(&format!("pods?labelSelector=app={name}"))?;
        let status = &pods["items"][0]["status"][statuses][0];
        ensure!(*exit_code(status) == code && status["restartCount"] == i32::from(code == 0), "{name}: {status}");
    }
    home.kubectl("delete job retried failing stuck").map(drop)
}

fn a_mistyped_command_follows_the_restart_policy(mesh: &Mesh) -> Result<()> {
    let home = mesh.node(1);
    let mistyped = |policy| {
        let mut spec = spec(policy, &[], "");
        spec["containers"][0]["command"] = json!(["slep", "1d"]);
        spec
    };
    let mut job = mobile("Job", "once", mistyped("Never"));
    job["spec"]["backoffLimit"] = 0.into();
    home.apply(&job)?;
    home.apply(&mobile("Pod", "again", mistyped("Always")))?;
    home.wait_for("job/once", "condition=Failed")?;
    let pods = home.api("pods?labelSelector=app=once")?;
    let end = &main_status(&pods["items"][0])["state"]["terminated"];
    ensure!(
        end["reason"] == "StartError" && end["exitCode"] == 128 && end["message"].to_string().contains("slep"),
        "{end}"
    );
    mesh.sees(home, "pods/again", "it is restarted", |pod| {
        let main = main_status(pod);
        main["restartCount"].as_u64() > Some(0) && main["lastState"]["terminated"]["reason"] == "StartError"
    })?;
    home.kubectl("delete job/once pod/again").map(drop)
}

/// `BusyBox`'s `sleep` exits if its system call is interrupted.
fn a_sleep_outlasts_its_moves(mesh: &Mesh) -> Result<()> {
    let home = mesh.node(1);
    home.apply(&mobile("Pod", "asleep", spec("Never", &[], "sleep 3600 & wait $!")))?;
    mesh.sees(home, "pods/asleep", "the Pod is ready", is_ready)?;
    mesh.moves_and_settles("asleep", "s1", "s2")?;
    mesh.moves_and_settles("asleep", "s2", "s1")?;
    home.show(&["exec", "asleep", "--", "pidof", "sleep"])?;
    home.kubectl("delete pod asleep").map(drop)
}
