//! A mesh that has outgrown its neighbourhoods, and a state with many containers, on loopback with default settings.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ed25519_dalek::SigningKey;
use godwit_protocol::bounded::List;
use godwit_protocol::neighbourhood::SUMMARY_PERIOD_MAX;
use godwit_tests::genesis::Change;
use godwit_tests::large::{agree, found, hear_each_other, metric};
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, artifacts};

use godwit_tests::registrar;

/// Two more than all pairs of which connect.
const SITES: usize = 19;

/// The four validators, and half of the members.
const SURVIVORS: usize = SITES - (SITES - 4) / 2;

#[test]
fn sites_with_few_connections_know_all_others_and_follow_the_ledger_when_their_neighbours_die() -> Result<()> {
    lose_half_of_the_members().map(drop)
}

#[test]
fn the_survivors_learn_who_is_down_and_the_others_catch_up_when_they_return() -> Result<()> {
    let mesh = lose_half_of_the_members()?;
    let (survivors, victims) = mesh.nodes.split_at(SURVIVORS);
    // A victim that fewer than two survivors have as a neighbour counts as up until it has missed two summaries.
    let two_summaries = Duration::from_millis(2 * SUMMARY_PERIOD_MAX.0);
    mesh.until("the survivors know who is down", LONG + two_summaries, |_| hear_each_other(survivors))?;

    victims.iter().try_for_each(Node::start)?;
    mesh.until("the others have caught up", LONG, |mesh| agree(&mesh.nodes))?;
    mesh.until("every site hears all others again", LONG, |mesh| hear_each_other(&mesh.nodes))
}

fn lose_half_of_the_members() -> Result<Mesh> {
    let dir = artifacts::scratch("large")?;
    let mesh = found(&dir, 4, SITES, &[], &[])?;
    mesh.nodes.iter().try_for_each(Node::start)?;
    let (validators, members) = mesh.nodes.split_at(4);
    mesh.until("every site hears all others", LONG, |mesh| hear_each_other(&mesh.nodes))?;
    mesh.until("the members have few connections", LONG, |_| {
        let peers = members.iter().map(|node| Ok(node.status()?.peers as usize)).sum::<Result<usize>>()?;
        ensure!(peers < members.len() * SITES * 3 / 4, "they have {peers}");
        Ok(())
    })?;

    Change::admit(&dir, "first")?.commit(&mesh, validators)?;
    mesh.until("every site has the block", LONG, |mesh| agree(&mesh.nodes))?;

    // Half of the members die, and with them most feeders and neighbours of the others.
    let (survivors, victims) = mesh.nodes.split_at(SURVIVORS);
    victims.iter().try_for_each(Node::kill)?;
    Change::admit(&dir, "second")?.commit(&mesh, validators)?;
    mesh.until("the survivors have the next block", LONG, |_| agree(survivors))?;
    Ok(mesh)
}

/// The other sites answer that they have another operator.
#[test]
fn commands_reach_the_sites_to_which_there_is_no_connection() -> Result<()> {
    let mesh = found(&artifacts::scratch("large-commands")?, 4, SITES, &[], &[])?;
    mesh.nodes.iter().try_for_each(Node::start)?;
    mesh.until("every site hears all others", LONG, |mesh| hear_each_other(&mesh.nodes))?;
    let members = &mesh.nodes[4..];
    let fewest = members
        .iter()
        .min_by_key(|node| node.status().map_or(u32::MAX, |status| status.peers))
        .context("no members")?;
    let status: serde_json::Value = fewest.ask(&["status"])?;
    let neighbours = status["neighbours"].as_array().context("no neighbours")?;
    ensure!((1..SITES / 2).contains(&neighbours.len()), "{neighbours:?}");
    for node in mesh.others(fewest) {
        let refusal = fewest.say(&["drain", &node.name]).err().context("a site obeys another operator")?;
        ensure!(format!("{refusal:#}").contains(&format!("at {}: only this site's own", node.name)), "{refusal:#}");
    }
    Ok(())
}

/// The count includes all that the daemon does with the state, on any thread.
#[test]
fn a_sites_work_for_a_block_does_not_grow_with_the_state() -> Result<()> {
    const BLOCKS: u16 = 40;
    let key = SigningKey::from_bytes(&[77; 32]);
    let mesh = found(&artifacts::scratch("block-work")?, 1, 1, &[registrar::member_line(&key)?], &[])?;
    let node = mesh.node(1);
    node.start()?;
    let runtime = tokio::runtime::Runtime::new()?;
    let (net, validator) = registrar::join(&runtime, &mesh, &key)?;
    let id = net.mesh();

    let register = |numbers: std::ops::Range<u16>| {
        let records =
            numbers.clone().map(|n| Ok(registrar::registration(&key, id, n, &format!("c{n}"))?.into_signed()));
        let before = node.status()?.height;
        let message = godwit_ledger::replica::LedgerMessage::Records(List::first(records.collect::<Result<Vec<_>>>()?));
        net.send_ledger(validator, &godwit_protocol::encode(&message)?.into())?;
        mesh.until("the records are committed", LONG, |_| {
            // `sites` may scan the containers, so it is not asked while single records are counted.
            let has_all = || Ok(node.sites()?.iter().any(|site| site.containers == u32::from(numbers.end)));
            let is_done: Result<bool> = if numbers.len() == 1 { Ok(node.status()?.height > before) } else { has_all() };
            ensure!(is_done?, "not all");
            Ok(())
        })
    };
    let mut next = 0;
    let mut work_at = |containers: u16| -> Result<u64> {
        while next < containers {
            register(next..next + 64)?;
            next += 64;
        }
        // The counter is brought up to date by a block, so each reading of the metrics counts after the next one.
        let mut readings = Vec::new();
        for blocks in [1, BLOCKS] {
            (next..next + blocks).try_for_each(|n| register(n..n + 1))?;
            next += blocks;
            readings.push(metric(node, "godwit_ledger_state_operations_total")?);
        }
        Ok((readings[1] - readings[0]) / u64::from(BLOCKS))
    };
    let (small, large) = (work_at(128)?, work_at(4_096)?);
    // One scan of the containers for each block would add 8,000. Those of the reading of the metrics add about 1,000.
    ensure!(
        small > 0 && large < small + 4_000,
        "{small} operations for a block at 128 containers, and {large} at 4,096"
    );
    Ok(())
}
