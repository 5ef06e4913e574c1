//! Measures a vehicle's drive through four cells, and its client. `docs/performance/vehicles.md` describes the method.
//!
//! Each part has a lab of its own, so a part that fails leaves the others' results.

mod client;
mod handovers;
mod table;

use std::net::IpAddr;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::vehicle::Vehicle;
use godwit_tests::wait::{LONG, until};
use serde::Serialize;

use crate::report::Session;
use client::ClientCost;
use handovers::Drive;

const CONTAINER: &str = "service";
const MEMORY_MB: u64 = 256;
const DIRTY_MB_S: u64 = 5;
const CELL: Duration = Duration::from_secs(12);

/// The time between leaving a site and returning to it.
const ABSENCE: Duration = Duration::from_secs(48);

#[derive(Clone, Debug, Args)]
pub struct DriveArgs {
    /// Measure only this part; repeatable
    #[arg(long, value_name = "PART")]
    only: Vec<Part>,
    /// Handovers in each drive [default: 20 predictive, 8 reactive, 8 off]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    handovers: Option<u16>,
    /// The round trip between any two sites
    #[arg(long, value_name = "MS", default_value = "0")]
    round_trip: u16,
    /// Draw the radio's gaps from this CSV file's column `ho_exec_s`
    #[arg(long, value_name = "FILE")]
    gaps: Option<String>,
    /// Write the results, with every handover, to this file after each part
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    Predictive,
    Reactive,
    Off,
    Return,
    Client,
}

#[derive(Serialize)]
struct Results {
    session: Session,
    drives: Vec<Drive>,
    #[serde(rename = "return")]
    return_bytes: Option<ReturnBytes>,
    client: Option<ClientCost>,
    failures: Vec<String>,
}

#[derive(Serialize)]
struct ReturnBytes {
    first_move: u64,
    return_move: u64,
}

/// A mesh with the container at `s1`, and its vehicle in that site's cell.
struct Scene {
    car: Vehicle,
    address: IpAddr,
    mesh: Mesh,
}

/// Measures the chosen parts and prints the table.
///
/// # Errors
/// When a part has failed. The table is printed all the same.
pub fn run(args: &DriveArgs) -> Result<()> {
    let has = |part| args.only.is_empty() || args.only.contains(&part);
    let options: Vec<&str> = args.gaps.iter().flat_map(|file| ["--gaps", file.as_str()]).collect();
    let mut results = Results {
        session: Session::here(),
        drives: Vec::new(),
        return_bytes: None,
        client: None,
        failures: Vec::new(),
    };
    println!("{}", results.session.line());

    let drives = [(Part::Predictive, "predictive", 20), (Part::Reactive, "reactive", 8), (Part::Off, "off", 8)];
    for (_, mobility, count) in drives.into_iter().filter(|(part, ..)| has(*part)) {
        let outcome = Scene::play(args, mobility, DIRTY_MB_S, |scene| {
            handovers::measure(scene, mobility, args.handovers.unwrap_or(count), &options, &mut results.drives)
        });
        results.keep(mobility, outcome, args)?;
    }
    if has(Part::Return) || has(Part::Client) {
        let outcome = Scene::play(args, "predictive", 0, |scene| {
            // The client is measured while the container is away from its first site, which saves a minute.
            let departure = has(Part::Return).then(|| (Instant::now(), cross_with_container(scene, 1, &options)));
            let cost = has(Part::Client).then(|| client::measure(scene)).transpose();
            let cost = cost.map(|cost| results.client = cost);
            if let Some((departed, first_move)) = departure {
                let first_move = first_move?;
                thread::sleep(ABSENCE.saturating_sub(departed.elapsed()));
                let return_move = cross_with_container(scene, -1, &options)?;
                results.return_bytes = Some(ReturnBytes { first_move, return_move });
            }
            cost
        });
        results.keep("return and client", outcome, args)?;
    }
    print!("\n{}", table::render(&results));
    ensure!(results.failures.is_empty(), "some parts have failed:\n{}", results.failures.join("\n"));
    Ok(())
}

impl Results {
    /// Notes a part's failure, and writes all results so far.
    fn keep(&mut self, part: &str, outcome: Result<()>, args: &DriveArgs) -> Result<()> {
        if let Err(error) = outcome {
            let text = format!("{part}: {error:#}");
            eprintln!("bench: {text}");
            self.failures.extend(text.lines().next().map(str::to_owned));
        }
        let Some(file) = &args.json else { return Ok(()) };
        std::fs::write(file, serde_json::to_string_pretty(self)? + "\n")
            .with_context(|| format!("write {}", file.display()))
    }
}

impl Scene {
    fn play(
        args: &DriveArgs,
        mobility: &str,
        dirty_mb_s: u64,
        measure: impl FnOnce(&Self) -> Result<()>,
    ) -> Result<()> {
        // The sites share this machine, so its load must not move the container.
        let settings = Settings::default().with("cpu_threshold", 1000).with("memory_threshold", 1000);
        let link = crate::handoff::Link::Apart(args.round_trip).options();
        let mesh =
            Mesh::in_lab(4, &Vec::from_iter(link.iter().map(String::as_str)), &settings.with("mobility", mobility))?;
        let car = Vehicle::enroll(&mesh, "car")?;
        let load = Load { shared_mb: 0, dirty_mb_s, cpu_m: 500, ..Load::new(CONTAINER, MEMORY_MB) };
        let (container, _) = mesh.deploy(mesh.node(1), mesh.node(1), &load.with("--client", &car.id))?;
        let scene = Self { car, address: container.address.parse()?, mesh };
        let attached = scene.car.start_client().and_then(|()| scene.car.sees("s1", CONTAINER, "s1"));
        attached.and_then(|()| measure(&scene)).map_err(|why| scene.car.explained(&scene.mesh, why))
    }
}

/// Drives to a neighbouring cell, waits for the container to follow, and returns the bytes of that move.
fn cross_with_container(Scene { car, mesh, .. }: &Scene, direction: i8, options: &[&str]) -> Result<u64> {
    let source = mesh.named(&mesh.node(1).container(CONTAINER)?.owner_name)?;
    let site = car.cross(direction, CELL, options)?.site;
    until("the container follows", LONG, || {
        let offers = source.offers()?;
        let moved = offers.iter().find(|offer| offer.state == "done" && offer.winner_name.as_ref() == Some(&site));
        let timeline = source.timeline(&moved.with_context(|| format!("{offers:?}"))?.offer)?;
        timeline.bytes.context("the timeline has no count of bytes")
    })
}
