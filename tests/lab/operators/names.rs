//! Names resolve within a tenant, with both engines and both C libraries.

use anyhow::Result;
use godwit_tests::view::Container;
use godwit_tests::wait::LONG;

use super::resolver::{NONE, Resolvers};

const OUTSIDE: (&str, &str) = ("name outside.example", "192.0.2.7");

pub fn equal_names_resolve_to_the_tenants_own_container(lab: &Resolvers) -> Result<()> {
    // Each engine has each library, and each container a namesake beside it.
    let mut db = lab.deploy(1, "glibc", "--tenant acme --name db -p 9000:8080")?;
    let mut app = lab.deploy(1, "musl", "--tenant acme --name app --site s3")?;
    let other_db = lab.deploy(1, "musl", "--tenant other --name db --hostname app --network-alias vault")?;
    let other_app = lab.deploy(1, "glibc", "--tenant other --name app --site s3")?;
    lab.mesh.until("all sites know the containers", LONG, |mesh| mesh.agree(&mesh.nodes))?;

    resolves(lab, &db, &app)?;
    resolves(lab, &app, &db)?;
    resolves(lab, &other_app, &other_db)?;
    lab.expect(&other_db, &[("name db", &other_db.address), ("name vault", &other_db.address), OUTSIDE])?;
    docker_reveals_nothing(lab, &db, &app, &other_db)?;

    lab.move_to(&mut db, "s3")?;
    lab.move_to(&mut app, "s1")?;
    resolves(lab, &db, &app)?;
    resolves(lab, &app, &db)?;
    docker_reveals_nothing(lab, &app, &db, &other_db)?;
    lab.expect_refusal("--tenant other --name rival -p 9000:8080", "port 9000");

    for (site, containers) in [(3, [&db, &other_app]), (1, [&app, &other_db])] {
        lab.mesh.node(site).kill()?;
        let asked = containers.iter().try_for_each(|container| lab.expect(container, &[OUTSIDE]));
        lab.mesh.node(site).start().and(asked)?;
    }
    lab.mesh.until("the sites are back", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    resolves(lab, &app, &db)
}

fn resolves(lab: &Resolvers, asker: &Container, peer: &Container) -> Result<()> {
    let Container { name, address, .. } = peer;
    let (short, full) = (format!("name {name}"), format!("{name}.godwit"));
    // musl takes the first answer of any name server, so one query may be right by chance.
    lab.expect(asker, &[(short.as_str(), address.as_str()); 5])?;
    lab.expect(asker, &[(&format!("name {full}"), address), (&format!("reverse {address}"), &full), OUTSIDE])
}

/// Asks for all that Docker at s1 knows of another tenant's container, also at the address of Docker's own name server.
fn docker_reveals_nothing(lab: &Resolvers, asker: &Container, peer: &Container, stranger: &Container) -> Result<()> {
    let list = format!("docker ps -f name={} --format '{{{{.ID}}}} {{{{.Names}}}}'", &stranger.container[..8]);
    for name in lab.mesh.node(1).site().shell(&list)?.split_whitespace().chain(["vault"]) {
        lab.expect(asker, &[(&format!("name {name}"), NONE), (&format!("embedded {name}"), NONE)])?;
    }
    let (reverse, embedded) = (format!("reverse {}", stranger.address), format!("embedded {}", peer.name));
    lab.expect(asker, &[(&reverse, NONE), (&embedded, &peer.address)])
}
