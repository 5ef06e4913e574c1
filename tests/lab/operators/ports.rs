//! No container takes the clients of another tenant's or operator's published port, or those of the site itself.

use anyhow::{Result, ensure};
use godwit_tests::wait::LONG;

use super::resolver::{PROGRAM, Resolvers};

/// The host name of whatever answers at a site's port, for a client at s4.
fn served_by(lab: &Resolvers, site: usize, port: u16) -> Result<String> {
    lab.mesh.node(4).site().shell(&format!("{PROGRAM} call {} {port} host", lab.mesh.node(site).site().address()))
}

pub fn a_former_port_is_kept_for_its_tenant(lab: &Resolvers) -> Result<()> {
    let (mesh, admin) = (lab.mesh, lab.mesh.node(1));
    let ports: String = (9000..9005).map(|port| format!(" -p {port}:8080")).collect();
    let mut shop = lab.deploy(1, "musl", &format!("--tenant acme --name shop --site s3 {ports}"))?;
    lab.move_to(&mut shop, "s2")?;

    let foreign = lab.deploy(4, "musl", "--name foreign -p 9000:8080")?;
    mesh.migrate(mesh.node(4), &foreign.container, Some("s3"))?;
    let server = served_by(lab, 3, 9000)?;
    if server != "shop" {
        lab.fail(format!("`{server}` has arrived, and taken a former port"));
    }

    admin.say(&["stop", &shop.container])?;
    // Without an interface at its address, the clients would wait and then get "No route to host".
    for site in [2, 3] {
        let dial = format!("bash -c ': </dev/tcp/{}/9001' 2>&1 | grep refused", mesh.node(site).site().address());
        mesh.until("a stopped container's port refuses clients", LONG, |_| mesh.node(4).site().shell(&dial))?;
    }
    lab.expect_refusal("--tenant other --name beside-stopped --site s2 -p 9001:8080", "port 9001");

    mesh.node(3).power_cycle()?;
    mesh.until("the site is back", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    lab.expect_refusal("--tenant other --name after-reboot --site s3 -p 9002:8080", "port 9002");
    let successor = "--tenant acme --name successor --site s3 -p 9003:8080";
    lab.expect_refusal(successor, "shop has the port 9003/tcp at s3");
    lab.expect_refusal("--name own --site s3 -p 9004:8080", "shop has the port 9004/tcp at s3");
    admin.say(&["update", &shop.container, "--port-home", "s2"])?;
    mesh.until("all sites know the new home", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    lab.deploy(1, "musl", successor)?;
    lab.deploy(1, "musl", "--name own --site s3 -p 9004:8080")?;
    ensure!([served_by(lab, 3, 9003)?, served_by(lab, 3, 9004)?] == ["successor", "own"]);

    lab.remove_all()?;
    mesh.until("all sites know of the removals", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    lab.deploy(1, "musl", "--tenant other --name heir --site s3 -p 9002:8080").map(drop)
}

pub fn a_guest_gets_no_port_of_the_site(lab: &Resolvers) -> Result<()> {
    // The site opens this port only once a vehicle is enrolled.
    lab.expect_refusal("--tenant acme --name access -p 4102:8080/udp", "port 4102");

    // No server of the host can start on a published port, and lose its clients to the container.
    lab.deploy(1, "musl", "--tenant acme --name early --site s3 -p 8080:8080")?;
    ensure!(served_by(lab, 3, 8080)? == "early");
    lab.mesh.node(3).site().shell(&format!("timeout 10 {PROGRAM} serve || test $? = 1")).map(drop)
}
