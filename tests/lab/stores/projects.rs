//! Backups of whole projects and fleets, and the names of restored images.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::store::make_quick_repository;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node};
use serde_json::Value;

use super::{IDLE, add_sftp_store, add_store, await_backup, godwit, import_busybox, inside, refused, serve_sftp, text};
use crate::alone::says;
use crate::upgrade::{install_release, install_this_release};

/// `db` and the job `dump` are a group. `proxy` exits unless `api` answers, and is restored before it.
const SHOP: &str = r"
name: shop
x-base: &base { image: 'registry.invalid/shop:1', stop_signal: SIGKILL, x-godwit: { backup_every: 20s } }
services:
  db:
    <<: *base
    command: [httpd, -f, -h, /data]
    volumes: ['data:/data']
    networks: [back]
    healthcheck: { test: [CMD, 'true'], interval: 1s }
    x-godwit: { backup_every: 20s, on_site_loss: restart, site: s2 }
  dump:
    <<: *base
    command: [cp, /data/orders, /data/dump]
    volumes: ['data:/data']
    networks: [back]
    x-godwit: { schedule: '* * * * *', on_site_loss: restart }
  api:
    <<: *base
    command: [sh, -c, 'echo api >/name; exec httpd -f -h /']
    networks: [back, front]
    deploy: { replicas: 2 }
    depends_on: { db: { condition: service_healthy } }
  proxy:
    <<: *base
    command: [sh, -ec, 'wget -qO- api/name; exec httpd -f -h /www']
    volumes: ['./www:/www:ro', './uploads:/uploads']
    networks: [front]
    ports: ['8080:80']
    depends_on: [api]
    x-godwit: { backup_every: 20s, on_site_loss: restart, copy_paths: true }
  till:
    <<: *base
    command: [sleep, '100000']
    volumes: ['sales:/data']
    deploy: { mode: global }
networks: { front: {}, back: { internal: true } }
volumes: { data: {}, sales: {} }
";

const TILLS: [&str; 3] = ["shop-till-s1", "shop-till-s2", "shop-till-s3"];
const SCHEDULED: [&str; 6] = ["shop-db", "shop-api", "shop-proxy", TILLS[0], TILLS[1], TILLS[2]];

/// Gives a site the only copy of an image whose registry cannot exist.
fn make_image(node: &Node) -> Result<()> {
    import_busybox(node)?;
    node.site().shell("docker tag busybox registry.invalid/shop:1; docker rmi busybox").map(drop)
}

/// Three new machines. The first has the project's files, and serves the store.
fn new_mesh() -> Result<Mesh> {
    let mesh = Mesh::joined_in_lab(&[], &[(); 3].map(|()| Settings::default()))?;
    mesh.node(1).put("/tmp/compose.yaml", SHOP.as_bytes())?;
    says(mesh.node(1), "mkdir www uploads; echo welcome >www/index.html", "")?;
    serve_sftp(mesh.node(1))?;
    Ok(mesh)
}

fn view(node: &Node, container: &str) -> Result<Value> {
    Ok(serde_json::from_str(&node.get(&format!("/v1/containers/{container}"))?)?)
}

/// Applies the project, and returns the containers that this has changed.
fn apply(node: &Node) -> Result<Vec<String>> {
    let rows = godwit(node, "apply -f /tmp/compose.yaml")?;
    eprintln!("applied: {rows}");
    let changed = rows.as_array().context("no rows")?.iter().filter(|row| row["action"] != "unchanged");
    Ok(changed.map(|row| text(&row["container"]).to_owned()).collect())
}

/// Runs the project until its schedules have saved its data. Only the returned archive of the store outlives the lab.
fn store_of_a_lost_mesh() -> Result<String> {
    let mesh = new_mesh()?;
    let node = mesh.node(1);
    make_image(node)?;
    make_quick_repository(node, "/srv/nas")?;
    add_sftp_store(node, node)?;
    apply(node).map_err(|why| mesh.explained(why))?;
    inside(node, "shop-db", "echo 42 >/data/orders")?;
    inside(node, "shop-proxy", "echo photo >/uploads/f")?;
    TILLS.iter().try_for_each(|till| inside(node, till, &format!("echo {till} >/data/f")).map(drop))?;
    await_backups(&mesh)?;
    mesh.nodes.iter().try_for_each(Node::kill)?;
    node.site().shell("tar -C /srv -c nas | base64")
}

fn await_backups(mesh: &Mesh) -> Result<()> {
    std::thread::scope(|scope| {
        let waits = SCHEDULED.map(|name| scope.spawn(move || await_backup(mesh, mesh.node(1), name).context(name)));
        waits.into_iter().try_for_each(|wait| wait.join().unwrap())
    })
}

#[test]
fn after_the_loss_of_all_machines_one_restore_brings_a_project_back_in_a_new_mesh() -> Result<()> {
    let store = store_of_a_lost_mesh()?;
    let mesh = new_mesh()?;
    let node = mesh.node(1);
    node.put("/srv/nas.base64", store.as_bytes())?;
    node.site().shell("base64 -d /srv/nas.base64 | tar -C /srv -x")?;

    add_sftp_store(node, node)?;
    eprintln!("{}", says(node, "godwit backup restore shop", "created the fleet").map_err(|why| mesh.explained(why))?);
    let changed = apply(node)?;
    ensure!(changed.is_empty(), "`apply` has changed {changed:?}");

    ensure!(inside(node, "shop-api-2", "wget -qO- db/orders")? == "42" && view(node, "shop-db")?["owner_name"] == "s2");
    ensure!(inside(node, "shop-proxy", "cat /uploads/f; ! wget -qO- db/orders")? == "photo");
    says(node, &format!("curl -sS {}:8080", node.site().address()), "welcome")?;
    for till in TILLS {
        ensure!(inside(node, till, "cat /data/f")? == till);
    }
    inside(node, "shop-db", "echo 43 >/data/orders")?;
    await_backups(&mesh)?;
    mesh.until("the standbys have copies, and the job has run", 2 * LONG, |_| {
        for name in ["shop-db", "shop-proxy"] {
            let protection = view(node, name)?["protection"].take();
            ensure!(protection["protected"] == true, "{name}: {protection}");
        }
        inside(node, "shop-db", "grep 43 /data/dump")
    })?;

    node.put("/tmp/compose.yaml", SHOP.replace("8080", "8081").as_bytes())?;
    ensure!(apply(node)? == ["shop-proxy"]);
    Ok(())
}

/// One site with the image and a store.
fn one_site() -> Result<Mesh> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default()])?;
    make_image(mesh.node(1))?;
    make_quick_repository(mesh.node(1), "/srv/disk")?;
    add_store(mesh.node(1), "disk /srv/disk")?;
    Ok(mesh)
}

/// Writes a project of idle services, each with these further keys.
fn write_project(node: &Node, services: &[(&str, &str)]) -> Result<()> {
    let base = "x-base: &base { image: 'registry.invalid/shop:1', command: [sleep, '100000'], stop_signal: SIGKILL }";
    let services = Vec::from_iter(services.iter().map(|(name, keys)| format!("{name}: {{ <<: *base, {keys} }}")));
    let file = format!("name: shop\n{base}\nservices: {{ {} }}\nvolumes: {{ data: {{}} }}", services.join(", "));
    node.put("/tmp/compose.yaml", file.as_bytes())
}

#[test]
fn a_restored_image_gets_its_name_back_unless_another_has_it() -> Result<()> {
    let mesh = one_site()?;
    let node = mesh.node(1);
    write_project(node, &[("db", ""), ("web", "")])?;
    says(node, "godwit apply; godwit backup create shop-db; godwit down; docker rmi registry.invalid/shop:1", "")?;
    godwit(node, "backup restore shop-db")?;
    // This fails before `apply` could try a pull.
    let named = || node.site().shell("docker image inspect -f {{.Id}} registry.invalid/shop:1");
    let restored = named().context("the restored image has no name")?;
    ensure!(apply(node)? == ["shop-web"]);
    make_image(node)?;
    godwit(node, "backup restore shop-db --replace")?;
    ensure!(named()? != restored);
    Ok(())
}

#[test]
fn a_project_and_a_fleet_are_backed_up_and_restored_by_their_names() -> Result<()> {
    let mesh = one_site()?;
    let node = mesh.node(1);
    let services = [
        ("db", "volumes: ['data:/data'], depends_on: { setup: { condition: service_completed_successfully } }"),
        ("setup", "command: ['true']"),
        ("side", "network_mode: 'service:db'"),
        ("web", "deploy: { replicas: 2 }, ports: ['8080:80']"),
        ("old", ""),
    ];
    write_project(node, &services)?;
    says(node, "godwit apply; godwit backup create shop-old; godwit rm --force shop-old", "")?;
    write_project(node, &services[..4])?;
    inside(node, "shop-db", "echo good >/data/f")?;
    let created = godwit(node, "backup create shop")?["backups"].take();
    ensure!(created.as_array().map(Vec::len) == Some(3), "{created}");
    refused(godwit(node, "backup restore shop"), "--replace")?;
    refused(godwit(node, "backup verify shop"), "is a project")?;
    refused(godwit(node, "backup restore shop_data --replace"), "`--volume shop_data`")?;

    says(node, "godwit down --volumes; godwit apply; godwit backup create shop", "")?;
    let until = format!("--until {}", text(&created[2]["backup"]["backup"]));
    refused(godwit(node, "backup restore shop --replace"), &format!("`{until}` restores the earlier data"))?;
    says(node, &format!("godwit backup restore shop --replace {until}"), "shop-old is not restored")?;
    ensure!(inside(node, "shop-db", "cat /data/f")? == "good" && node.container("shop-old").is_err());
    ensure!(apply(node)?.is_empty());
    says(node, "godwit rm --force shop-web; godwit backup restore shop-web", "created the fleet")?;
    ensure!(apply(node)?.is_empty());

    godwit(
        node,
        "deploy --name till --every-site -v sales:/data --stop-timeout 0 registry.invalid/shop:1 sleep 100000",
    )?;
    inside(node, "till-s1", "echo monday >/data/f")?;
    says(node, "godwit backup create till; godwit rm --force till; godwit volume rm sales-s1", "of till-s1")?;
    says(node, "godwit backup restore till; godwit exec till-s1 cat /data/f", "monday")?;
    ensure!(node.fleet("till")?.ready_at().len() == 1);

    let options = "--every-site -v junk:/data --stop-timeout 0 registry.invalid/shop:1";
    says(
        node,
        &format!("godwit deploy --name fussy {options} -- sh -c 'test ! -e /data/bad && exec sleep 100000'"),
        "",
    )?;
    inside(node, "fussy-s1", ": >/data/bad")?;
    says(node, "godwit backup create fussy; godwit rm --force fussy; godwit volume rm junk-s1", "of fussy-s1")?;
    refused(godwit(node, "backup restore fussy"), "has 0 of 1 ready")?;
    refused(godwit(node, "backup restore nothing"), "there is no backup")
}

#[test]
fn a_command_in_a_container_waits_for_the_freeze_of_a_backup() -> Result<()> {
    let mesh = one_site()?;
    let script = "godwit deploy --name db registry.invalid/shop:1 sleep 100000
        (trap 'touch ended' EXIT; for round in $(seq 15); do godwit backup create db; done) &
        until test -e ended; do godwit exec db true; done; wait $!";
    says(mesh.node(1), script, "").map(drop)
}

#[test]
fn the_backups_of_the_last_release_are_restored_and_verified() -> Result<()> {
    let lab = Lab::up(1, &[])?;
    let node = Node::in_lab(&lab.site(1));
    install_release(std::slice::from_ref(&node))?;
    let mesh = Mesh::up(node, &Settings::default())?;
    let node = mesh.node(1);
    says(node, "godwit --version", "0.4.0")?;
    import_busybox(node)?;
    make_quick_repository(node, "/srv/disk")?;
    add_store(node, "disk /srv/disk")?;
    // The release finds no patched CRIU beside itself, and BusyBox's `sleep` would exit at the checkpoint.
    godwit(node, "deploy --name db -v data:/data -v /unnamed --backup-every 1h busybox -- httpd -f")?;
    godwit(node, &format!("deploy --name till --every-site -v sales:/data {IDLE}"))?;
    inside(node, "db", "echo good | tee /data/f /unnamed/f /f")?;
    inside(node, "till-s1", "echo monday >/data/f")?;
    let id = godwit(node, "backup create db --memory")?["backup"]["backup"].take();
    says(node, "godwit backup create till-s1; godwit exec till-s1 rm /data/f; godwit rm --force db", "")?;

    install_this_release(&mesh, node)?;
    mesh.until("the store's disk is reported", LONG, |_| node.complains("is on this machine's own disk, and is lost"))?;
    godwit(node, "backup verify db")?;
    ensure!(godwit(node, &format!("backup restore {} --replace", text(&id)))?["resumed"] == true);
    ensure!(inside(node, "db", "cat /data/f /unnamed/f /f")? == "good\ngood\ngood");
    says(node, "godwit backup restore till-s1 --replace; godwit exec till-s1 cat /data/f", "monday")?;
    mesh.until("the schedule is back", LONG, |_| {
        ensure!(view(node, "db")?["backup"]["schedule"]["every_ms"] == 3_600_000);
        Ok(())
    })
}
