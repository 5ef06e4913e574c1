//! Ordinary workloads of the RuntimeClass `godwit-mobile`, and waits that do not start `kubectl` again and again.

use std::fs::File;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::mobile_pod;
use crate::artifacts::run;
use crate::mesh::Load;
use crate::wait::LONG;
use crate::{Mesh, Node, workload};

/// Between two requests to an API server.
const PAUSE: Duration = Duration::from_millis(400);

/// The Pod spec of the test workload.
#[must_use]
pub fn workload_spec(load: &Load) -> Value {
    let mut spec = mobile_pod(load)["spec"]["template"]["spec"].take();
    spec["containers"][0]["imagePullPolicy"] = "IfNotPresent".into();
    spec
}

/// A Pod, Deployment, `StatefulSet` or Job whose one Pod has this spec, the label `app: NAME` and the class `godwit-mobile`.
#[must_use]
pub fn mobile(kind: &str, name: &str, mut spec: Value) -> Value {
    spec["runtimeClassName"] = "godwit-mobile".into();
    let labels = json!({ "app": name });
    let template = json!({ "metadata": { "labels": labels }, "spec": spec });
    let (version, spec) = match kind {
        "Pod" => ("v1", spec),
        "Job" => ("batch/v1", json!({ "template": template })),
        _ => ("apps/v1", json!({ "selector": { "matchLabels": labels }, "template": template })),
    };
    json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name, "labels": labels }, "spec": spec })
}

/// Whether a Pod or Node has the condition `Ready`.
#[must_use]
pub fn is_ready(object: &Value) -> bool {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

impl Node {
    /// Reads from the API server of this site with `curl`, which starts faster than `kubectl`.
    /// A path without a leading slash, such as `pods/web-0`, is of the core group in the namespace `default`.
    ///
    /// # Errors
    /// If the site has no control plane, or the request fails.
    pub fn api(&self, path: &str) -> Result<Value> {
        let base = if path.starts_with('/') { "" } else { "/api/v1/namespaces/default/" };
        let curl = "cd /etc/kubernetes/pki && curl -fsS -m 20 --cacert ca.crt --cert admin.crt --key admin.key";
        let answer = self.site().shell(&format!("{curl} 'https://{}:6443{base}{path}'", self.site().address()))?;
        Ok(serde_json::from_str(&answer)?)
    }

    /// Runs `kubectl wait WHAT --for CONDITION`.
    ///
    /// # Errors
    /// If the object does not exist, or does not meet the condition in time.
    pub fn wait_for(&self, what: &str, condition: &str) -> Result<()> {
        self.kubectl(&format!("wait {what} --for '{condition}' --timeout {}s", LONG.as_secs())).map(drop)
    }

    /// Gives the site's containerd the image of the test workload.
    ///
    /// # Errors
    /// If it cannot be built or imported.
    pub fn import_workload(&self) -> Result<()> {
        let image = File::open(workload::build()?.0).context("open the image")?;
        run(self.site().command("ctr").args(["-n", "k8s.io", "images", "import", "-"]).stdin(image)).map(drop)
    }
}

impl Mesh {
    /// Waits until the object or list at a path of [`Node::api`] passes a check, and returns it.
    ///
    /// # Errors
    /// If it does not in time.
    pub fn sees(&self, node: &Node, path: &str, what: &str, check: impl Fn(&Value) -> bool) -> Result<Value> {
        self.until(what, LONG, |_| {
            let checked = node.api(path).and_then(|found| {
                ensure!(check(&found), "{path}: {}", summary(&found));
                Ok(found)
            });
            checked.inspect_err(|_| sleep(PAUSE))
        })
    }

    /// Waits until a label selector matches exactly so many Pods, all of them ready and none being deleted.
    ///
    /// # Errors
    /// If it does not in time.
    pub fn ready_pods(&self, node: &Node, selector: &str, count: usize) -> Result<Vec<Value>> {
        let serves = |pod: &Value| is_ready(pod) && pod["metadata"]["deletionTimestamp"].is_null();
        let all_serve = |list: &Value| items(list).len() == count && items(list).iter().all(serves);
        let what = format!("{count} Pods with {selector} are ready");
        Ok(items(&self.sees(node, &format!("pods?labelSelector={selector}"), &what, all_serve)?).to_vec())
    }

    /// Waits until an object has an Event whose message contains a text.
    ///
    /// # Errors
    /// If it has none in time.
    pub fn has_event(&self, node: &Node, object: &str, text: &str) -> Result<()> {
        let says = |event: &Value| event["message"].as_str().is_some_and(|message| message.contains(text));
        let path = format!("events?fieldSelector=involvedObject.name={object}");
        self.sees(node, &path, &format!("an Event says `{text}`"), |list| items(list).iter().any(says)).map(drop)
    }

    /// Waits until these control planes have no Pod and no `MobilePod` in `default`.
    ///
    /// # Errors
    /// If one is left for long.
    pub fn nothing_left(&self, nodes: &[&Node]) -> Result<()> {
        for node in nodes {
            for path in ["pods", "/apis/godwit.io/v1alpha1/namespaces/default/mobilepods"] {
                self.sees(node, path, &format!("nothing is left at {}", node.name), |list| items(list).is_empty())?;
            }
        }
        Ok(())
    }
}

fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map(Vec::as_slice).unwrap_or_default()
}

/// The name and the status or message of an object, or of each in a list.
fn summary(found: &Value) -> Value {
    match found["items"].as_array() {
        Some(items) => items.iter().map(summary).collect(),
        None => json!([found["metadata"]["name"], found.get("status").unwrap_or(&found["message"])]),
    }
}
