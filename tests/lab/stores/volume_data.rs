//! A restored volume reaches the users, sites and members that are to have it, and no others.

use anyhow::{Context, Result};
use godwit_tests::genesis::Settings;
use godwit_tests::store::make_quick_repository;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};

use super::{IDLE, add_sftp_store, add_store, godwit, import_busybox, inside, refused, serve_sftp, text};
use crate::alone::says;
use crate::shared::all_pass;

const TILL: &str = "
name: shop
services:
  till: { image: busybox, command: [sleep, '100000'], stop_signal: SIGKILL, deploy: { mode: global } }
";

#[test]
fn a_restore_keeps_to_privileges_and_constraints_and_names_lost_memory() -> Result<()> {
    let settings = Settings::default().with("labels", r#"["region=eu"]"#).with("api_listen", "127.0.0.1:4180");
    let mesh = Mesh::joined_in_lab(&[], &[settings])?;
    let node = mesh.node(1);
    import_busybox(node)?;
    make_quick_repository(node, "/srv/disk")?;
    add_store(node, "disk /srv/disk")?;
    node.post("/v1/users", r#"{"name": "dora", "role": "deployer"}"#)?;
    let token = node.post("/v1/tokens", r#"{"label": "test", "user": "dora"}"#)?;
    let deployer = format!("GODWIT_API_TOKEN={} godwit --api http://127.0.0.1:4180", text(&token["secret"]));
    let is_refused = |line: &str| says(node, &format!("! {deployer} {line}"), "deployer_capabilities").map(drop);
    // The check never passes, so a verification's copy stays.
    let check = "--health-cmd false --health-start-period 1h";
    godwit(node, &format!("deploy --name vault --cap-add SYS_NICE --require region=eu -v keys:/data {check} {IDLE}"))?;
    says(node, "godwit backup create vault; godwit backup create --volume keys", "")?;
    let enter_copy = || {
        node.site().shell("godwit backup verify vault >/dev/null 2>&1 &")?;
        let name = "$(godwit ps | grep -om1 'verify-[0-9a-f]*')";
        mesh.until("an admin enters the copy", LONG, |_| says(node, &format!("godwit exec {name} true"), ""))?;
        is_refused(&format!("exec {name} true"))
    };
    all_pass([
        is_refused("backup verify vault --timeout 5s").context("a deployer's verification"),
        is_refused("backup restore --volume keys --name mine").context("a deployer's copy of a volume"),
        sleeper(node).context("a sleeper's volume"),
        enter_copy().context("an admin's verification"),
        excluded_site(&mesh).context("an excluded site"),
    ])
}

fn sleeper(node: &Node) -> Result<()> {
    godwit(node, &format!("deploy --name trip -v trips:/data {IDLE}"))?;
    says(node, "godwit sleep trip; godwit backup create trip", "")?;
    says(node, "godwit backup restore trip --volume trips --replace", "not yet written is missing").map(drop)
}

fn excluded_site(mesh: &Mesh) -> Result<()> {
    let (node, restore) = (mesh.node(1), "backup restore --volume keys --name abroad");
    godwit(node, "backup restore --volume keys --name home")?;
    node.kill()?;
    node.run_with(vec!["--set".to_owned(), r#"labels=["region=us"]"#.to_owned()]);
    node.start()?;
    mesh.until("the site has its new label", LONG, |_| says(node, "godwit sites", "region=us"))?;
    refused(godwit(node, restore), "--default-constraints")?;
    godwit(node, &format!("{restore} --default-constraints")).map(drop)
}

#[test]
fn a_member_gets_the_anonymous_volume_that_was_restored_at_another_site() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default(), Settings::default()])?;
    let node = mesh.node(1);
    import_busybox(node)?;
    says(node, "docker export $(docker create busybox true) | docker import -c 'VOLUME /data' - busybox", "")?;
    make_quick_repository(node, "/srv/nas")?;
    serve_sftp(node).and_then(|()| add_sftp_store(node, node))?;
    node.put("/tmp/compose.yaml", TILL.as_bytes())?;
    says(node, "godwit apply", "")?;
    inside(node, "shop-till-s2", "echo monday >/data/f")?;
    godwit(node, "backup create shop-till-s2")?;
    inside(node, "shop-till-s2", "echo tuesday >/data/f")?;
    says(node, "godwit down --volumes; godwit backup restore shop-till-s2 --site s1 --replace; godwit apply", "")?;
    says(node, "godwit exec shop-till-s2 cat /data/f", "monday").map(drop)
}
