//! A container migrates between two sites behind NAT with random ports, so a third site relays all of their traffic.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node};

/// What a provider's router would do to a site behind it.
const HIDE: &str = "nft -f - <<'RULES'
table inet guard {
  chain own { type filter hook input priority -5; ct state new tcp dport 4101 drop; ct state new udp dport 4101 drop; }
}
table ip translation {
  chain out { type nat hook postrouting priority 90; tcp sport 4101 masquerade random; udp sport 4101 masquerade random; }
}
RULES";

#[test]
fn a_container_moves_between_two_sites_that_only_a_relay_connects() -> Result<()> {
    let lab = Lab::up(4, &[])?;
    for number in [3, 4] {
        lab.site(number).shell(HIDE)?;
    }
    let nodes = (1..=4).map(|number| Node::in_lab(&lab.site(number))).collect();
    let mesh = Mesh::found(nodes, &Settings::usual())?;
    let (source, target) = (mesh.node(3), mesh.node(4));
    let relayed = || -> Result<()> {
        let sites = source.sites()?;
        let line = sites.iter().find(|line| line.name == target.name).context("the target is no site")?;
        ensure!(line.relay.is_some(), "{line:?} is reached directly");
        Ok(())
    };
    relayed()?;

    let (_, workload) = mesh.deploy(source, mesh.node(1), &Load::new("hermit", 64))?;
    let before = workload.remember()?;
    let offer = mesh.migrate(source, "hermit", Some(&target.name))?;
    ensure!(offer.state == "done", "{offer:?}\n{}", mesh.explain());
    ensure!(offer.winner_name.as_deref() == Some(&target.name), "{offer:?}");
    mesh.until("the workload answers", LONG, |_| workload.count())?;
    workload.check(&before)?;
    relayed()
}
