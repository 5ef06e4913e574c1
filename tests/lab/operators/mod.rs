//! Two operators and two tenants in one mesh. The scenarios share a lab.

mod constraints;
mod hosting;
mod key;
mod names;
mod networks;
mod ports;
mod resolver;

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::{Lab, Mesh, Node};

use resolver::Resolvers;

/// The tenants of the first operator, whom s1 knows.
const TENANTS: [&str; 2] = ["acme", "other"];

/// Four sites made by `up`, `invite` and `join`, of which only s1 validates. Each operator hosts the other.
///
/// | site | operator | engine |
/// | --- | --- | --- |
/// | s1, s2 | the first, whose key is at s1; s2 has the label `region=north` | Docker |
/// | s3 | the first | runc |
/// | s4 | the second | Docker |
fn two_operators() -> Result<Mesh> {
    let (lab, settings) = (Lab::up(4, &[])?, Settings::usual().with("return_after_drain", false));
    let node = |number| Node::in_lab(&lab.site(number));
    let mut mesh = Mesh::up(node(1), &settings)?;
    mesh.join(node(2), &["--set", r#"labels=["region=north"]"#], &settings)?;
    mesh.join(node(3), &[], &settings.clone().with("engine", "runc"))?;
    mesh.join(node(4), &["--independent"], &settings)?;
    mesh.hosts(1, 4).and_then(|()| mesh.hosts(4, 1))?;
    for tenant in TENANTS {
        mesh.node(1).say(&["tenant", "add", tenant])?;
    }
    Ok(mesh)
}

#[test]
fn operators_and_tenants_share_a_mesh_and_stay_apart() -> Result<()> {
    let mesh = two_operators()?;
    let resolvers = Resolvers::install(&mesh)?;
    resolvers.run(networks::operators_are_apart_unless_both_containers_opt_in)?;
    resolvers.run(names::equal_names_resolve_to_the_tenants_own_container)?;
    let failures = resolvers.failures();
    ensure!(failures.is_empty(), "{failures}");
    constraints::a_constrained_container_never_reaches_the_other_operator(&mesh).map_err(|why| mesh.explained(why))
}

#[test]
fn published_ports_stay_with_their_tenant() -> Result<()> {
    let mesh = two_operators()?;
    let resolvers = Resolvers::install(&mesh)?;
    resolvers.run(ports::a_former_port_is_kept_for_its_tenant)?;
    resolvers.run(ports::a_guest_gets_no_port_of_the_site)?;
    let failures = resolvers.failures();
    ensure!(failures.is_empty(), "{failures}");
    Ok(())
}
