//! Five vehicles enrol by one token. Each gets its own counter, which follows it and sleeps while it is parked.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use godwit_tests::Mesh;
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::sleep::Kept;
use godwit_tests::vehicle::Vehicle;
use godwit_tests::view::Count;
use godwit_tests::wait::{LONG, until};
use godwit_tests::workload::load_image;
use serde_json::Value;

const DEPLOY: &str = "godwit deploy godwit-workload:latest --name counter --each-client --client-label kind=van \
                      --sleep-after 2s --volume trips:/data -- --memory-mb 4 --dirty-mb-per-s 0";

#[test]
fn five_vehicles_keep_their_own_counters_through_a_drive_a_night_and_a_release() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &vec![Settings::for_tests().with("overload_ms", 3_600_000); 3])?;
    let first = mesh.node(1);
    load_image(first.site())?;
    first.site().shell(DEPLOY)?;
    let vans = enrol(&mesh)?;
    let car = Vehicle::enroll(&mesh, "car")?;
    car.start_client()?;

    let instances = each(&mesh, &vans, |van, number| drive_and_park(&mesh, van, number))?;
    ensure!(BTreeSet::from_iter(&instances).len() == 5, "they share counters: {instances:?}");
    ensure!(first.fleet("counter")?.slots.len() == 5, "the car has no such label");
    a_viewer_needs_the_permission_for_signals(&mesh)?;

    // A sleeper holds no release up, and takes it when it wakes.
    let (parked, name) = (&vans[0], member_name(&vans[0], "s3")?);
    parked.lose_coverage()?;
    mesh.sleeps_at(mesh.node(3), &name)?;
    first.say(&["update", "counter", "--env", "VERSION=2", "--update-parallelism", "5"])?;
    mesh.sleeps_at(mesh.node(3), &name)?;
    parked.appear_at(3)?;
    mesh.until("the release has reached all", LONG, |_| {
        let fleet = first.fleet("counter")?;
        ensure!(fleet.ready_at().len() == 5 && fleet.slots.iter().all(|slot| slot.revision == Some(2)), "{fleet:?}");
        Ok(())
    })?;
    each(&mesh, &vans, |van, number| {
        ensure!(!instances.contains(&connect(van, "s3")?.ask::<Count>("GET /")?.instance));
        let journal = format!("/tmp/journal-{number}");
        first.say(&["cp", &format!("{}:/data/journal", member_name(van, "s3")?), &journal])?;
        first.site().shell(&format!("grep -w {number} {journal}")).context("its volume has lost the value")
    })?;

    first.say(&["client", "unenroll", &parked.id])?;
    mesh.until("its member is removed, and its volume is kept", LONG, |mesh| {
        ensure!(first.fleet("counter")?.slots.len() == 4 && mesh.node(3).container(&name).is_err());
        let volumes: Value = mesh.node(3).ask(&["volume", "ls"])?;
        ensure!(volumes["volumes"].as_array().is_some_and(|all| all.len() == 5), "{volumes}");
        Ok(())
    })
}

fn enrol(mesh: &Mesh) -> Result<Vec<Vehicle>> {
    let create = || -> Result<[String; 2]> {
        let made: Value = mesh.node(1).ask(&["client", "token", "create", "--uses", "5", "--label", "kind=van"])?;
        Ok(["id", "token"].map(|field| made[field].as_str().unwrap_or_default().to_owned()))
    };
    let ([_, token], [id, revoked]) = (create()?, create()?);
    mesh.node(1).say(&["client", "token", "revoke", &id])?;
    let vans = (1..=5).map(|number| Vehicle::join(mesh, &format!("van{number}"), &token)).collect::<Result<_>>()?;
    for (name, token) in [("late", token), ("revoked", revoked)] {
        let refusal = Vehicle::join(mesh, name, &token).err().with_context(|| format!("{name} is enrolled"))?;
        ensure!(format!("{refusal:#}").contains("the site refuses"), "{refusal:#}");
    }
    Ok(vans)
}

fn a_viewer_needs_the_permission_for_signals(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(3);
    node.post("/v1/users", r#"{"name":"viewer","role":"viewer","password":"correct horse battery"}"#)?;
    let token: Value = node.ask(&["token", "create", "test", "--user", "viewer"])?;
    let sees_signals = || -> Result<bool> {
        let mut curl = node.site().lab().backbone("curl");
        curl.args(["-sSfk", "--noproxy", "*", "--oauth2-bearer", token["secret"].as_str().unwrap_or_default()]);
        Ok(run(curl.arg(format!("https://{}:4180/v1/vehicles", node.site().address())))?.contains("dbm"))
    };
    ensure!(!sees_signals()?, "any viewer sees signals");
    node.say(&["user", "positions", "viewer"])?;
    until("the viewer sees signals", LONG, || sees_signals()?.then_some(()).context("none"))?;
    node.say(&["user", "positions", "viewer", "--deny"])?;
    ensure!(!sees_signals()?, "the permission stays");
    Ok(())
}

/// Returns the instance of the vehicle's counter.
fn drive_and_park(mesh: &Mesh, van: &Vehicle, number: u64) -> Result<String> {
    van.start_client()?;
    let mut counter = connect(van, "s1")?;
    counter.ask::<Value>(&format!("POST /acknowledge?n={number}"))?;
    van.cross(1, Duration::from_secs(4), &[])?;
    let (name, before) = (member_name(van, "s2")?, counter.ask::<Count>("GET /")?);
    van.lose_coverage()?;
    mesh.sleeps_at(mesh.node(2), &name)?;
    van.appear_at(3)?;
    member(van, "s3")?;
    let (after, journal) = (counter.ask::<Count>("GET /")?, counter.ask::<Value>("GET /journal")?);
    ensure!(after.instance == before.instance && after.ticks >= before.ticks, "{before:?}, then {after:?}");
    ensure!(
        after.acknowledged == 1 && journal["acknowledged_match"] == true && journal["unbroken"] == true,
        "{journal}"
    );
    Ok(after.instance)
}

/// Waits until the vehicle's client shows its one container at a site.
fn member(van: &Vehicle, site: &str) -> Result<Value> {
    until(&format!("its counter is at {site}"), LONG, || {
        let mut all = van.status()?["containers"].take();
        ensure!(all[0]["site"] == site && all[0]["fleet"] == "counter" && all[1].is_null(), "{all}");
        Ok(all[0].take())
    })
}

fn member_name(van: &Vehicle, site: &str) -> Result<String> {
    Ok(serde_json::from_value(member(van, site)?["name"].take())?)
}

fn connect(van: &Vehicle, site: &str) -> Result<Kept> {
    let address = serde_json::from_value(member(van, site)?["address"].take())?;
    until("its counter answers", LONG, || van.open(|| Kept::connect(address)))
}

/// Has all vehicles act side by side, each with a number that no journal has by chance.
fn each<T: Send>(mesh: &Mesh, vans: &[Vehicle], act: impl Fn(&Vehicle, u64) -> Result<T> + Sync) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let act = &act;
        let acting = |(van, number)| scope.spawn(move || act(van, number).map_err(|why| van.explained(mesh, why)));
        let threads: Vec<_> = vans.iter().zip(900_000_001..).map(acting).collect();
        threads.into_iter().map(|thread| thread.join().map_err(|_| anyhow!("a vehicle has panicked"))?).collect()
    })
}
