//! Backups of each kind of container, and the sites and users that get at them.

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, setup};
use serde_json::json;

use super::{
    IDLE, PASSWORD, add_sftp_store, add_store, await_backup, backups, godwit, import_busybox, inside, refused, restic,
    serve_sftp, status, text,
};
use crate::shared::all_pass;

#[test]
fn groups_memory_and_containers_that_cannot_move_are_restored_with_docker() -> Result<()> {
    each_kind(&[], Settings::default())
}

#[test]
fn the_same_holds_with_the_image_store_of_containerd() -> Result<()> {
    each_kind(&["--newest-docker", "1"], Settings::default())
}

#[test]
fn the_same_holds_with_runc() -> Result<()> {
    each_kind(&[], Settings::default().with("engine", "runc"))
}

fn each_kind(options: &[&str], settings: Settings) -> Result<()> {
    let mesh = Mesh::joined_in_lab(options, &[settings])?;
    let node = mesh.node(1);
    import_busybox(node)?;
    node.site().shell("docker save busybox -o /root/busybox.tar; godwit load /root/busybox.tar")?;
    add_store(node, "disk /srv/disk")?;
    let parts = [group, stateless_and_stopped, refused_by_criu, project];
    all_pass(parts.map(|part| part(&mesh, node))).map_err(|why| mesh.explained(why))
}

/// Each member appends to its own volume and then to a shared one, so at any one instant the two differ by at most a line.
fn group(mesh: &Mesh, node: &Node) -> Result<()> {
    let script = "echo >>/own/starts; while :; do echo >>/own/n; echo >>/shared/$0; usleep 20000; done";
    for (name, sharing) in [("a", "--network shared --ipc shareable"), ("b", "--network container:a --ipc container:a")]
    {
        let flags = format!(
            "deploy --name {name} --group pair {sharing} --restart always --stop-timeout 0 -v shared:/shared -v own-{name}:/own"
        );
        node.say(&[flags.split(' ').collect(), vec!["busybox", "--", "sh", "-c", script, name]].concat())?;
    }
    inside(node, "a", "echo kept >/dev/shm/f")?;
    for flags in ["", "--memory"] {
        godwit(node, &format!("backup create b {flags}"))?;
        restic(node, "/srv/disk", "restore latest --target /root/pair")?;
        let lines = node
            .site()
            .shell("cd /root/pair/volumes; stat -c %s own-a/n shared/a own-b/n shared/b; rm -r /root/pair")?;
        let lines = lines.lines().map(str::parse).collect::<Result<Vec<i64>, _>>()?;
        ensure!(lines.chunks(2).all(|pair| (0..=1).contains(&(pair[0] - pair[1]))), "{lines:?}");
    }
    for (flags, member, expected) in
        [("--name copy", "copy-b", "1\nkept"), ("--replace", "b", "1\nkept"), ("--replace --files-only", "b", "2")]
    {
        let restored = godwit(node, &format!("backup restore a {flags}"))?;
        let before = inside(node, member, "wc -l </shared/b")?;
        mesh.until("it writes on", LONG, |_| {
            (inside(node, member, "wc -l </shared/b")? != before).then_some(()).context("no line")
        })?;
        let found = inside(node, member, "wc -l </own/starts; cat /dev/shm/f || true")?;
        ensure!(found == expected, "{flags}: {found}: {restored}");
    }
    node.say(&["rm", "--force", "b", "a", "copy-b", "copy-a"]).map(drop)
}

fn stateless_and_stopped(_: &Mesh, node: &Node) -> Result<()> {
    godwit(node, &format!("deploy --name web --stateless -v web:/data {IDLE}"))?;
    godwit(node, &format!("deploy --name job -v job:/data {IDLE}"))?;
    inside(node, "web", "echo one >/data/f")?;
    inside(node, "job", "echo two | tee /data/f /f")?;
    godwit(node, "stop job")?;
    for name in ["web", "job"] {
        ensure!(godwit(node, &format!("backup create {name} --memory"))?["backup"]["memory"] == false);
        godwit(node, &format!("backup restore {name} --name {name}2"))?;
    }
    godwit(node, "start job2")?;
    ensure!(inside(node, "web2", "cat /data/f")? == "one" && inside(node, "job2", "cat /data/f /f")? == "two\ntwo");
    godwit(node, &format!("backup rm {}", text(&backups(node, "job")?[0]["backup"])))?;
    refused(godwit(node, "backup restore job"), "there is no backup")
}

fn refused_by_criu(mesh: &Mesh, node: &Node) -> Result<()> {
    godwit(node, &format!("deploy --name queue -v queue:/data {IDLE}"))?;
    inside(node, "queue", "touch /dev/mqueue/jobs; echo three >/data/f")?;
    refused(godwit(node, "backup create queue --memory"), "without the memory")?;
    godwit(node, "update queue --backup-every 10s --backup-memory")?;
    await_backup(mesh, node, "queue")?;
    node.complains("has only the files")?;
    godwit(node, "rm --force queue")?;
    refused(godwit(node, "backup restore queue"), "keeps the volume `queue`")?;
    godwit(node, "backup restore queue --name queue2")?;
    ensure!(inside(node, "queue2", "cat /data/f")? == "three");
    Ok(())
}

fn project(_: &Mesh, node: &Node) -> Result<()> {
    let service = json!({
        "image": "busybox", "command": "sleep 100000", "stop_grace_period": "1s", "volumes": ["./site:/site", "/unnamed"],
        "x-godwit": { "backup_every": "1d", "backup_keep": 3, "copy_paths": true },
    });
    node.site().shell("mkdir -p /root/shop/site; echo page >/root/shop/site/f")?;
    node.site().put(json!({ "services": { "app": service } }).to_string().as_bytes(), "/root/shop/compose.yaml")?;
    let apply = || node.site().shell("cd /root/shop; godwit apply");
    apply()?;
    inside(node, "shop-app", "echo four >/unnamed/f")?;
    godwit(node, "backup create shop-app")?;
    inside(node, "shop-app", "rm /unnamed/f /site/f")?;
    godwit(node, "backup restore shop-app --replace")?;
    apply()?;
    godwit(node, "backup restore shop-app --name app.2")?;
    for name in ["shop-app", "app.2"] {
        ensure!(inside(node, name, "cat /site/f /unnamed/f")? == "page\nfour");
    }
    ensure!(node.show(&["volume", "list"])?.contains("app_2_shop"));
    let schedule = status(node, "shop-app")?["schedule"].take();
    ensure!(schedule == json!({ "store": "disk", "every_ms": 86_400_000, "keep": 3, "memory": false }), "{schedule}");
    Ok(())
}

#[test]
fn stores_reach_only_commanding_sites_and_a_tenant_only_its_own_backups() -> Result<()> {
    let (lab, settings) = (Lab::up(4, &[])?, Settings::default().with("api_listen", "127.0.0.1:4180"));
    let [first, later, plain, stranger] = [1, 2, 3, 4].map(|number| Node::in_lab(&lab.site(number)));
    let mut mesh = Mesh::up(first.clone(), &settings)?;
    run(&mut setup::command(&plain, &["join", &setup::invite(&first, &["--no-commands"])?], &settings)?)?;
    mesh.add(plain.clone())?;
    import_busybox(&first)?;
    refused(godwit(&first, &format!("deploy --backup-every 1h {IDLE}")), "godwit backup store add")?;
    serve_sftp(&first)?;
    add_store(&first, "old /srv/old")?;
    mesh.join(later.clone(), &[], &settings)?;
    let has_only = |name: &str| {
        mesh.until("the site has the stores", LONG, |_| {
            let stores = godwit(&later, "backup store list")?;
            ensure!(stores[0]["name"] == name && stores[1].is_null(), "{stores}");
            Ok(())
        })
    };
    has_only("old")?;
    later.stop()?;
    godwit(&first, "backup store rm old")?;
    add_sftp_store(&first, &first)?;
    later.start()?;
    has_only("nas")?;

    tenants(&first)?;
    mesh.moves("db", "s1", "s3")?;
    refused(godwit(&first, "backup create db"), "only sites that command")?;
    for (node, expected) in [(&first, "./backups.json"), (&later, "./backups.json"), (&plain, "")] {
        let found =
            node.site().shell(&format!("cd {}; grep -rlF -D skip -e {PASSWORD} -e /srv/nas . || true", node.data()))?;
        ensure!(found.trim() == expected && node.logged(PASSWORD)? == 0, "{}: {found}", node.name);
    }

    let _other = Mesh::up(stranger.clone(), &settings)?;
    add_sftp_store(&stranger, &first)?;
    ensure!(godwit(&stranger, "backup restore db")?["backup"]["other_mesh"] == true);
    ensure!(inside(&stranger, "db", "cat /data/f")? == "ours");
    Ok(())
}

fn tenants(node: &Node) -> Result<()> {
    godwit(node, &format!("deploy --name db -v data:/data {IDLE}"))?;
    inside(node, "db", "echo ours >/data/f")?;
    let ours = godwit(node, "backup create db")?["backup"]["backup"].take();
    godwit(node, "tenant add acme --memory 100m")?;
    godwit(node, &format!("deploy --name cam --tenant acme --site s2 --memory 64m -v data:/data {IDLE}"))?;
    node.post("/v1/users", &json!({ "name": "ada", "role": "deployer", "tenant": "acme" }).to_string())?;
    let token = node.post("/v1/tokens", &json!({ "label": "test", "user": "ada" }).to_string())?;
    let prefix = format!("GODWIT_API_TOKEN={} godwit --api http://127.0.0.1:4180 backup", text(&token["secret"]));
    let ada = |line: &str| node.site().shell(&format!("{prefix} {line}"));
    ada("create cam")?;
    let listed = ada("list")? + &ada("store list")?;
    ensure!(listed.contains("cam") && !listed.contains(text(&ours)) && !listed.contains("sftp"), "{listed}");
    refused(ada(&format!("restore {} --name mine", text(&ours))), "there is no backup")?;
    refused(ada("restore cam --name second"), "quota")?;
    ada("restore cam --replace").map(drop)
}
