//! Images in containerd's store, images of removed containers, and pulls with an old skopeo.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::json;

use crate::cleanup::{PUSH, REGISTRY, UPLOAD, copy_workload, deploy, is_refused, make_image, removals, say};

const PROJECT: &str = "
name: shop
services:
  web: { image: 'localhost:5000/${IMAGE}:1', user: '${ACCOUNT:-0}', cpus: 0.5, mem_limit: 48m }
";

fn start_registry(node: &Node, skopeo: &str) -> Result<()> {
    node.site().lab().add(&[skopeo, "docker-registry"])?;
    node.site().shell(REGISTRY)?;
    copy_workload(node)
}

#[test]
fn containerds_store_sends_a_pulled_image_whose_base_it_had_received() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&["--newest-docker", "2"], &[Settings::usual(), Settings::usual()])?;
    let (other, store) = (mesh.node(1), mesh.node(2));
    start_registry(store, "skopeo")?;
    make_image(store, "first", 1, "")?;
    other.put("/tmp/first.txt", store.site().shell("base64 /tmp/first.tar")?.as_bytes())?;
    other.site().shell(&format!("name=first; base64 -d /tmp/first.txt >/tmp/first.tar; {UPLOAD}"))?;
    deploy(other, "first:1 --name first --site s2")?;
    make_image(store, "later", 1, PUSH)?;
    deploy(store, "localhost:5000/later:1 --name later --stateless")?;

    // Neither the target nor the layer cache has the base, and no container needs the image that brought it.
    say(store, "rm --force first")?;
    say(store, "image prune --all-sites --uploads")?;
    mesh.moves_and_settles("later", "s2", "s1")?;
    say(other, "rm --force later")?;
    mesh.until("both images are pruned", LONG, |_| {
        store.site().shell("godwit image prune; ! docker images -aq | grep .")
    })?;
    Ok(())
}

#[test]
fn a_failed_recreation_brings_the_service_back_from_containerds_store() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&["--newest-docker", "1"], &[Settings::usual()])?;
    fail_to_recreate(mesh.node(1), "godwit")
}

#[test]
fn a_failed_recreation_brings_a_tenants_service_back() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual().with("api_listen", "127.0.0.1:4180")])?;
    let node = mesh.node(1);
    let command_of = |tenant: &str| -> Result<String> {
        node.post("/v1/tenants", &json!({ "name": tenant }).to_string())?;
        node.post("/v1/users", &json!({ "name": tenant, "role": "deployer", "tenant": tenant }).to_string())?;
        let token = node.post("/v1/tokens", &json!({ "label": "test", "user": tenant }).to_string())?;
        Ok(format!("GODWIT_API_TOKEN={} godwit --api=http://127.0.0.1:4180", token["secret"]))
    };
    fail_to_recreate(node, &command_of("acme")?)?;
    let by_id = format!("{} deploy $(docker inspect -f '{{{{.Image}}}}' $(docker ps -q))", command_of("other")?);
    is_refused(node.site().shell(&by_id), "your tenant has no image")
}

#[test]
fn a_recreated_containers_image_outlasts_a_collection() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual().with("image_limit_mb", 1)])?;
    let node = mesh.node(1);
    fail_to_recreate(node, "godwit")?;
    node.site().shell("cd /tmp; IMAGE=new godwit apply --force-recreate")?;
    // The least recently used image would go first.
    make_image(node, "last", 1, PUSH)?;
    deploy(node, "localhost:5000/last:1 --name last")?;
    say(node, "rm --force last")?;
    mesh.until("a later image is collected", LONG, |_| node.site().shell("! docker inspect localhost:5000/last:1"))?;
    ensure!(removals(node, "limit")? > 0);
    say(node, "image rm localhost:5000/old:1").context("the former image is gone").map(drop)
}

/// Replaces a service by one of another image that cannot start.
fn fail_to_recreate(node: &Node, godwit: &str) -> Result<()> {
    start_registry(node, "skopeo")?;
    ["old", "new"].iter().try_for_each(|name| make_image(node, name, 1024, PUSH))?;
    node.put("/tmp/compose.yaml", PROJECT.as_bytes())?;
    node.site().shell(&format!("cd /tmp; IMAGE=old {godwit} apply"))?;
    let image = || node.site().shell("docker inspect -f '{{.Image}}' $(docker ps -q)");
    let before = image()?;
    let said =
        node.site().shell(&format!("cd /tmp; ! IMAGE=new ACCOUNT=absent {godwit} apply --force-recreate 2>&1"))?;
    ensure!(said.contains("runs again with its former image") && image()? == before, "{said}");
    Ok(())
}

#[test]
fn debian_12s_skopeo_pulls_zstd_and_gzip_images_under_their_own_ids() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&["--no-engine"], &[Settings::usual().with("engine", "runc")])?;
    let node = mesh.node(1);
    start_registry(node, "skopeo/bookworm")?;
    for (name, format) in [("zstd", "oci"), ("gzip", "v2s2")] {
        // Without its cache, skopeo reuses no blob of another compression.
        let push = format!("rm -rf /var/lib/containers/cache; {PUSH} --format {format} --dest-compress-format {name}");
        make_image(node, name, 1, &push)?;
        let manifest = node.site().shell(&format!("skopeo inspect --raw docker://localhost:5000/{name}:1"))?;
        ensure!(manifest.contains(name), "{manifest}");
        deploy(node, &format!("localhost:5000/{name}:1 --name {name}"))?;
        let container: serde_json::Value = serde_json::from_str(&node.get(&format!("/v1/containers/{name}"))?)?;
        ensure!(manifest.contains(container["image_id"].as_str().context("no image id")?), "{container}");
    }
    Ok(())
}
