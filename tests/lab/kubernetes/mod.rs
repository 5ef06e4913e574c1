//! Pods move between real Kubernetes clusters, whole and once.

mod access;
mod claims;
mod data;
mod gpus;
mod helm_chart;
mod lifecycle;
mod outages;
mod scheduling;

mod distributions;
mod stand_ins;
mod stateful_set;
mod volumes;

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use godwit_tests::application::Application;
use godwit_tests::application::known::REDIS;
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::Settings;
use godwit_tests::kubernetes::mobile_pod;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::{Value, json};

fn refusal<T: std::fmt::Debug>(result: Result<T>, cause: &str) -> Result<()> {
    let refused = format!("{:#}", result.expect_err(cause));
    ensure!(refused.contains(cause), "expected `{cause}`: {refused}");
    Ok(())
}

/// The sites s2 and s3 are the cluster c2.
#[test]
fn redis_moves_by_auction_by_drain_and_by_a_vehicles_signals_without_a_failed_request() -> Result<()> {
    let mesh = Mesh::of_clusters(3, 1, &[], &Settings::for_tests())?;
    let [home, second, worker] = [1, 2, 3].map(|number| mesh.node(number));
    let car = home.ask::<Value>(&["client", "init", "--key", "/tmp/car.key"])?["client"].take();
    home.import_application(&REDIS, "docker.io/library/redis:7")?;
    let example = std::fs::read_to_string(artifacts::root().join("deploy/examples/kubernetes/redis.yaml"))?;
    home.apply(&example)?;
    mesh.shows(home, "redis", "state", "Running")?;
    let redis = Application::find(&mesh, home, &REDIS, "redis")?;
    let clusters: Value = home.ask(&["clusters"])?;
    ensure!(clusters[1]["name"] == "c2" && clusters[1]["sites"].as_array().map(Vec::len) == Some(2), "{clusters}");

    // One connection goes through the home cluster's Service.
    let service = home.object("service redis")?["spec"]["clusterIP"].as_str().context("no address")?.to_owned();
    run(home.site().lab().backbone("ip").args(["route", "add", &service, "via", &home.site().address()]))?;
    mesh.until("the Service answers", LONG, |_| {
        run(&mut redis.client(&["timeout", "2", "redis-cli", "-h", &service, "PING"]))
    })?;
    let mut client = godwit_tests::application::Client::start(redis.client(&["redis-cli", "-h", &service]))?;
    let connection = client.ask("CLIENT ID")?;
    let (writer, mut load) = (redis.write()?, redis.load()?.context("no benchmark")?);
    let mut arrives = |at: &Node| -> Result<String> {
        let (owner, pod) = mesh.one_pod("redis")?;
        ensure!(owner.name == at.name, "it is at {}, not at {}", owner.name, at.name);
        mesh.shows(home, "redis", "node", &at.name)?;
        ensure!(client.ask("CLIENT ID")? == connection, "the connection through the Service was lost");
        load.goes_on().map(|()| pod)
    };

    ensure!(mesh.migrate(home, "redis", None)?.state == "done", "{}", mesh.explain());
    let guest = mesh.named(&home.container("redis")?.owner_name)?;
    let pod = arrives(guest)?;
    ensure!(guest.kubectl(&format!("logs {pod}"))?.contains("Ready to accept"), "the log has not travelled");
    guest.kubectl(&format!("exec {pod} -- sh -c 'test -d /data/appendonlydir'"))?;
    guest.kubectl(&format!("wait --for=condition=Ready pod/{pod}"))?;
    let table = mesh.shows(guest, "redis", "lastDowntime", "ms").and_then(|_| guest.kubectl("get mobilepods"))?;
    ensure!(["c2", &guest.name, "Running"].iter().all(|word| table.contains(word)), "{table}");
    mesh.until("the steps are Events", LONG, |_| home.kubectl("events --for mobilepod/redis | grep Receipt"))?;

    // The other node of the cluster wins against the empty cluster c1.
    guest.kubectl(&format!("drain {} --timeout 2m", guest.name))?;
    arrives(if guest.name == second.name { worker } else { second })?;
    guest.kubectl(&format!("uncordon {}", guest.name))?;
    let change =
        |spec: Value| home.kubectl(&format!("patch mobilepod redis --type merge -p '{}'", json!({ "spec": spec })));
    change(json!({ "moveTo": "s1" }))?;
    mesh.shows(home, "redis", "node", "s1")?;
    arrives(home)?;
    mesh.until("the guest's object is gone", LONG, |_| refusal(second.object("mobilepod redis"), "NotFound"))?;

    change(json!({ "constraints": { "sites": ["s1", "s3"] }, "moveTo": "s2" }))?;
    mesh.shows(home, "redis", "message", "may not move to s2")?;

    change(json!({ "clients": [car], "constraints": { "sites": ["any"] }, "moveTo": "s1" }))?;
    let heard = |(node, dbm): (&Node, i32)| Ok(format!("{}={dbm}", node.status()?.site));
    let signals = [(home, -110), (second, -90), (worker, -60)].into_iter().map(heard).collect::<Result<Vec<_>>>()?;
    mesh.until("it follows its vehicle", LONG, |_| {
        let mut report = vec!["client", "report", "--key", "/tmp/car.key"];
        report.extend(signals.iter().flat_map(|signal| ["--signal", signal]));
        home.say(&report)?;
        ensure!(home.container("redis")?.owner_name == "s3");
        Ok(())
    })?;
    arrives(worker)?;
    load.finish()?;
    writer.finish()?;
    ensure!(mesh.shows(home, "redis", "state", "Running")?["moves"] == 4);

    home.kubectl("delete mobilepod redis --timeout 1m")?;
    mesh.until("nothing is left in the other cluster", LONG, |_| {
        ensure!(worker.object("pods,mobilepods")?["items"] == json!([]) && home.container("redis").is_err());
        Ok(())
    })
}

/// A shell with every kind of mount.
fn shell(name: &str, script: &str) -> Value {
    let mounts = [("disk", "/disk"), ("memory", "/memory"), ("secret", "/var/run/keys"), ("map", "/settings")];
    let container = json!({
        "name": "main", "image": "shell:1", "command": ["sh", "-c", script], "resources": { "limits": { "cpu": "200m", "memory": "64Mi" } },
        "volumeMounts": mounts.map(|(name, path)| json!({ "name": name, "mountPath": path })),
    });
    let volumes = json!([
        { "name": "disk", "emptyDir": {} }, { "name": "memory", "emptyDir": { "medium": "Memory" } },
        { "name": "secret", "secret": { "secretName": "keys" } }, { "name": "map", "configMap": { "name": "settings" } },
    ]);
    let spec = json!({ "containers": [container], "volumes": volumes, "automountServiceAccountToken": true });
    json!({ "apiVersion": "godwit.io/v1alpha1", "kind": "MobilePod", "metadata": { "name": name }, "spec": { "template": { "spec": spec } } })
}

#[test]
fn files_travel_secrets_are_the_targets_and_what_cannot_move_is_refused_before_the_freeze() -> Result<()> {
    let mesh = Mesh::of_clusters(2, 0, &[], &Settings::for_tests())?;
    let (home, target) = (mesh.node(1), mesh.node(2));
    home.import_application(&godwit_tests::application::cases::SHELL, "docker.io/library/shell:1")?;
    home.kubectl("create secret generic keys --from-literal key=of-c1")?;
    mesh.nodes
        .iter()
        .try_for_each(|node| node.kubectl("create configmap settings --from-literal mode=fast").map(drop))?;
    let script = "echo started; for at in /tmp /disk /memory /dev/shm; do echo kept >>$at/mark; done; \
        until [ -e /memory/crash ]; do if [ -e /memory/hold ]; then exec 7</settings/mode; else exec 7<&-; fi; sleep 0.2; done; \
        rm /memory/crash; exit 3";
    let object = shell("files", script);

    let with = |path: &str, key: &str, value: Value| {
        let mut changed = shell("refused", script);
        changed.pointer_mut(&format!("/spec/template/spec{path}")).expect("a field")[key] = value;
        home.apply(&changed)
    };
    refusal(with("/volumes/0", "hostPath", json!({ "path": "/" })), "hostPath cannot move")?;
    refusal(with("", "hostNetwork", json!(true)), "hostNetwork cannot move")?;
    with("/containers/0", "securityContext", json!({ "privileged": true }))?;
    mesh.shows(home, "refused", "message", "securityContext.privileged cannot move")?;
    home.kubectl("delete mobilepod refused --timeout 1m")?;
    refusal(home.say(&["deploy", "shell:1"]), "runs only MobilePods")?;
    // A Pod of the RuntimeClass that names a directory of the host.
    let spec = json!({ "runtimeClassName": "godwit", "containers": [{ "name": "main", "image": "shell:1" }] });
    let metadata = json!({ "name": "stranger", "annotations": { "org.godwit.handoff": "/tmp/chosen" } });
    home.apply(&json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec }))?;
    mesh.until("the stranger is refused", LONG, |_| {
        home.kubectl("events --for pod/stranger | grep 'apply a MobilePod'")
    })?;
    home.kubectl("delete pod stranger --force").and_then(|_| home.site().shell("test ! -e /tmp/chosen"))?;

    home.apply(&object)?;
    mesh.shows(home, "files", "state", "Running")?;
    let inside = |script: &str| {
        let (node, pod) = mesh.one_pod("files")?;
        node.kubectl(&format!("exec {pod} -- sh -c '{script}'"))
            .map(|said| said.split_whitespace().collect::<Vec<_>>().join(" "))
    };
    let declined = |cause: &str| {
        let offer = mesh.migrate(home, "files", Some("s2"))?;
        let steps = home.show(&["timeline", &offer.offer])?;
        ensure!(offer.state == "ended" && steps.contains(cause) && !steps.contains("freeze"), "{steps}");
        Ok(())
    };
    declined("`guest_pod_fields` lacks `configMap`")?;
    target.stop()?;
    target.run_with(vec!["--set".into(), r#"guest_pod_fields=["configMap", "secret", "serviceAccount"]"#.into()]);
    target.start()?;
    mesh.until("all sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    mesh.until("the target has measured itself", LONG, |_| {
        let sites: Vec<Value> = target.ask(&["sites"])?;
        ensure!(sites.iter().any(|site| site["local"] == true && site["capacity"]["accepting"] == true));
        Ok(())
    })?;
    declined("lacks the Secret default/keys")?;
    target.kubectl("create secret generic keys --from-literal key=of-c2")?;
    inside("touch /memory/hold; sleep 1")?;
    refusal(home.show(&["check", "files"]), "a file of a ConfigMap or Secret")?;
    inside("rm /memory/hold")?;

    mesh.moves("files", "s1", "s2")?;
    let marks = "cat /tmp/mark /disk/mark /memory/mark /dev/shm/mark";
    ensure!(inside(&format!("{marks} /var/run/keys/key /proc/sys/net/mptcp/enabled"))? == "kept kept kept kept of-c20");
    let authority = target.site().shell("cat /etc/kubernetes/pki/ca.crt")?;
    ensure!(
        inside("cat /var/run/secrets/kubernetes.io/serviceaccount/ca.crt")?.split(' ').eq(authority.split_whitespace())
    );
    let quotas =
        "find /sys/fs/cgroup/ -path '*kubepods*/pod*' '(' -name cpu.cfs_quota_us -o -name cpu.max ')' -exec cat {} +";
    ensure!(
        target.site().shell(quotas)?.matches("20000").count() == 2,
        "the Pod's or the container's CPU limit is lost"
    );

    // The site starts it again in a new Pod, with its files.
    drop(inside("touch /memory/crash"));
    mesh.until("it has restarted", LONG, |_| {
        ensure!(home.line("files")?["restarts"] == 1 && home.show(&["logs", "files"])? == "started\nstarted\n");
        Ok(())
    })?;
    ensure!(inside("cat /tmp/mark /disk/mark /dev/shm/mark")? == "kept kept kept kept kept");
    ensure!(inside("cat /memory/mark")? == "kept kept", "the restart has emptied the emptyDir in memory");
    target.kubectl("delete mobilepod files --timeout 1m")?;
    mesh.shows(home, "files", "state", "Removed")?;

    target.stop()?;
    target.say(&["teardown"])?;
    target
        .site()
        .shell("! grep godwit /etc/containerd/config.toml && test ! -e /etc/cni/godwit.d && containerd config dump")
        .map(drop)
}

#[test]
fn every_mode_moves_a_pod_and_a_killed_daemon_leaves_one_copy_and_no_stray_pod() -> Result<()> {
    let mesh = Mesh::of_clusters(2, 0, &["--rate", "200mbit"], &Settings::impatient())?;
    let home = mesh.node(1);
    for mode in ["hybrid", "post-copy", "stop-and-copy"] {
        let mut object = mobile_pod(&Load { layer_mb: 2, ..Load::new(mode, 8) });
        object["spec"]["mode"] = mode.into();
        let workload = mesh.apply_workload(home, home, &object)?;
        let (before, probe) = (workload.remember()?, workload.probe()?);
        mesh.moves(mode, "s1", "s2")?;
        probe.finish()?.is_whole().and_then(|()| workload.check(&before)).with_context(|| mode)?;
        home.kubectl(&format!("delete mobilepod {mode} --timeout 1m"))?;
    }

    let workload = mesh.apply_workload(home, home, &mobile_pod(&Load::new("counter", 64)))?;
    let before = workload.remember()?;
    for victim in ["kubelet", "containerd", "kube-apiserver", "godwit"] {
        for at_source in [true, false] {
            let source = mesh.one_pod("counter")?.0;
            let target = mesh.bystander(&[&source]);
            let node = if at_source { &source } else { target };
            eprintln!("{victim} is killed at {}, during a move to {}", node.name, target.name);
            let offer = mesh.offer(&source, "counter", Some(&target.name))?;
            // The memory is on its way once the target's Pod has started.
            let waits = format!("ls /run/godwit/pods/{}", offer.container);
            mesh.until("the target has its Pod", LONG, |_| target.site().shell(&waits))?;
            if victim == "godwit" {
                node.kill()?
            } else {
                node.kill_daemon(victim)?
            }
            sleep(Duration::from_secs(5));
            if victim == "godwit" {
                node.start()?
            } else {
                node.site().lab().power_on(node.site())?
            }
            let ended = mesh.ended(&source, &offer.offer)?;
            ensure!(victim == "godwit" || ended.state == "done", "the move has needed {victim}: {ended:?}");
            mesh.one_pod("counter")?;
            mesh.until("it is whole", LONG, |_| workload.check(&before))?;
        }
    }
    Ok(())
}

#[test]
fn a_target_may_take_longer_than_the_kubelet_waits_for_a_start() -> Result<()> {
    // 160 MiB take 134 s.
    let mesh = Mesh::of_clusters(2, 0, &["--rate", "10mbit"], &Settings::for_tests().with("slowest_link_mbit", 1))?;
    let (home, target) = (mesh.node(1), mesh.node(2));
    let workload = mesh.apply_workload(home, home, &mobile_pod(&Load { shared_mb: 0, ..Load::new("counter", 160) }))?;
    let (before, offer) = (workload.remember()?, mesh.offer(home, "counter", Some("s2"))?);
    mesh.until("the target has its Pod", LONG, |_| {
        target.site().shell(&format!("ls /run/godwit/pods/{}", offer.container))
    })?;
    // CRIU hangs if packets on the waiting Pod's loopback interface are held.
    let holder = format!("$(jq .init_process_pid /run/godwit/pods/{}/state.json)", offer.container);
    refusal(target.site().shell(&format!("nsenter -n -t {holder} curl -sS -m 2 http://127.0.0.1:9/")), "(7)")?;
    sleep(Duration::from_secs(125));
    ensure!(home.container("counter")?.owner_name == "s1", "the move was too fast for this test");
    ensure!(mesh.ended(home, &offer.offer)?.state == "done", "{}", mesh.explain());
    ensure!(mesh.one_pod("counter")?.0.name == "s2");
    workload.check(&before)
}

#[test]
fn a_protected_pod_resumes_at_its_standby_when_its_node_loses_power() -> Result<()> {
    let mesh = Mesh::of_clusters(4, 2, &[], &Settings::for_tests())?;
    let (control_plane, lost) = (mesh.node(2), mesh.node(4));
    mesh.node(1).say(&["member", "promote", "--auto"])?;
    let mut object = mobile_pod(&Load::new("counter", 8));
    (object["spec"]["node"], object["spec"]["onSiteLoss"]) = ("s4".into(), "resume".into());
    let workload = mesh.apply_workload(lost, control_plane, &object)?;
    workload.acknowledge(7)?;
    let (before, standby) = (workload.remember()?, mesh.fresh_standby(control_plane, "counter")?);

    lost.power_off()?;
    mesh.taken_over(&standby, "counter")?;
    mesh.until("it answers", LONG, |_| workload.count())?;
    workload.check(&before)?;
    lost.power_on()?;
    ensure!(mesh.one_pod("counter")?.0.name == standby.name);
    mesh.shows(control_plane, "counter", "node", &standby.name).map(drop)
}

#[test]
fn an_object_gets_no_other_objects_container_and_a_guest_joins_only_services_that_ask_for_it() -> Result<()> {
    let settings = Settings::for_tests().with("guest_namespaces", r#"["prod"]"#);
    let mesh = Mesh::of_clusters(2, 0, &[], &settings)?;
    let (home, host) = (mesh.node(1), mesh.node(2));
    for node in &mesh.nodes {
        node.kubectl("create namespace prod")?;
        let chart = "godwit /opt/godwit/kubernetes/chart --namespace kube-system";
        node.site().shell(&format!("helm upgrade {chart} --reuse-values --set 'namespaces={{default,prod}}'"))?;
    }
    home.import_workload()?;
    let object = |metadata: Value| {
        let mut object = mobile_pod(&Load::new("db", 8));
        object["spec"]["template"]["metadata"] = json!({ "labels": { "app": "db" } });
        object["metadata"] = metadata;
        object
    };
    home.apply(&object(json!({ "name": "db", "namespace": "prod" })))?;
    let victim = mesh.shows(home, "db -n prod", "state", "Running")?;
    let mut faults = Vec::new();
    let mut is_refused = |node: &Node, name: &str| {
        // Refused or Running, and not Pending.
        let status = mesh.shows(node, name, "state", "R")?;
        faults.extend((!status["container"].is_null()).then(|| format!("{name} has the container at {}", node.name)));
        anyhow::Ok(())
    };
    let forged = |name: &str, node: &Node| {
        let labels = json!({ "godwit.io/container": victim["container"], "godwit.io/guest-of": node.name });
        node.apply(&object(json!({ "name": name, "labels": labels, "finalizers": ["godwit.io/container"] })))
    };
    home.apply(&object(json!({ "name": "db.prod" }))).and_then(|()| is_refused(home, "db.prod"))?;
    forged("forged", home).and_then(|()| is_refused(home, "forged"))?;

    for (name, label) in [("own", "app"), ("guests", "guest.godwit.io/app")] {
        let spec = json!({ "selector": { label: "db" }, "ports": [{ "port": 80 }] });
        let metadata = json!({ "name": name, "namespace": "prod" });
        host.apply(&json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec }))?;
    }
    mesh.moves("db.prod", "s1", "s2")?;
    mesh.shows(host, "db -n prod", "node", "s2")?;
    forged("db.prod", host).and_then(|()| is_refused(host, "db.prod"))?;
    let slices = format!("get endpointslices -n prod | grep -F {}", victim["address"]);
    let joined = mesh.until("a Service has the guest", LONG, |_| host.kubectl(&slices))?;
    faults.extend(joined.contains("own-").then(|| "the guest is in the host's own Service".to_owned()));
    ensure!(faults.is_empty(), "{}", faults.join("; "));

    // A status that records another object's container is corrected, and the true object's holds after a restart.
    home.stop()?;
    let adopted = json!({ "status": { "container": victim["container"], "state": "Running" } });
    home.kubectl(&format!("patch mobilepod db.prod --subresource status --type merge -p '{adopted}'"))?;
    home.start()?;
    ensure!(mesh.shows(home, "db.prod", "state", "Refused")?["container"].is_null());
    for node in &mesh.nodes {
        node.kubectl("delete mobilepods --all -n default --timeout 1m")?;
    }
    ensure!(mesh.one_pod("db.prod")?.0.name == "s2");
    host.kubectl("delete mobilepod db -n prod --timeout 1m")?;
    mesh.shows(home, "db -n prod", "state", "Removed").map(drop)
}
