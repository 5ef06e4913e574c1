//! Replicas behind one port, a service at every site, and releases that drop no request. All sites have default settings.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use godwit_tests::fleet::{Fleet, REPLICAS, under_load};
use godwit_tests::genesis::Settings;
use godwit_tests::lab::Lab;
use godwit_tests::wait::LONG;
use godwit_tests::workload::{Workload, load_image};
use godwit_tests::{Mesh, Node};
use serde_json::Value;

use crate::applying::{MAKE_IMAGE, says};

const WORKLOAD: &str = "godwit-workload:latest -- --memory-mb 4 --dirty-mb-per-s 0";

const EVERY_SITE: &str = "
name: shop
services:
  till:
    image: ${IMAGE:-godwit-workload:latest}
    command: [--memory-mb, '4', --dirty-mb-per-s, '0']
    restart: always
    ports: ['8080:8080']
    volumes: [data:/data]
    deploy: { mode: global }
volumes: { data: }
";

/// Only the first site has the image and the file.
fn mesh_of(sites: usize) -> Result<Mesh> {
    let mesh = Mesh::joined_in_lab(&[], &vec![Settings::default(); sites])?;
    load_image(mesh.node(1).site())?;
    mesh.node(1).put("/tmp/compose.yaml", REPLICAS.as_bytes()).map(|()| mesh)
}

fn until(mesh: &Mesh, node: &Node, name: &str, holds: impl Fn(&Fleet) -> bool) -> Result<Fleet> {
    mesh.until("the fleet is as expected", LONG, |_| {
        let fleet = node.fleet(name)?;
        ensure!(holds(&fleet), "{fleet:?}");
        Ok(fleet)
    })
}

/// The instance that answers at a site's port.
fn answers(mesh: &Mesh, node: &Node) -> Result<String> {
    mesh.until("the port answers", LONG, |_| Ok(Workload::published_at(node.site())?.count()?.instance))
}

#[test]
fn replicas_are_released_rolled_back_and_drained_without_a_failed_request() -> Result<()> {
    let mesh = mesh_of(3)?;
    let (first, says) = (mesh.node(1), |script: &str, expected: &str| says(&mesh, script, expected));
    says("godwit apply", "shop-web-3 created")?;
    until(&mesh, first, "shop-web", |fleet| fleet.ready_at().len() == 3)?;
    mesh.nodes.iter().try_for_each(|node| answers(&mesh, node).map(drop))?;

    let requests = under_load(&[first, mesh.node(2)], || {
        says("VERSION=2 godwit apply", "shop-web-3 revised")?;
        says("! VERSION=3 PORT=9 godwit apply", "it did not become healthy; it is rolled back to revision 2")
    })?;
    println!("{requests:?}");
    requests.are_whole()?;
    let fleet = until(&mesh, first, "shop-web", |fleet| fleet.revision == 2 && fleet.ready_at().len() == 3)?;
    let histories = fleet.slots.iter().map(|slot| first.get(&format!("/v1/containers/{}/revisions", slot.name)));
    let histories = histories.collect::<Result<String>>()?;
    says(
        "godwit history shop-web; godwit log --container shop-web | grep define-fleet.*socket >/dev/null",
        "uid 0 (socket at s1)",
    )?;
    ensure!(histories.matches("rolled-back").count() == 1, "not exactly one member has tried it: {histories}");
    says("VERSION=2 godwit apply", "shop-web-3 unchanged")?;

    // One connection stays with its member through the move.
    let drained = mesh.named(fleet.ready_at()[0])?;
    let kept = Workload::published_at(drained.site())?.ask_on(false, 20)?;
    under_load(&[drained], || drained.say(&["drain", "--wait"]).map(drop))?.are_whole()?;
    let kept = kept.finish()?;
    ensure!((kept.connections, kept.failed) == (1, 0), "{kept:?}");
    says("godwit down; godwit fleets --json; godwit ps --json", "[] []")
}

#[test]
fn a_lost_replica_is_replaced_and_the_surplus_of_a_cut_ends() -> Result<()> {
    let mesh = mesh_of(4)?;
    says(&mesh, "godwit apply", "shop-web-3 created")?;
    let placed = mesh.node(1).fleet("shop-web")?;
    let sites = placed.ready_at();
    ensure!(sites.len() == 3 && sites[0] != sites[1] && sites[1] != sites[2], "{placed:#?}");
    let [watcher, cut, destroyed] = [mesh.named(sites[0])?, mesh.named(sites[1])?, mesh.named(sites[2])?];
    let lab = watcher.site().lab();
    let is_whole_without =
        |site: &Node, fleet: &Fleet| fleet.ready_at().len() == 3 && !fleet.ready_at().contains(&site.name.as_str());

    lab.cut_off(cut.site())?;
    until(&mesh, watcher, "shop-web", |fleet| is_whole_without(cut, fleet))?;
    ensure!(cut.site().shell("docker ps -q")?.lines().count() == 1, "the replica goes on while its site is cut off");
    lab.heal()?;
    mesh.until("the surplus has ended, and its files are set aside", LONG, |_| {
        cut.site().shell("test -z \"$(docker ps -aq)\"; find /var/lib/godwit -path '*evicted*' -name journal | grep .")
    })?;

    destroyed.power_off()?;
    until(&mesh, watcher, "shop-web", |fleet| is_whole_without(destroyed, fleet))?;
    under_load(&[watcher, cut], || watcher.say(&["scale", "shop-web", "2"]).map(drop))?.are_whole()?;
    ensure!(watcher.fleet("shop-web")?.ready_at().len() == 2);
    Ok(())
}

#[test]
fn an_every_site_release_outlives_its_site_and_reaches_those_that_return_or_join() -> Result<()> {
    let (lab, settings) = (Lab::up(6, &[])?, Settings::default());
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), &settings)?;
    for (number, validators) in [(2, 1), (3, 3), (4, 4), (5, 4)] {
        mesh.join(Node::in_lab(&lab.site(number)), &[], &settings)?;
        mesh.has_validators(validators)?;
    }
    let [first, off, office] = [1, 2, 5].map(|number| mesh.node(number).clone());
    load_image(office.site())?;
    office.put("/tmp/compose.yaml", EVERY_SITE.as_bytes())?;
    office.site().shell("cd /tmp; godwit apply; echo own >own; godwit cp own shop-till-s2:/data/own")?;
    ensure!(office.fleet("shop-till")?.ready_at() == ["s1", "s2", "s3", "s4", "s5"]);

    off.power_off()?;
    let build =
        "made=$(docker create godwit-workload:latest); docker commit -c 'ENV VERSION=2' $made till:2; docker rm $made";
    office.site().shell(&format!("cd /tmp; {build}; IMAGE=till:2 godwit apply --no-wait"))?;
    office.power_off()?;
    mesh.nodes.pop();
    let is_ready_at = |sites: &[&str], fleet: &Fleet| fleet.revision == 2 && fleet.ready_at() == sites;
    until(&mesh, &first, "shop-till", |fleet| is_ready_at(&["s1", "s3", "s4"], fleet))?;
    says(&mesh, "godwit fleets shop-till", "s2 1 silent")?;

    off.power_on()?;
    until(&mesh, &first, "shop-till", |fleet| is_ready_at(&["s1", "s2", "s3", "s4"], fleet))?;
    says(&mesh, "godwit cp shop-till-s2:/data/own back; cat back", "own")?;
    let (late, token) = (Node::in_lab(&lab.site(6)), godwit_tests::setup::invite(&first, &[])?);
    godwit_tests::artifacts::run(&mut godwit_tests::setup::command(&late, &["join", &token], &settings)?)?;
    late.start()?;
    until(&mesh, &first, "shop-till", |fleet| is_ready_at(&["s1", "s2", "s3", "s4", "s6"], fleet))?;
    ensure!(answers(&mesh, &late)? != answers(&mesh, &first)?, "each site has its own member");

    lab.cut_off(late.site())?;
    late.power_cycle()?;
    let local =
        "bash -c 'exec 3<>/dev/tcp/127.0.0.1/8080; printf \"GET / HTTP/1.0\\r\\n\\r\\n\" >&3; head -1 <&3' | grep 200";
    mesh.until("its port answers while it is cut off", LONG, |_| late.site().shell(local))?;
    says(&mesh, "godwit drain --wait; godwit fleets shop-till; godwit drain --off", "s1 2 drained")?;
    answers(&mesh, &first)?;
    says(&mesh, "godwit rm --force shop-till; godwit fleets --json", "removed []")?;
    lab.heal()?;
    mesh.until("the removal has reached it", LONG, |_| late.site().shell("test -z \"$(docker ps -aq)\""))?;
    mesh.until("its volume is kept", LONG, |mesh| says(mesh, "godwit volume list", "shop_data-s6 s6"))
}

#[test]
fn a_name_leads_to_healthy_members_and_start_first_drops_no_request() -> Result<()> {
    let mesh = mesh_of(2)?;
    let (first, says) = (mesh.node(1), |script: &str, expected: &str| says(&mesh, script, expected));
    says(&MAKE_IMAGE.replace("which cat", "which getent cat"), "sha256")?;
    says(&format!("godwit deploy --name client {WORKLOAD}; godwit deploy --name asker shell sleep infinity"), "asker")?;
    let flags = "--replicas 2 --max-per-site 1 --update-order start-first -p 8080:8080";
    says(&format!("godwit deploy --name web {flags} {WORKLOAD}"), "web is at revision 1 (2 of 2 ready)")?;
    let member_at = |site: &str| {
        let slot = first.fleet("web")?.slots.into_iter().find(|slot| slot.site_name.as_deref() == Some(site));
        let id = slot.and_then(|slot| slot.container).context("no member is there")?;
        let view: Value = serde_json::from_str(&first.get(&format!("/v1/containers/{id}"))?)?;
        anyhow::Ok((id, view["address"].as_str().context("no address")?.to_owned()))
    };
    // A proxy that resolves the name once must get all replicas on its LAN.
    let resolves = |addresses: &[&String]| {
        mesh.until("the name follows", LONG, |_| {
            let answer = first.site().shell("godwit exec asker getent hosts web")?;
            let found: BTreeSet<_> = answer.lines().filter_map(|line| line.split(' ').next()).collect();
            ensure!(found == addresses.iter().map(|one| one.as_str()).collect(), "{answer}");
            Ok(())
        })
    };
    let ((near, held), (_, far)) = (member_at("s1")?, member_at("s2")?);
    let ask_held = || says(&format!("godwit exec client /workload http {held}:8080 /"), "instance");
    resolves(&[&held, &far])?;
    let one = answers(&mesh, first)?;
    mesh.until("the port leads to the other replica too", LONG, |mesh| {
        ensure!(answers(mesh, first)? != one);
        Ok(())
    })?;
    first.say(&["stop", &near])?;
    resolves(&[&far])?;
    ask_held()?;
    says("godwit start web; godwit logs --tail 1 web", "web-2 |")?;
    resolves(&[&held, &far])?;

    under_load(&[first, mesh.node(2)], || {
        says(
            "godwit update web -e VERSION=2",
            "web is at revision 2 (2 of 2 ready), in recreated containers: env.VERSION",
        )?;
        ensure!(member_at("s1")?.1 != held, "no successor has started");
        ask_held()?;
        says("! godwit update web -- --no-such-flag", "it is rolled back to revision 2")?;
        says("godwit update web --memory 64m", "without restarts")?;
        says("godwit rollback web --to 1; godwit history web", "1 current")
    })?
    .are_whole()?;
    says("! godwit scale web 3", "as many replicas as a site may")?;
    says("! godwit update web-2 -e A=b", "is a member of the fleet web")?;
    says("godwit scale web=2; ! godwit rm web", "the fleet is running")?;
    says("godwit stop web; godwit fleets; godwit rm web", "0/2 1 stopped")?;

    mesh.until("the port is free", LONG, |_| {
        says(&format!("godwit deploy --name one --stateless -p 8080:8080 {WORKLOAD}"), "one")
    })?;
    let (before, instance) = (first.container("one")?, answers(&mesh, first)?);
    under_load(&[first], || {
        says("godwit update one --update-order start-first -e VERSION=2", "one is at revision 2")?;
        says("! godwit update one --update-order start-first -- --no-such-flag", "one is back at revision 2")
    })?
    .are_whole()?;
    ensure!(
        first.container("one")?.address == before.address
            && answers(&mesh, first)? != instance
            && first.container("one-next").is_err()
    );
    says("! godwit update client --update-order start-first -e A=b", "it is not stateless")
}

#[test]
fn a_single_container_keeps_its_data_until_it_is_made_a_fleet_that_works() -> Result<()> {
    let mesh = mesh_of(2)?;
    let (first, says) = (mesh.node(1), |script: &str, expected: &str| says(&mesh, script, expected));
    first.put("/tmp/compose.yaml", EVERY_SITE.as_bytes())?;
    says("grep -v global compose.yaml >single.yaml; sed s/--memory-mb/--no-such-flag/ compose.yaml >bad.yaml", "")?;
    says("godwit apply -f single.yaml; echo sold >sales; godwit cp sales shop-till:/data/sales; godwit down", "")?;
    says("godwit apply", "till is no fleet")?;
    says("! godwit apply -f bad.yaml --force-recreate", "shop-till runs again with its former image")?;
    says("godwit cp shop-till:/data/sales back; cat back; godwit fleets --json", "sold []")?;
    says("godwit apply --force-recreate", "shop-till-s2 created")?;
    says("godwit down; godwit volume list", "shop_data-s2")?;
    says("godwit down --volumes; ! godwit volume list | grep shop_data", "")
}

#[test]
fn a_member_that_has_failed_its_trial_is_ready_only_once_it_stays_up() -> Result<()> {
    let mesh = mesh_of(2)?;
    let first = mesh.node(1);
    first.site().shell(crate::updates::IMAGES)?;
    let deploy = |name: &str, restart: &str, script: &str| {
        let command =
            format!("! godwit deploy --name {name} --every-site --restart {restart} app:1 -- sh -c '{script}'");
        says(&mesh, &command, "it crashed with exit code 3")
    };
    deploy("always", "always", "sleep 2; exit 3")?;
    says(&mesh, "godwit update always --restart always", "is unchanged")?;
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(20) {
        let fleet = first.fleet("always")?;
        ensure!(fleet.slots.iter().map(|slot| &slot.state).eq(["failed"; 2]), "{fleet:?}");
        std::thread::sleep(Duration::from_millis(200));
    }
    let crashes_once = "[ -e /cache/ran ] && exec sleep 9000; : >/cache/ran; sleep 2; exit 3";
    deploy("once", "always", crashes_once)?;
    until(&mesh, first, "once", |fleet| fleet.ready_at().len() == 2)?;
    deploy("down", "no", crashes_once)?;
    says(&mesh, "godwit start down", "")?;
    until(&mesh, first, "down", |fleet| fleet.ready_at().len() == 2).map(drop)
}

#[test]
fn a_fleet_keeps_its_port_when_the_site_that_has_defined_it_is_revoked() -> Result<()> {
    let mesh = mesh_of(2)?;
    let (first, stolen) = (mesh.node(1), mesh.node(2));
    load_image(stolen.site())?;
    mesh.nodes.iter().try_for_each(|node| node.put("/tmp/compose.yaml", EVERY_SITE.as_bytes()))?;
    stolen.site().shell("cd /tmp; godwit apply")?;
    under_load(&[first], || says(&mesh, "godwit operator revoke s2; sleep 5", ""))?.are_whole()?;
    says(&mesh, "godwit apply", "shop-till-s1")?;
    until(&mesh, first, "shop-till", |fleet| fleet.revision == 2 && fleet.ready_at() == ["s1"])?;
    answers(&mesh, first).map(drop)
}

#[test]
fn a_paused_fleet_serves_and_scales_and_a_fleet_of_jobs_runs_on_command() -> Result<()> {
    let mesh = mesh_of(2)?;
    let says = |script: &str, expected: &str| says(&mesh, script, expected);
    says(&format!("godwit deploy --name web --replicas 2 --update-failure-action pause {WORKLOAD}"), "2 of 2 ready")?;
    says("! godwit update web -- --no-such-flag", "its rollout is paused")?;
    mesh.until("both serve", LONG, |_| says("godwit fleets web", "paused, 0 of 2 ready, 2 serving"))?;
    says("godwit scale web 3; godwit rollback web", "web is at revision 1 (3 of 3 ready)")?;

    says(
        "godwit deploy --name job --every-site --schedule @yearly godwit-workload:latest -- --no-such-flag",
        "2 of 2",
    )?;
    says("godwit start job", "job started")?;
    mesh.until("each site has had a run", LONG, |_| says("echo [$(godwit history job | grep -c crashed)]", "[2]"))
}
