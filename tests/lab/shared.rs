//! Scenarios that leave their sites intact share a mesh, which spares each the start and the end of a lab.
//!
//! `GODWIT_SCENARIO=NAME` runs only the scenario of that name.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, inspect};

use crate::{backup, cleanup, compose, compose_keys, docker_api, endings, failures, host, idle, modes, moves, sleep};

/// A test with its name, for a mesh without containers. One that injects a fault is the last of its list, because failed
/// dumps and restores are excused from then on.
pub type Scenario = (&'static str, fn(&Mesh) -> Result<()>);

/// For four sites with Docker.
const MOVES: &[Scenario] = &[
    // First, while no site has the image.
    ("stateless", moves::a_stateless_container_starts_anew_at_a_site_that_lacked_its_image),
    ("target", moves::a_container_moves_to_the_named_site_or_not_at_all),
    ("mobility", moves::a_container_follows_its_client_to_the_site_with_the_best_signal),
    ("drain", moves::a_drained_site_is_empty_and_takes_nothing_until_that_ends),
    ("modes", modes::a_container_moves_there_and_back_in_every_mode),
    ("failures", failures::a_container_that_criu_refuses_stays_where_it_is_and_runs),
];

/// For a site with Docker and one with runc, with default settings.
const BOTH_ENGINES: &[Scenario] = &[
    // First, while the sites have no images.
    ("cleanup", cleanup::images_are_listed_removed_and_pruned_and_logs_are_bounded),
    ("sleep", sleep::an_idle_container_sleeps_moves_asleep_and_is_woken_by_a_packet),
    ("host", host::host_access_pins_and_network_options_move_with_both_engines),
    ("docker_api", docker_api::dockers_client_reads_the_mesh_from_a_container_that_moves),
    ("endings", endings::a_kill_for_memory_a_crash_a_loop_and_a_failed_check_differ_from_a_stop),
];

/// For a single site with default settings.
const ONE_SITE: &[Scenario] = &[
    ("idle", idle::an_idle_site_starts_no_program_and_still_notices_a_flush_and_an_exit),
    ("backup", backup::a_backup_restores_memory_and_files_as_a_new_container_and_a_damaged_one_is_refused),
    ("compose", compose::a_dry_run_refuses_what_the_real_run_does_and_neither_changes_a_container),
    ("compose_keys", compose_keys::a_key_is_honoured_or_refused_until_its_loss_is_accepted),
    ("unnamed", cleanup::prunes::a_volume_without_a_name_is_deleted_only_on_request),
    // Last, because it removes the site's images.
    ("prunes", cleanup::prunes::a_stopped_container_and_a_sleeper_outlast_dockers_prunes),
];

#[test]
fn containers_move_for_each_reason_and_in_each_mode() -> Result<()> {
    play(MOVES, || Mesh::in_lab(4, &[], &Settings::usual()))
}

#[test]
fn containers_sleep_use_their_host_and_end_with_both_engines() -> Result<()> {
    play(BOTH_ENGINES, || cleanup::both_engines(&[], Settings::default()))
}

#[test]
fn a_single_site_restores_checkpoints_and_checks_compose_files() -> Result<()> {
    play(ONE_SITE, || Mesh::joined_in_lab(&[], &[Settings::default()]))
}

/// Reports the failure of each case that has shared a lab, and not only the first.
pub fn all_pass(cases: impl IntoIterator<Item = Result<()>>) -> Result<()> {
    let failures = (1..).zip(cases).filter_map(|(number, case)| Some(format!("case {number}: {:#}", case.err()?)));
    let failures = Vec::from_iter(failures);
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// The scenarios of a list that `GODWIT_SCENARIO` leaves.
pub fn chosen(scenarios: &[Scenario]) -> Result<Vec<&Scenario>> {
    let only = std::env::var("GODWIT_SCENARIO").ok();
    let is_chosen = |(name, _): &&Scenario| only.as_ref().is_none_or(|only| only == name);
    let mut all = [MOVES, BOTH_ENGINES, ONE_SITE, crate::from_docker::SCENARIOS].into_iter().flatten();
    ensure!(all.any(|scenario| is_chosen(&scenario)), "GODWIT_SCENARIO names no scenario");
    Ok(scenarios.iter().filter(is_chosen).collect())
}

fn play(scenarios: &[Scenario], start: fn() -> Result<Mesh>) -> Result<()> {
    let chosen = chosen(scenarios)?;
    if chosen.is_empty() {
        return Ok(());
    }
    let (began, mesh) = (Instant::now(), start()?);
    for (name, scenario) in chosen {
        eprintln!("scenario {name}, after {} s", began.elapsed().as_secs());
        scenario(&mesh).and_then(|()| remove_containers(&mesh)).with_context(|| format!("scenario {name}"))?;
    }
    Ok(())
}

fn remove_containers(mesh: &Mesh) -> Result<()> {
    mesh.until("the sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    for container in mesh.node(1).ask::<Vec<godwit_tests::view::Container>>(&["ps"])? {
        mesh.named(&container.owner_name)?.say(&["rm", "--force", &container.container])?;
    }
    mesh.until("nothing is left", LONG, |mesh| inspect::quiet(&mesh.nodes, "nobody"))
}
