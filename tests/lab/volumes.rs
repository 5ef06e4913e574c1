//! A volume without a container has one site, moves whole, and is never replaced by an empty one.

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, setup};
use serde_json::{Value, json};

use crate::alone::{deploy, says};
use crate::applying::MAKE_IMAGE;

const PROJECT: &str = "
name: shop
services:
  db: { image: shell, user: root, entrypoint: [sleep, infinity], stop_signal: SIGKILL, volumes: [data:/data] }
volumes: { data: }
";

const WRITE: &str = "godwit exec shop-db -- sh -c 'echo kept >/data/x'";
const READ: &str = "godwit exec shop-db cat /data/x";
const DROP_VOLUME: &str = "sed 's/, volumes: .data:.data.//' compose.yaml | godwit apply -f -";

/// A mesh whose further sites were invited with these options, and all have the project's file and image.
fn mesh_with(joiners: &[&[&str]]) -> Result<Mesh> {
    let lab = Lab::up(1 + joiners.len(), &[])?;
    let nodes: Vec<_> = (1..=1 + joiners.len()).map(|number| Node::in_lab(&lab.site(number))).collect();
    let mut mesh = Mesh::up(nodes[0].clone(), &Settings::default())?;
    for (node, options) in nodes[1..].iter().zip(joiners) {
        run(&mut setup::command(node, &["join", &setup::invite(&nodes[0], options)?], &Settings::default())?)?;
        mesh.add(node.clone())?;
    }
    for node in &mesh.nodes {
        says(node, MAKE_IMAGE, "sha256")?;
        node.put("/tmp/compose.yaml", PROJECT.as_bytes())?;
    }
    Ok(mesh)
}

fn kept(node: &Node, name: &str) -> String {
    format!("{}/engine/volumes/*/{name}", node.data())
}

fn as_root(node: &Node, command: &str) -> String {
    format!("godwit --config {} {command}", node.config())
}

fn soon(mesh: &Mesh, node: &Node, script: &str, expected: &str) -> Result<String> {
    mesh.until(expected, LONG, |_| says(node, script, expected))
}

#[test]
fn a_volume_moves_whole_and_a_site_that_leaves_takes_none_with_it() -> Result<()> {
    let mesh = mesh_with(&[&[]])?;
    let [s1, s2] = [1, 2].map(|number| mesh.node(number));
    says(s1, &format!("godwit apply; {WRITE}; ! godwit volume move shop_data --to s2"), "godwit migrate shop-db")?;
    let odd =
        "head -c 3M /dev/urandom >a; ln a b; ln -s /etc c; truncate -s 9M d; mkfifo e; chown 70:71 . a; chmod 2750 .";
    says(s1, &format!("godwit down; cd {}; {odd}", kept(s1, "shop_data")), "")?;
    let listing = format!("cd {}; stat -c '%N %a %u:%g %h %y' . *; md5sum a d x", kept(s1, "shop_data"));
    let before = says(s1, &listing, "")?;
    says(s2, "godwit volume move shop_data --to s2; godwit volume list", "CONTAINER shop_data s2 - status")?;
    says(s2, &listing, &before)?;
    says(s1, &format!("! ls {}", kept(s1, "shop_data")), "No such file")?;

    // A program that uses the API has no command line to follow the volume for it.
    let options = json!({ "named_volumes": { "shop_data": "/d" } });
    let request =
        json!({ "image": "shell", "cpu_m": 100, "memory_bytes": 32 << 20, "max_delay_ms": 100, "options": options });
    let refusal = s1.post("/v1/containers", &request.to_string());
    ensure!(format!("{refusal:?}").contains("is at s2"), "{refusal:?}");
    says(s2, &format!("v=$(echo {}); mv $v $v~; ! godwit apply; mv $v~ $v", kept(s2, "shop_data")), "lacks its files")?;

    says(s1, "godwit drain --no-wait", "")?;
    says(s2, &format!("! {}", as_root(s2, "leave --timeout 2s")), "the only copy of the volumes shop_data")?;
    says(s1, "godwit drain --off", "")?;
    says(s2, &as_root(s2, "leave"), "has left")?;
    says(s1, &format!("godwit apply; {READ}"), "kept")?;
    says(s1, "godwit down --volumes; godwit log", "forget-volume").map(drop)
}

#[test]
fn a_project_has_its_data_after_down_and_leave() -> Result<()> {
    let mesh = mesh_with(&[&[]])?;
    let [s1, s2] = [1, 2].map(|number| mesh.node(number));
    says(s2, &format!("godwit apply; {WRITE}; godwit down; {}", as_root(s2, "leave")), "has left")?;
    says(s1, &format!("godwit apply; {READ}; godwit stop shop"), "kept")?;
    a_purge_keeps_the_data_and_prints_how_to_delete_it(s1)
}

/// Runs the package's script in a site of the lab, which has its own root file system.
fn a_purge_keeps_the_data_and_prints_how_to_delete_it(node: &Node) -> Result<()> {
    node.stop()?;
    node.site().put(include_bytes!("../../deploy/package/postrm"), "/tmp/postrm")?;
    says(node, "sh postrm purge 2>purged; cat purged", "'/var/lib/docker/godwit'")?;
    let data = "grep -rh --include=x kept /var/lib/docker/godwit; test -n \"$(docker ps -aq)\"";
    says(node, &format!("{data}; test -e /etc/godwit/operator.key; test -d /var/lib/godwit/ledger"), "kept")?;
    // An image that is committed from one of the site's containers gives its label to the user's own.
    says(node, "docker create --name own --label io.godwit.mesh=1 --entrypoint true shell", "")?;
    let gone = "/etc/godwit /var/lib/godwit/ledger /var/lib/docker/godwit";
    let left = format!("ls -d {gone} 2>/dev/null; docker ps -a --format '{{{{.Names}}}}'; docker volume ls -q");
    says(node, &format!("set +e; sed -n 's/^    //p' purged | sh; echo \"left: [$({left})]\""), "left: [own]").map(drop)
}

#[test]
fn a_rollback_gets_its_volume_after_the_operator_key_was_replaced() -> Result<()> {
    let mesh = mesh_with(&[])?;
    let s1 = mesh.node(1);
    says(s1, &format!("godwit apply; {WRITE}; {}", as_root(s1, "operator replace")), "")?;
    soon(&mesh, s1, READ, "kept")?;
    says(s1, &format!("{DROP_VOLUME}; godwit volume list"), "CONTAINER shop_data s1 - status")?;
    says(s1, &format!("godwit rollback shop-db; {READ}"), "kept")?;
    says(s1, "godwit down --volumes; godwit apply", "created").map(drop)
}

fn rollback_awaits_a_silent_site(mesh: &Mesh) -> Result<()> {
    let [s1, s2] = [1, 2].map(|number| mesh.node(number));
    says(s2, &format!("godwit apply; {WRITE}"), "")?;
    soon(mesh, s1, READ, "kept")?;
    // Both revisions have the image of s2, so that only the volume is missing.
    says(s1, &format!("docker rmi shell; {DROP_VOLUME}; godwit migrate shop-db --to s1 --wait"), "")?;
    s2.stop()?;
    says(s1, "! godwit rollback shop-db", "`shop_data` is at s2")?;
    s2.start()?;
    soon(mesh, s1, "godwit volume list", "CONTAINER shop_data s2 - status").map(drop)
}

#[test]
fn a_rollback_waits_for_the_volume_that_a_silent_site_keeps() -> Result<()> {
    let mesh = mesh_with(&[&[]])?;
    rollback_awaits_a_silent_site(&mesh)?;
    says(mesh.node(1), &format!("godwit volume move shop_data --to s1; godwit rollback shop-db; {READ}"), "kept")
        .map(drop)
}

fn namesakes_are_refused(mesh: &Mesh) -> Result<()> {
    let import = "for s in s1 s2; do echo $s >x; tar -c x | godwit volume import twin --site $s; done";
    says(mesh.node(1), &format!("{import}; ! {}", deploy("c", "-v twin:/v")), "each keep one of that name").map(drop)
}

fn a_namesake_is_chosen(mesh: &Mesh) -> Result<()> {
    let s1 = mesh.node(1);
    soon(mesh, s1, "godwit volume list | grep -c duplicate", "2")?;
    says(
        s1,
        &format!("godwit volume choose twin --site s2; {}; godwit exec c cat /v/x", deploy("c", "-v twin:/v")),
        "s2 status",
    )?;
    says(s1, "godwit volume export $(godwit volume list | grep -o 'twin[.][0-9]*') | tar -xO", "s1").map(drop)
}

#[test]
fn of_two_volumes_of_one_name_neither_is_used_until_one_is_chosen() -> Result<()> {
    let mesh = mesh_with(&[&[]])?;
    namesakes_are_refused(&mesh).and_then(|()| a_namesake_is_chosen(&mesh))
}

/// `guest` gives no commands.
fn an_update_is_kept_from_the_volume(mesh: &Mesh, guest: &Node) -> Result<()> {
    says(mesh.node(1), "echo secret >x; tar -c x | godwit volume import secret", "imported")?;
    says(guest, &format!("{}; godwit migrate own --to s1 --wait", deploy("own", "")), "")?;
    let answer =
        guest.post("/v1/containers/own/revisions", r#"{"patch": {"options": {"named_volumes": {"secret": "/v"}}}}"#);
    ensure!(format!("{answer:?}").contains("may not use the volume `secret`"), "{answer:?}");
    Ok(())
}

#[test]
fn a_site_without_commands_mounts_no_kept_volume_by_an_update() -> Result<()> {
    let mesh = mesh_with(&[&["--no-commands"]])?;
    an_update_is_kept_from_the_volume(&mesh, mesh.node(2))
}

#[test]
fn an_abandoned_sites_volumes_are_lost_until_they_are_given_up_or_the_site_returns() -> Result<()> {
    let mesh = mesh_with(&[&[]])?;
    let [s1, s2] = [1, 2].map(|number| mesh.node(number));
    says(s1, &format!("godwit apply; {WRITE}; godwit migrate shop-db --to s2 --wait"), "")?;
    says(s1, "echo old >x; tar -c x | godwit volume import spare --site s2", "imported")?;
    s2.kill()?;
    says(s1, "! godwit abandon s2 --restart --force", "would start with empty volumes")?;
    says(s1, "godwit abandon s2 --force; ! godwit apply", "was lost with s2")?;
    s1.complains("were lost with s2: shop_data")?;
    says(s1, &format!("godwit volume give-up spare; {}", deploy("new", "-v spare:/v")), "")?;
    s2.start()?;
    soon(&mesh, s1, "godwit volume list", "CONTAINER shop_data s2 - spare s1 new spare.")?;
    says(s1, &format!("godwit apply; {READ}"), "kept").map(drop)
}

#[test]
fn a_cut_off_site_reuses_and_deletes_its_volumes() -> Result<()> {
    let mesh = mesh_with(&[&[]])?;
    let [s1, s2] = [1, 2].map(|number| mesh.node(number));
    says(
        s2,
        &format!("godwit apply; {WRITE}; godwit down; echo >x; tar -c x | godwit volume import gone"),
        "imported",
    )?;
    s1.site().lab().cut_off(s2.site())?;
    says(s2, &format!("godwit apply; {READ}"), "kept")?;
    says(s2, &format!("godwit volume rm gone; godwit down --volumes; godwit apply; ! {READ}"), "No such file")?;
    says(s2, &format!("{WRITE}; godwit down; godwit volume list"), "CONTAINER shop_data s2 - status")?;
    s1.site().lab().heal()?;
    soon(&mesh, s1, "godwit volume list", "CONTAINER shop_data s2 - status")?;
    says(s1, &format!("godwit apply; {READ}"), "kept").map(drop)
}

#[test]
fn a_volume_has_one_whole_copy_after_a_kill_at_each_step_of_its_move() -> Result<()> {
    let mesh = mesh_with(&[&[]])?;
    let sum =
        says(mesh.node(1), "head -c 8M /dev/urandom >x; tar -c x | godwit volume import v >/dev/null; md5sum <x", "")?;
    let at_rest = |mesh: &Mesh| -> Result<Node> {
        mesh.agree(&mesh.nodes)?;
        let list: Value = mesh.node(1).ask(&["volume", "list"])?;
        ensure!(list["volumes"].as_array().map(Vec::len) == Some(1) && list["volumes"][0]["state"] == "kept", "{list}");
        let keeper = mesh.named(list["volumes"][0]["site_name"].as_str().context("no site")?)?;
        says(keeper, &format!("cat {}/x | md5sum", kept(keeper, "v")), &sum)?;
        says(&mesh.others(keeper)[0], &format!("find {}/engine -name x | wc -l", keeper.data()), "0")?;
        Ok(keeper.clone())
    };
    for (step, witness) in [("volume: yielded", 0), ("volume: on disk", 1), ("volume: received", 1)] {
        for victim in [0, 1] {
            let source = mesh.until("the volume is at one site", LONG, at_rest)?;
            let parties = [source.clone(), mesh.others(&source).remove(0)];
            let before = parties[witness].logged(step)?;
            std::thread::scope(|scope| {
                let moving = scope.spawn(|| source.say(&["volume", "move", "v", "--to", &parties[1].name]));
                while !moving.is_finished() && parties[witness].logged(step)? == before {}
                ensure!(parties[witness].logged(step)? > before, "{step} was not reached: {:?}", moving.join());
                parties[victim].kill().and_then(|()| parties[victim].start())
            })?;
        }
    }
    mesh.until("the volume is at one site", LONG, at_rest).map(drop)
}
