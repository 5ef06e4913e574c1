//! A vehicle with `godwit-client` drives through the cells of four sites, and uses the example profiling service.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::profiler::Profiler;
use godwit_tests::vehicle::{TUN, Vehicle};
use godwit_tests::view::{Offer, Offered};
use godwit_tests::wait::{LONG, until};
use godwit_tests::{Mesh, inspect};

const SERVICE: &str = "profiler";

/// Shorter than a cell in a city, which keeps the tests short.
const CELL: Duration = Duration::from_secs(4);

/// Slow enough for an offer to be awarded well before the cell's edge.
const SLOW_CELL: Duration = Duration::from_secs(12);

const NO_COVERAGE: Duration = Duration::from_secs(30);

/// A mesh with the service at `s1`, and its vehicle in that site's cell.
struct Scene<'a> {
    mesh: &'a Mesh,
    car: &'a Vehicle,
    service: Profiler,
}

/// A scenario with its name.
type Scenario = (&'static str, fn(&Scene) -> Result<()>);

#[test]
fn a_container_follows_its_vehicle_through_four_cells() -> Result<()> {
    play(&[("four cells", connections_and_state_survive_four_cells)])
}

/// The scenarios share a lab. Each leaves the service at `s1`.
#[test]
fn a_connection_outlives_a_wrong_prediction_and_faults_and_a_vehicle_is_confined() -> Result<()> {
    play(&[
        ("turning back", turning_back_ends_the_offer_without_a_freeze),
        ("an operator's move", a_waiting_offer_yields_to_an_operator),
        ("another's container", a_vehicle_cannot_reach_a_container_that_does_not_name_it),
        ("another's address", a_vehicle_cannot_send_as_another),
        ("restarted client", the_connection_outlives_a_restart_of_the_client),
        ("no coverage", the_connection_outlives_half_a_minute_without_coverage),
        ("stopped service", the_status_shows_whether_the_service_runs),
        // Last, because it destroys a site.
        ("killed site", the_connection_outlives_a_serving_site_that_does_not_own_the_container),
    ])
}

fn play(scenarios: &[Scenario]) -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::for_tests())?;
    let car = Vehicle::enroll(&mesh, "car")?;
    let played = || -> Result<()> {
        let service = Profiler::deploy(&mesh, SERVICE, &["--client", &car.id])?;
        car.start_client()?;
        car.sees("s1", SERVICE, "s1")?;
        let scene = Scene { mesh: &mesh, car: &car, service };
        for (name, scenario) in scenarios {
            eprintln!("scenario {name}");
            scenario(&scene).with_context(|| format!("scenario {name}"))?;
        }
        Ok(())
    };
    played().map_err(|why| car.explained(&mesh, why))
}

fn connections_and_state_survive_four_cells(Scene { mesh, car, service }: &Scene) -> Result<()> {
    let mut driver = service.drive(car, "ada")?;
    let mut addresses = BTreeSet::new();
    for options in [&[][..], &["--overlap", "100"], &["--gap", "300"]] {
        let handover = car.cross(1, CELL, options)?;
        eprintln!("{handover:?}");
        ensure!(addresses.insert(handover.address), "the address is not new: {handover:?}");
        driver.goes_on().with_context(|| format!("after {handover:?}"))?;
        car.sees(&handover.site, SERVICE, &handover.site)?;
        driver.goes_on().with_context(|| format!("after the move to {}", handover.site))?;
    }
    runs_only_at(mesh, "s4")?;
    mesh.until("a site that no longer hears the vehicle shows it", LONG, |mesh| {
        let page: serde_json::Value = serde_json::from_str(&mesh.node(1).get("/v1/vehicles")?)?;
        let shown = &page["vehicles"][0];
        ensure!(shown["serving_name"] == "s4" && shown["signals"][0]["name"] == "s4", "{page}");
        ensure!(shown["containers"][0]["name"] == SERVICE && shown["handovers"][2].is_object(), "{page}");
        Ok(())
    })?;
    // The driver has compared the digest in every answer with its own.
    let sent = driver.goes_on()?;
    let kept = service.counts("ada")?;
    ensure!(kept.samples >= sent.samples && kept.beacons >= sent.beacons, "sent {sent:?}, but the model has {kept:?}");
    Ok(())
}

fn turning_back_ends_the_offer_without_a_freeze(Scene { mesh, car, service }: &Scene) -> Result<()> {
    let (source, mut driver) = (mesh.node(1), service.drive(car, "bea")?);
    let before = source.container(SERVICE)?;
    approach_until_awarded(mesh, car)?;

    car.head_for(0.0, CELL);
    thread::sleep(CELL / 2);
    let offers = until("every offer ends", LONG, || {
        let offers = source.offers()?;
        ensure!(offers.iter().all(Offer::is_over), "{offers:?}");
        Ok(offers)
    })?;
    for offer in offers {
        let timeline = source.timeline(&offer.offer)?;
        let was_frozen = timeline.steps.iter().any(|step| ["frozen", "yield"].contains(&step.name.as_str()));
        ensure!(offer.state == "ended" && !was_frozen, "{offer:?}\n{timeline:?}");
    }
    runs_only_at(mesh, "s1")?;
    let after = source.container(SERVICE)?;
    ensure!((&after.owner, after.epoch) == (&before.owner, before.epoch), "{before:?}, then {after:?}");
    driver.goes_on().map(drop)
}

fn a_waiting_offer_yields_to_an_operator(Scene { mesh, car, service }: &Scene) -> Result<()> {
    let (source, mut driver) = (mesh.node(1), service.drive(car, "bodo")?);
    approach_until_awarded(mesh, car)?;
    let offered: Offered = source.ask(&["migrate", SERVICE, "--prefer", "s3", "--no-wait"])?;
    car.head_for(0.0, CELL);
    let offer = mesh.ended(source, &offered.offer)?;
    ensure!(offer.state == "done" && offer.winner_name.as_deref() == Some("s3"), "{offer:?}");
    // It then follows the vehicle back.
    car.sees("s1", SERVICE, "s1")?;
    runs_only_at(mesh, "s1")?;
    driver.goes_on().map(drop)
}

/// Other sites may keep warm copies, which do not run.
fn runs_only_at(mesh: &Mesh, owner: &str) -> Result<()> {
    until(&format!("the container runs only at {owner}"), LONG, || {
        for node in &mesh.nodes {
            let running = inspect::containers(node.site(), "running")?;
            ensure!(running.len() == usize::from(node.name == owner), "{} runs {running:?}", node.name);
        }
        Ok(())
    })
}

/// Drives to the edge of the first cell until `s2` has won an offer. A busy machine may need several approaches.
fn approach_until_awarded(mesh: &Mesh, car: &Vehicle) -> Result<()> {
    let awarded = || {
        let offers = mesh.node(1).offers()?;
        let is_waiting = |offer: &Offer| offer.winner_name.as_deref() == Some("s2") && !offer.is_over();
        ensure!(offers.iter().any(is_waiting), "the offers are {offers:?}");
        Ok(())
    };
    until("an offer ahead of time", LONG, || {
        car.head_for(0.48, SLOW_CELL);
        until("the award", SLOW_CELL, awarded).inspect_err(|_| {
            car.head_for(0.0, CELL);
            thread::sleep(CELL);
        })
    })
}

fn a_vehicle_cannot_reach_a_container_that_does_not_name_it(Scene { mesh, car, service }: &Scene) -> Result<()> {
    let private = Profiler::deploy(mesh, "private", &[])?;
    let address = private.address;
    run(car.command("ip").args(["route", "replace", &address.ip().to_string(), "dev", TUN]))?;
    send_beacons(car, car.address, address, "cleo")?;
    let connected = car.open(|| TcpStream::connect_timeout(&address, Duration::from_secs(2)));
    ensure!(connected.is_err(), "the vehicle has connected to a container that does not name it");
    beacons_arrive(car, service, "cleo")?;
    ensure!(private.counts("cleo")?.beacons == 0, "datagrams have reached a container that does not name the vehicle");

    mesh.node(1).say(&["update", "private", "--client", &car.id])?;
    beacons_arrive(car, &private, "cleo").context("after binding the vehicle")?;
    mesh.node(1).say(&["rm", "--force", "private"]).map(drop)
}

fn a_vehicle_cannot_send_as_another(Scene { mesh, car, service }: &Scene) -> Result<()> {
    let other = Vehicle::enroll(mesh, "other")?;
    mesh.node(1).say(&["update", SERVICE, "--client", &other.id])?;
    other.start_client()?;
    beacons_arrive(&other, service, "dora").context("from the other vehicle itself")?;

    let borrowed = format!("{}/32", other.address);
    run(car.command("ip").args(["addr", "add", &borrowed, "dev", "lo"]))?;
    send_beacons(car, other.address, service.address, "forged")?;
    run(car.command("ip").args(["addr", "del", &borrowed, "dev", "lo"]))?;
    // These follow the forged ones on the same path.
    beacons_arrive(car, service, "edda")?;
    ensure!(service.counts("forged")?.beacons == 0, "datagrams with another vehicle's address have arrived");
    mesh.node(1).say(&["update", SERVICE, "--remove-client", &other.id]).map(drop)
}

fn send_beacons(vehicle: &Vehicle, from: Ipv4Addr, to: SocketAddr, driver: &str) -> Result<()> {
    let socket = vehicle.open(|| UdpSocket::bind((from, 0)))?;
    for _ in 0..5 {
        socket.send_to(format!("beacon {driver}").as_bytes(), to).with_context(|| format!("send to {to}"))?;
    }
    Ok(())
}

fn beacons_arrive(vehicle: &Vehicle, service: &Profiler, driver: &str) -> Result<()> {
    until(&format!("datagrams of {} reach {}", vehicle.name, service.address), LONG, || {
        send_beacons(vehicle, vehicle.address, service.address, driver)?;
        ensure!(service.counts(driver)?.beacons > 0, "none has arrived");
        Ok(())
    })
}

fn the_connection_outlives_a_restart_of_the_client(Scene { car, service, .. }: &Scene) -> Result<()> {
    let mut driver = service.drive(car, "fay")?;
    car.kill_client();
    car.start_client()?;
    driver.goes_on().map(drop)
}

fn the_connection_outlives_half_a_minute_without_coverage(Scene { car, service, .. }: &Scene) -> Result<()> {
    let mut driver = service.drive(car, "gwen")?;
    car.lose_coverage()?;
    let before = driver.report()?;
    thread::sleep(NO_COVERAGE);
    let after = driver.report()?;
    ensure!(after.samples <= before.samples + 1, "samples passed without coverage: {before:?}, then {after:?}");
    car.hand_over("s1", &[])?;
    driver.goes_on().map(drop)
}

fn the_status_shows_whether_the_service_runs(Scene { mesh, car, .. }: &Scene) -> Result<()> {
    for (command, is_stopped) in [("stop", true), ("start", false)] {
        mesh.node(1).say(&[command, SERVICE])?;
        until("the client's status follows", LONG, || {
            let status = car.status()?;
            ensure!(status["containers"][0]["stopped"] == is_stopped, "after {command}: {status}");
            Ok(())
        })?;
    }
    Ok(())
}

fn the_connection_outlives_a_serving_site_that_does_not_own_the_container(scene: &Scene) -> Result<()> {
    let Scene { mesh, car, service } = scene;
    let (owner, serving) = (mesh.node(1), mesh.node(2));
    owner.stop()?;
    owner.run_with(Settings::default().with("mobility", "off").flags());
    owner.start()?;
    until("the sites agree again", LONG, || mesh.agree(&mesh.nodes))?;
    car.sees("s1", SERVICE, "s1")?;

    let mut driver = service.drive(car, "hana")?;
    car.cross(1, CELL, &[])?;
    car.sees("s2", SERVICE, "s1")?;
    driver.goes_on().context("through s2")?;

    serving.kill()?;
    serving.site().lab().power_off(serving.site())?;
    // The modem still names s2, whose cell still leads to the other sites.
    driver.goes_on().context("in the cell of the killed site")?;
    car.cross(1, CELL, &[])?;
    car.sees("s3", SERVICE, "s1")?;
    driver.goes_on().context("in the next cell").map(drop)
}
