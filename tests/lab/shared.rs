//! Non-destructive scenarios share one lab, because starting four sites takes longer than most of them.

use anyhow::{Context, Result};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, inspect};

use crate::{modes, moves};

/// A test with its name, for a mesh of four sites without containers.
type Scenario = (&'static str, fn(&Mesh) -> Result<()>);

const SCENARIOS: [Scenario; 5] = [
    // First, while no site has the image.
    ("stateless", moves::a_stateless_container_starts_anew_at_a_site_that_lacked_its_image),
    ("target", moves::a_container_moves_to_the_named_site_or_not_at_all),
    ("mobility", moves::a_container_follows_its_client_to_the_site_with_the_best_signal),
    ("drain", moves::a_drained_site_is_empty_and_takes_nothing_until_that_ends),
    ("modes", modes::a_container_moves_there_and_back_in_every_mode),
];

#[test]
fn containers_move_for_each_reason_and_in_each_mode() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    for (name, scenario) in SCENARIOS {
        eprintln!("scenario {name}");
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
