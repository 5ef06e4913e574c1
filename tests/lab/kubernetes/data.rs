//! A stand-in's ConfigMaps and Secrets travel with it, and its account and registry logins stay at home.

use std::fs::File;

use anyhow::{Context, Result, ensure};
use godwit_tests::application::cases::SHELL;
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::kubernetes::{mobile, workload_spec};
use godwit_tests::mesh::Load;
use godwit_tests::{Mesh, workload};
use serde_json::{Value, json};

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The shell holds its script open too.
const SCRIPT: &str =
    "#!/bin/sh\necho \"$1\" >>/tmp/starts\nexec 7</keys/password\ntrap exit TERM\nwhile :; do sleep 0.2; done\n";

#[test]
fn a_pods_values_travel_and_its_credentials_stay_at_home() -> Result<()> {
    let mesh = Mesh::of_clusters(2, 0, &[], &Settings::for_tests())?;
    values_travel(&mesh)?;
    a_pull_secret_opens_its_registry(&mesh)
}

fn scripted_pod() -> Value {
    let field = |name: &str, path: &str| json!({ "name": name, "valueFrom": { "fieldRef": { "fieldPath": path } } });
    let mounts = json!([
        { "name": "scripts", "mountPath": "/scripts/" }, { "name": "keys", "mountPath": "/keys" },
        { "name": "keys", "mountPath": "/scripts/one", "subPath": "password" },
    ]);
    let container = json!({
        "name": "main", "image": "shell:1", "command": ["/scripts/run", "$(NAME):$(password)@$(IP)"],
        "envFrom": [{ "secretRef": { "name": "values" } }], "env": [field("NAME", "metadata.name"), field("IP", "status.podIP")],
        "volumeMounts": mounts,
    });
    let name = json!({ "items": [{ "path": "name", "fieldRef": { "fieldPath": "metadata.name" } }] });
    let volumes = json!([
        { "name": "scripts", "configMap": { "name": "values", "defaultMode": 0o755 } },
        { "name": "keys", "projected": { "defaultMode": 0o400, "sources": [{ "secret": { "name": "values" } }, { "downwardAPI": name }] } },
    ]);
    let user = json!({ "runAsUser": 1000, "fsGroup": 2000 });
    let spec = json!({ "containers": [container], "volumes": volumes, "serviceAccountName": "values", "securityContext": user });
    mobile("Pod", "values", spec)
}

fn values_travel(mesh: &Mesh) -> Result<()> {
    let (home, other) = (mesh.node(1), mesh.node(2));
    home.import_application(&SHELL, "docker.io/library/shell:1")?;
    let account = json!({ "apiVersion": "v1", "kind": "ServiceAccount", "metadata": { "name": "values" } });
    let map =
        json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "values" }, "data": { "run": SCRIPT } });
    home.apply(&json!({ "apiVersion": "v1", "kind": "List", "items": [account, map, scripted_pod()] }))?;
    mesh.has_event(home, "values", "the Secret values does not exist")?;
    home.kubectl("create secret generic values --from-literal password=sesame")?;
    let pod = mesh.ready_pods(home, "app=values", 1)?.remove(0);
    let address = pod["status"]["podIP"].as_str().context("no address")?;

    let look = format!(
        "echo $password; for file in /tmp/starts /scripts/one /keys/name {ACCOUNT}/namespace; do echo $(cat $file); done; \
         if [ -s {ACCOUNT}/token ]; then echo token; else echo none; fi"
    );
    for (from, to, token) in [(home, other, "none"), (other, home, "token")] {
        ensure!(mesh.migrate(from, "values", None)?.state == "done", "{}", mesh.explain());
        let seen = to.show(&["exec", "values", "sh", "-c", &look])?;
        ensure!(
            seen.lines().eq(["sesame", &format!("values:sesame@{address}"), "sesame", "values", "default", token]),
            "{seen}"
        );
        let shown = to.kubectl("get pods,mobilepods,events -o json")? + &to.say(&["inspect", "values"])?;
        ensure!(!shown.contains("sesame") && !shown.contains("c2VzYW1l"), "{shown}");
    }
    home.kubectl("delete pod,secret,configmap,serviceaccount values --timeout 1m")?;
    mesh.nothing_left(&[home, other])?;
    mesh.nodes.iter().try_for_each(|node| node.site().shell(&format!("! grep -rsl sesame {}", node.data())).map(drop))
}

fn a_pull_secret_opens_its_registry(mesh: &Mesh) -> Result<()> {
    let (home, other) = (mesh.node(1), mesh.node(2));
    home.site().lab().add(&["skopeo", "docker-registry", "apache2-utils"])?;
    let image = File::open(workload::build()?.0).context("open the image")?;
    run(home.site().command("sh").args(["-euc", crate::options::REGISTRY]).stdin(image))?;
    let mut spec = workload_spec(&Load::new("private", 4));
    spec["containers"][0]["image"] = json!("localhost:5000/team/counter:1");
    spec["imagePullSecrets"] = json!([{ "name": "private" }]);
    home.apply(&mobile("Pod", "private", spec.clone()))?;
    mesh.has_event(home, "private", "missing or hold no logins: private")?;
    home.kubectl(
        "create secret docker-registry private --docker-server localhost:5000 --docker-username team --docker-password secret",
    )?;
    mesh.ready_pods(home, "app=private", 1)?;
    ensure!(mesh.migrate(home, "private", None)?.state == "done", "{}", mesh.explain());
    other.site().shell(&format!("! grep -rsl dGVhbTpzZWNyZXQ {}", other.data()))?;

    // The node has the image now, and the registry is asked all the same.
    spec["containers"][0]["imagePullPolicy"] = json!("Always");
    spec["imagePullSecrets"] = json!([]);
    home.apply(&mobile("Pod", "stranger", spec))?;
    mesh.has_event(home, "stranger", "cannot pull the image")?;
    home.kubectl("delete pod/private pod/stranger secret/private --grace-period 1 --timeout 1m")?;
    mesh.nothing_left(&[home, other])
}
