//! A mesh whose sites are the nodes of real Kubernetes clusters, and `kubectl` at those sites.

mod stand_in;

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

pub use self::stand_in::{is_ready, mobile, workload_spec};
use crate::application::{self, Recipe};
use crate::artifacts::run;
use crate::genesis::Settings;
use crate::mesh::Load;
use crate::wait::LONG;
use crate::{Mesh, Node, Workload, workload};

impl Node {
    /// Runs `kubectl` with the words of a shell's line.
    ///
    /// # Errors
    /// If it fails.
    pub fn kubectl(&self, line: &str) -> Result<String> {
        self.site().shell(&format!("kubectl {line}"))
    }

    /// The JSON of `kubectl get`.
    ///
    /// # Errors
    /// If it fails.
    pub fn object(&self, what: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.kubectl(&format!("get {what} -o json"))?)?)
    }

    /// Applies YAML or JSON.
    ///
    /// # Errors
    /// If the API server refuses it.
    pub fn apply(&self, objects: &impl ToString) -> Result<()> {
        self.put("/tmp/objects", objects.to_string().as_bytes())?;
        self.kubectl("apply -f /tmp/objects").map(drop)
    }

    /// Kills one of the site's Kubernetes daemons, such as `kubelet`. `Lab::power_on` starts it again.
    ///
    /// # Errors
    /// If it does not run.
    pub fn kill_daemon(&self, name: &str) -> Result<()> {
        self.site().lab().injects_faults();
        let script =
            format!("pid=$(cat /run/kubernetes/{name}); kill -KILL $pid; tail -s 0.01 --pid $pid -f /dev/null");
        self.site().shell(&script).map(drop)
    }

    /// Gives the site's containerd an application's image under a name.
    ///
    /// # Errors
    /// If it cannot be built or imported.
    pub fn import_application(&self, recipe: &Recipe, name: &str) -> Result<()> {
        let mut pack = Command::new("tar");
        pack.args(["--create", "--numeric-owner", "--one-file-system", "--directory"])
            .arg(application::root(recipe.name)?)
            .arg(".");
        let mut pack = pack.stdout(Stdio::piped()).spawn().context("start tar")?;
        let config = json!({ "User": recipe.user, "Cmd": recipe.command }).to_string();
        let mut import = self.site().command("/opt/godwit/kubernetes/node");
        run(import.args(["image", name, &config]).stdin(pack.stdout.take().context("no stdout")?))?;
        ensure!(pack.wait()?.success(), "tar has failed");
        Ok(())
    }
}

/// A `MobilePod` of the test workload.
#[must_use]
pub fn mobile_pod(load: &Load) -> Value {
    let sizes = [
        ("memory-mb", load.memory_mb),
        ("shared-mb", load.shared_mb),
        ("dirty-mb-per-s", load.dirty_mb_s),
        ("layer-mb", load.layer_mb),
    ];
    let args: Vec<String> = sizes.iter().flat_map(|(option, size)| [format!("--{option}"), size.to_string()]).collect();
    let limits = json!({ "cpu": format!("{}m", load.cpu_m), "memory": format!("{}Mi", load.memory_mb + 32) });
    let container =
        json!({ "name": "main", "image": workload::IMAGE, "args": args, "resources": { "limits": limits } });
    json!({
        "apiVersion": "godwit.io/v1alpha1", "kind": "MobilePod", "metadata": { "name": load.name },
        "spec": { "template": { "spec": { "containers": [container] } } },
    })
}

impl Mesh {
    /// A cluster at each site, except that the last `workers` sites are nodes of the cluster before them.
    ///
    /// # Errors
    /// Whatever fails first.
    pub fn of_clusters(sites: usize, workers: usize, options: &[&str], settings: &Settings) -> Result<Self> {
        let workers = workers.to_string();
        let mesh = Self::joined_in_lab(
            &[&["--kubernetes", "--workers", &workers], options].concat(),
            // The tests uncordon nodes, and expect Pods to stay where they have put them.
            &vec![settings.clone().with("return_after_drain", false); sites],
        )?;
        // A site has no systemd, through which godwit would restart containerd.
        for node in &mesh.nodes {
            node.kill_daemon("containerd")?;
            node.site().lab().power_on(node.site())?;
        }
        Ok(mesh)
    }

    /// Applies a `MobilePod` of the test workload at a site, and waits until it answers by way of `gateway`.
    ///
    /// # Errors
    /// If it does not run.
    pub fn apply_workload(&self, node: &Node, gateway: &Node, object: &Value) -> Result<Workload> {
        node.import_workload()?;
        node.apply(object)?;
        let status = self.shows(node, object["metadata"]["name"].as_str().unwrap_or_default(), "state", "Running")?;
        let workload = Workload::at(gateway.site(), status["address"].as_str().unwrap_or_default())?;
        self.until("the workload answers", LONG, |_| workload.count())?;
        Ok(workload)
    }

    /// Waits until a field of a `MobilePod`'s status contains a text, and returns the status.
    ///
    /// # Errors
    /// If it does not in time.
    pub fn shows(&self, node: &Node, name: &str, field: &str, text: &str) -> Result<Value> {
        self.until(&format!("the {field} of {name} has `{text}`"), LONG, |_| {
            let status = node.object(&format!("mobilepod {name}"))?["status"].take();
            ensure!(status[field].as_str().is_some_and(|value| value.contains(text)), "{status}");
            Ok(status)
        })
    }

    /// Waits until the container has one Pod in all clusters, which runs at the ledger's owner. Returns that site and the Pod's name.
    ///
    /// # Errors
    /// If there is another Pod or process of it for long.
    pub fn one_pod(&self, name: &str) -> Result<(Node, String)> {
        self.until("one Pod runs where the ledger says, and no other is left", LONG, |mesh| {
            mesh.agree(&mesh.nodes)?;
            let container = mesh.node(1).container(name)?;
            ensure!(container.offer.is_none() && container.state == "running", "{container:?}");
            let (id, mut found) = (&container.container, None);
            for node in &mesh.nodes {
                let mut pods = node.object(&format!(
                    "pods -A -l godwit.io/container={id} --field-selector spec.nodeName={}",
                    node.name
                ))?;
                let (pods, is_owner) = (pods["items"].take(), node.name == container.owner_name);
                ensure!(pods.as_array().map(Vec::len) == Some(is_owner.into()), "at {}: {pods}", node.name);
                ensure!(
                    node.site().shell(&format!("ls -d /var/lib/godwit/engine/pods/containers/*/{id}")).is_ok()
                        == is_owner
                );
                if is_owner {
                    let status = &pods[0]["status"];
                    ensure!(status["phase"] == "Running" && status["podIP"] == container.address.as_str(), "{status}");
                    ensure!(status["containerStatuses"][0]["restartCount"] == 0, "{status}");
                    found = Some((node.clone(), pods[0]["metadata"]["name"].as_str().unwrap_or_default().to_owned()));
                }
            }
            found.context("no site owns it")
        })
    }
}
