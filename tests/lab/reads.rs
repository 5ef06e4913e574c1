//! A tenant uploads an image, and the dashboard's routes follow its container through a move.

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, workload};
use serde_json::{Value, json};

const URL: &str = "http://127.0.0.1:4180";

/// A deployer of a tenant, at one site.
struct Deployer<'a> {
    node: &'a Node,
    token: String,
}

impl<'a> Deployer<'a> {
    fn of(tenant: &str, node: &'a Node) -> Result<Self> {
        node.post("/v1/tenants", &json!({ "name": tenant }).to_string())?;
        node.post("/v1/users", &json!({ "name": tenant, "role": "deployer", "tenant": tenant }).to_string())?;
        let token = node.post("/v1/tokens", &json!({ "label": "test", "user": tenant }).to_string())?;
        Ok(Self { node, token: token["secret"].as_str().context("no token")?.to_owned() })
    }

    fn ask(&self, arguments: &[&str]) -> Result<Value> {
        let mut command = self.node.command("env");
        command.arg(format!("GODWIT_API_TOKEN={}", self.token)).args(["godwit", "--api", URL, "--json"]);
        Ok(serde_json::from_str(&run(command.args(arguments))?)?)
    }

    fn get(&self, path: &str) -> Result<Value> {
        let header = format!("authorization: Bearer {}", self.token);
        Ok(serde_json::from_str(&run(self.node.command("curl").args([
            "-fsS",
            "-H",
            &header,
            &format!("{URL}{path}"),
        ]))?)?)
    }
}

fn upload_deploy_and_move(options: &[&str], settings: Settings) -> Result<()> {
    let mesh = Mesh::in_lab(2, options, &settings.with("api_listen", "127.0.0.1:4180"))?;
    let home = mesh.node(1);
    let (acme, other) = (Deployer::of("acme", home)?, Deployer::of("other", home)?);
    home.put("/tmp/image.tar", &std::fs::read(workload::build()?.0)?)?;
    home.site().shell("gzip -1 /tmp/image.tar")?;
    let image = acme.ask(&["load", "/tmp/image.tar.gz"]).map_err(|why| mesh.explained(why))?;
    let name = image["names"][0].as_str().context("no name")?;
    let listed = acme.get("/v1/images")?;
    ensure!(
        listed["images"][0]["image"] == image["image"] && listed["images"][0]["names"] == json!([name]),
        "{listed}"
    );
    ensure!(other.get("/v1/images")?["images"] == json!([]), "another tenant sees the image");
    let all: Value = serde_json::from_str(&home.get("/v1/images")?)?;
    ensure!(all["images"] == listed["images"], "the archive's own tag was applied: {all}");
    ensure!(other.ask(&["deploy", name]).is_err(), "another tenant runs the image");

    acme.ask(&["deploy", name, "--name", "cam", "--cpus", "0.2", "--memory", "64m", "--", "--memory-mb", "16"])?;
    let measured_at = |node: &Node| {
        let site: Value = node.ask(&["status"])?;
        mesh.until("the container's usage is known", LONG, |_| {
            let usage = acme.get("/v1/containers/cam/usage")?;
            let mut points = usage["points"].as_array().context("no points")?.iter();
            ensure!(
                points.any(|point| point["site"] == site["site"] && point["memory_bytes"].as_u64() > Some(0)),
                "{usage}"
            );
            Ok(usage)
        })
    };
    measured_at(home)?;
    let offer = mesh.moves("cam", "s1", "s2")?.offer;
    ensure!(measured_at(mesh.node(2))?["note"].is_null(), "a site gave no figures");

    let moves = acme.get("/v1/containers/cam/moves")?;
    ensure!(moves[0]["offer"] == offer.as_str() && moves[0]["target_name"] == "s2", "{moves}");
    let handoff = acme.get(&format!("/v1/handoffs/{offer}"))?;
    let bars = handoff["waterfall"].as_array().context("no waterfall")?.iter();
    let frozen: u64 = bars.filter(|bar| bar["downtime"] == true).filter_map(|bar| bar["duration_ms"].as_u64()).sum();
    let summary = &handoff["summary"];
    ensure!(frozen > 0 && summary["downtime_ms"] == frozen && summary["predicted_downtime_ms"].is_u64(), "{handoff}");
    ensure!(handoff["verdict"].as_str().is_some_and(|verdict| verdict.contains("s2")), "{handoff}");
    mesh.until("the overview shows the container running", LONG, |_| {
        let overview = acme.get("/v1/overview")?;
        ensure!(
            overview["totals"]["running"] == 1 && overview["containers"][0]["owner"] == summary["target"],
            "{overview}"
        );
        Ok(())
    })?;
    ensure!(other.get("/v1/overview")?["containers"] == json!([]) && other.get("/v1/handoffs")? == json!([]));
    ensure!(other.get("/v1/records")?["records"] == json!([]), "another tenant sees the records");
    Ok(())
}

#[test]
fn a_tenants_upload_runs_with_docker_and_its_history_follows_a_move() -> Result<()> {
    upload_deploy_and_move(&[], Settings::usual())
}

#[test]
fn a_tenants_upload_runs_with_runc_and_its_history_follows_a_move() -> Result<()> {
    upload_deploy_and_move(&["--no-engine"], Settings::usual().with("engine", "runc"))
}
