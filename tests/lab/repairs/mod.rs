//! State that CRIU alone would damage moves whole, or is refused by name. The scenarios share a lab, and each removes its containers.

mod channels;
mod connections;
mod differential;
mod files;
mod health_checks;
mod proxied;
mod supervisors;
mod terms;

use anyhow::Result;
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;

/// Two departures from each engine, and two arrivals at each.
const MOVES: [(&str, &str); 4] = [("s1", "s2"), ("s2", "s3"), ("s3", "s4"), ("s4", "s1")];

type Scenario = fn(&Mesh) -> Result<()>;

#[rustfmt::skip]
const SCENARIOS: &[(&str, Scenario)] = &[
    ("connections", connections::move_whole),
    ("channels", channels::move_whole),
    ("differential", differential::a_few_seeds_hold),
    ("files", files::move_whole),
    ("health_checks", health_checks::a_running_one_is_no_obstacle),
    ("proxied", proxied::no_request_fails),
];

/// s1 and s2 have Docker, and s3 and s4 runc.
fn both_engines() -> Result<Mesh> {
    Mesh::joined_in_lab(
        &[],
        &["docker", "docker", "runc", "runc"].map(|engine| Settings::usual().with("engine", engine)),
    )
}

/// `GODWIT_SCENARIO` selects one scenario.
#[test]
fn each_case_moves_whole_with_both_engines() -> Result<()> {
    let (mesh, only) = (both_engines()?, std::env::var("GODWIT_SCENARIO").ok());
    let selected: Vec<_> = SCENARIOS.iter().filter(|(name, _)| only.as_ref().is_none_or(|only| only == name)).collect();
    anyhow::ensure!(!selected.is_empty(), "GODWIT_SCENARIO names no scenario");
    selected.iter().try_for_each(|(name, scenario)| scenario(&mesh).map_err(|why| why.context(*name)))
}
