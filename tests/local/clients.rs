//! `godwit client enroll`, `list`, `unenroll` and `report`, and `godwit update`, on a mesh of local processes.

use anyhow::{Context, Result, bail, ensure};
use ed25519_dalek::SigningKey;
use godwit_ledger::replica::LedgerMessage;
use godwit_protocol::bounded::List;
use godwit_protocol::{Message, Signed};
use godwit_tests::genesis::{self, Settings};
use godwit_tests::upgrade::refusal;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, artifacts, large};
use serde_json::Value;

use godwit_tests::registrar;

fn new_client(node: &Node, key: &str) -> Result<String> {
    let made: Value = node.ask(&["client", "init", "--key", &node.path(key)])?;
    Ok(made["client"].as_str().context("no client id")?.to_owned())
}

fn refuses(node: &Node, arguments: &[&str], cause: &str) -> Result<()> {
    let said = refusal(node, arguments)?;
    ensure!(said.contains(cause), "godwit {arguments:?}: {said}");
    Ok(())
}

#[test]
fn clients_are_enrolled_once_and_unenrolled_by_name() -> Result<()> {
    let dir = artifacts::scratch("clients")?;
    let nodes = (1..=2).map(|n| Node::here(&format!("n{n}"), &dir.join(n.to_string()))).collect::<Result<_>>()?;
    let mesh = Mesh { nodes };
    genesis::found_with(&mesh.nodes, &[], &[], &Settings::usual())?;
    mesh.nodes.iter().try_for_each(Node::start)?;
    mesh.until("the sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    let (first, second) = (mesh.node(1), mesh.node(2));
    let (car, bus) = (new_client(first, "car.key")?, new_client(first, "bus.key")?);
    let enroll_car = ["client", "enroll", &car, "--name", "car-7"];
    let enrolled: Value = mesh.until("the car is enrolled", LONG, |_| first.ask(&enroll_car))?;
    ensure!(enrolled["client"] == car.as_str() && enrolled["name"] == "car-7", "{enrolled}");
    let again: Value =
        mesh.until("it is enrolled again", LONG, |_| second.ask(&["client", "enroll", &car, "--name", "other"]))?;
    ensure!(again == enrolled, "{again}");
    let address = second.show(&["client", "enroll", &bus, "--name", "bus-1"])?;
    ensure!(address.trim().parse::<std::net::Ipv4Addr>().is_ok() && enrolled["address"] != address.trim(), "{address}");
    mesh.until("the first site lists both", LONG, |_| {
        let listed = first.show(&["client", "list"])?;
        let has = |words: [&str; 2]| listed.lines().any(|line| words.iter().all(|word| line.contains(word)));
        ensure!(has(["car-7", "n1"]) && has(["bus-1", address.trim()]), "{listed}");
        Ok(())
    })?;

    refuses(first, &["client", "enroll", &car, "--name", ""], "name is empty")?;
    refuses(first, &["client", "enroll", &car, "--name", "car-7", "--container", "cam"], "no container")?;
    refuses(first, &["update", "cam", "--client", "tram"], "godwit client list")?;
    refuses(first, &["update", "cam", "--client", "car-7", "--remove-client", &car], "both added and removed")?;
    refuses(first, &["update", &"31".repeat(16), "--client", "car-7"], "is not in the mesh")?;

    second.say(&["client", "unenroll", "car-7"])?;
    refuses(second, &["client", "unenroll", &car], "is not enrolled")?;
    let left: Vec<Value> = second.ask(&["client", "list"])?;
    ensure!(left.len() == 1 && left[0]["client"] == bus.as_str(), "{left:?}");
    let audit: Value = second.ask(&["audit", "--live", "--genesis", &second.genesis()])?;
    ensure!(audit["records"]["enroll"] == 2 && audit["records"]["unenroll"] == 1, "{audit}");
    Ok(())
}

#[test]
fn forty_reports_without_a_pause_are_all_accepted() -> Result<()> {
    let key = SigningKey::from_bytes(&[78; 32]);
    let mesh = large::found(&artifacts::scratch("reports")?, 1, 1, &[registrar::member_line(&key)?], &[])?;
    let node = mesh.node(1);
    node.start()?;
    let runtime = tokio::runtime::Runtime::new()?;
    let (net, validator) = registrar::join(&runtime, &mesh, &key)?;
    let mut record = registrar::registration(&key, net.mesh(), 0, "cam")?.into_signed().body;
    let Message::Register(register) = &mut record.message else { bail!("not a registration") };
    register.clients = List::first([new_client(node, "car.key")?.parse()?]);
    let records = List::first([Signed::sign(&net.mesh(), &key, record)?.into_signed()]);
    net.send_ledger(validator, &godwit_protocol::encode(&LedgerMessage::Records(records))?.into())?;

    let (key, genesis) = (node.path("car.key"), node.genesis());
    let report = || node.show(&["client", "report", "--key", &key, "--genesis", &genesis, "--signal", "n1=-70"]);
    mesh.until("the client may report", LONG, |_| report())?;
    (0..40).try_for_each(|_| report().map(drop))
}
