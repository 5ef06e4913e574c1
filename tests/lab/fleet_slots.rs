//! A fleet's slot gets its member back with its data, or shows why not; and a fleet carries its project's directories.

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::lab::Lab;
use godwit_tests::vehicle::Vehicle;
use godwit_tests::wait::{LONG, until};
use godwit_tests::{Mesh, Node, setup};

use crate::applying::MAKE_IMAGE;
use crate::shared::all_pass;

const IDLE: &str = "--stop-timeout 0 shell sleep infinity";

const TILL: &str = "
name: shop
services:
  till:
    image: shell
    entrypoint: [sleep, infinity]
    stop_signal: SIGKILL
    environment: { VERSION: '${VERSION:-1}' }
    volumes: ['sales:/data', { type: bind, source: /var/lib/printer, target: /printer }]
    deploy: { mode: global }
volumes: { sales: }
";

const WEB: &str = "
name: shop
services:
  web:
    image: shell
    entrypoint: [sh, -c, 'exec sleep infinity 3</conf/sub/page']
    stop_signal: SIGKILL
    volumes: ['./conf:/conf:ro', './key:/conf/keys/key:ro']
    deploy: { replicas: 2 }
";

/// A mesh whose further sites were invited with these options, and have these settings. The first site has the image.
fn mesh_with(joiners: &[(&[&str], Settings)]) -> Result<Mesh> {
    let lab = Lab::up(1 + joiners.len(), &[])?;
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), &calm())?;
    for ((options, settings), number) in joiners.iter().zip(2..) {
        let node = Node::in_lab(&lab.site(number));
        run(&mut setup::command(&node, &["join", &setup::invite(mesh.node(1), options)?], settings)?)?;
        mesh.add(node)?;
    }
    says(mesh.node(1), MAKE_IMAGE, "sha256").map(|()| mesh)
}

fn calm() -> Settings {
    Settings::for_tests().with("overload_ms", 3_600_000)
}

fn says(node: &Node, script: &str, expected: &str) -> Result<()> {
    crate::alone::says(node, script, expected).map(drop)
}

fn comes_to_say(node: &Node, script: &str, expected: &str) -> Result<()> {
    until(&format!("{} says `{expected}`", node.name), LONG, || says(node, script, expected))
}

#[test]
fn a_vehicles_member_and_its_volume_find_each_other_and_an_empty_slot_shows() -> Result<()> {
    let mesh = mesh_with(&[(&[], calm()), (&["--no-commands"], calm().with("vote", false))])?;
    let (first, van) = (mesh.node(1), Vehicle::enroll(&mesh, "van")?);
    let (member, volume) = (format!("aide-{:.16}", van.id), format!("trips-{:.16}", van.id));
    let deploy = format!("godwit deploy --name aide --each-client --sites s1,s2,s3 -v trips:/data {IDLE}");
    says(first, &deploy, "revision 1")?;
    van.start_client()?;
    comes_to_say(first, &format!("godwit exec {member} -- sh -c 'echo monday >/data/day'"), "")?;
    let remove_and_appear_at = |site: u8| {
        says(first, "godwit rm --force aide", "")?;
        van.lose_coverage()?;
        van.appear_at(site)?;
        until("the van is attached", LONG, || {
            let (shown, attached) =
                (mesh.node(site.into()).get("/v1/vehicles")?, format!(r#""serving_name":"s{site}""#));
            shown.contains(&attached).then_some(()).context(shown)
        })
    };
    let is_served_at = |site| {
        remove_and_appear_at(site)?;
        says(first, &deploy, "revision 1")?;
        comes_to_say(first, &format!("godwit exec {member} cat /data/day"), "monday")?;
        comes_to_say(first, "godwit fleets aide", &format!("s{site} 1 ready"))
    };
    let lack_of_room_shows = || {
        says(first, &format!("godwit deploy --name huge --each-client --memory 900g {IDLE}"), "revision 1")?;
        comes_to_say(first, "godwit fleets huge", "blocked the site has no room")?;
        says(first, "godwit health || true; godwit rm --force huge", "the site has no room")
    };
    let a_silent_keeper_shows = || {
        remove_and_appear_at(2)?;
        mesh.node(3).power_off()?;
        says(first, &deploy, "revision 1")?;
        let cause = format!("the volume `{volume}` is at s3, which is silent");
        comes_to_say(first, "godwit fleets aide", &cause)?;
        comes_to_say(mesh.node(2), "! godwit health", &cause)?;
        says(first, &format!("godwit volume give-up {volume}"), "")?;
        comes_to_say(first, "godwit fleets aide", "s2 1 ready")
    };
    all_pass([
        is_served_at(2).context("a site that fetches the volume"),
        lack_of_room_shows(),
        is_served_at(3).context("a site that may not fetch it").and_then(|()| a_silent_keeper_shows()),
    ])
}

#[test]
fn an_unenrolled_vehicles_volume_is_deleted_after_a_drain() -> Result<()> {
    let mesh = mesh_with(&[(&[], calm().with("keep_client_volumes_days", 0))])?;
    let (first, van) = (mesh.node(1), Vehicle::enroll(&mesh, "van")?);
    says(first, &format!("godwit deploy --name other -v other:/data {IDLE}; godwit rm --force other"), "")?;
    says(first, &format!("godwit deploy --name aide --each-client -v trips:/data {IDLE}"), "revision 1")?;
    van.start_client()?;
    comes_to_say(first, "godwit fleets aide", "s1 1 ready")?;
    first.say(&["client", "unenroll", &van.id])?;
    comes_to_say(first, "godwit ps --json | head -1", "[]")?;
    says(first, "godwit volume list; godwit drain --wait", "trips-")?;
    comes_to_say(first, "godwit volume list >listed; cat listed; ! grep trips- listed", "other s2")
}

#[test]
fn a_cut_off_site_applies_an_unchanged_file_and_gets_its_member_back() -> Result<()> {
    let mesh = mesh_with(&[(&[], calm().with("deployer_privileges", "host-paths"))])?;
    let (office, shop) = (mesh.node(1), mesh.node(2));
    mesh.nodes.iter().try_for_each(|node| node.put("/tmp/compose.yaml", TILL.as_bytes()))?;
    // The office has an obstacle from before the cut.
    says(shop, "mkdir /var/lib/printer", "")?;
    says(office, "! godwit apply", "blocked")?;
    says(shop, "godwit exec shop-till-s2 -- sh -c 'echo monday >/data/day'", "")?;
    shop.site().lab().cut_off(shop.site())?;
    comes_to_say(shop, "! godwit update shop-till --dry-run -e A=b", "hears no quorum")?;
    let refill = || {
        says(shop, "godwit rm --force shop-till-s2", "")?;
        comes_to_say(shop, "godwit exec shop-till-s2 cat /data/day", "monday")?;
        says(shop, "godwit exec shop-till-s2 -- sh -c 'echo tuesday >/data/day'", "")?;
        let made = shop.fleet("shop-till")?.slots.remove(1).container;
        says(office, "mkdir /var/lib/printer; VERSION=2 godwit apply", "")?;
        shop.site().lab().heal()?;
        comes_to_say(office, "godwit fleets shop-till", "s2 2 ready")?;
        ensure!(office.fleet("shop-till")?.slots[1].container == made, "the ledger has not taken the member");
        says(office, "godwit exec shop-till-s2 cat /data/day", "tuesday")
    };
    all_pass([says(shop, "godwit apply", "shop-till-s2 unchanged"), refill()])
}

#[test]
fn a_fleet_carries_a_read_only_directory_and_its_constraints_ignore_case() -> Result<()> {
    let mesh = mesh_with(&[(&[], calm().with("engine", "runc").with("labels", r#"["region=eu"]"#))])?;
    let first = mesh.node(1);
    let deploy = format!("godwit deploy --name abroad --every-site --require 'region!=EU' -v ./conf:/conf:ro {IDLE}");
    says(first, "mkdir -p conf/sub; echo one >conf/sub/page; ln -s sub/page conf/link; echo secret >key", "")?;
    all_pass([
        says(first, &deploy.replace("-v ./conf:/conf:ro", ""), "(1 of 1 ready)"),
        says(first, &format!("godwit rm --force abroad; {deploy}; godwit exec abroad-s1 cat /conf/link"), "one"),
        directories_are_released(first),
    ])
}

fn directories_are_released(node: &Node) -> Result<()> {
    let read = "for one in shop-web shop-web-2; do godwit exec $one cat /conf/link /conf/keys/key; done";
    let grow = "head -c 600000 /dev/urandom >conf/large";
    says(node, &MAKE_IMAGE.replace("import -", "import -c 'VOLUME /conf' -"), "sha256")?;
    node.put("/tmp/compose.yaml", WEB.as_bytes())?;
    // Single containers stay what they are, also once the service could be a fleet.
    says(node, &format!("{grow}; godwit apply"), "web is no fleet")?;
    says(node, "rm conf/large; godwit apply", "shop-web-2 updated")?;
    says(node, "godwit apply --force-recreate; godwit fleets shop-web", "s2 1 ready")?;
    says(node, read, "one secret one secret")?;
    says(node, "! godwit exec shop-web-2 -- sh -c 'echo >/conf/new'", "Read-only")?;
    says(node, "touch -d yesterday conf/sub/page; godwit apply", "shop-web-2 unchanged")?;
    says(node, &format!("echo two >conf/sub/page; godwit apply; {read}"), "two secret two secret")?;
    says(node, &format!("godwit migrate --wait shop-web-2; {read}"), "two secret two secret")?;
    says(node, &format!("godwit rollback shop-web; {read}"), "one secret one secret")?;
    says(node, &format!("{grow}; ! godwit apply"), "put large ones into the image")
}
