//! A backup holds a container's memory and secrets, so it needs the grants that `exec` and `cp` need.

use ed25519_dalek::SigningKey;
use godwit_ledger::replica::LedgerMessage;
use godwit_protocol::application::AddedCapabilities;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::List;
use godwit_protocol::{Signed, encode};
use godwit_tests::{large, registrar};

use super::*;

const SYS_NICE: u64 = 1 << 23;

#[test]
fn a_deployer_gets_no_backup_of_a_container_with_capabilities_that_deployers_lack() -> Result<()> {
    let key = SigningKey::from_bytes(&[79; 32]);
    let mesh = large::found(&artifacts::scratch("users-backup")?, 1, 1, &[registrar::member_line(&key)?], &[])?;
    let settings = Settings::usual().with("api_listen", "127.0.0.1:0").with("deployer_capabilities", "CHOWN");
    mesh.node(1).run_with(settings.flags());
    mesh.node(1).start()?;
    let runtime = tokio::runtime::Runtime::new()?;
    let (net, validator) = registrar::join(&runtime, &mesh, &key)?;
    let plain = registrar::registration(&key, net.mesh(), 0, "plain")?;
    let mut strong = registrar::registration(&key, net.mesh(), 1, "strong")?.into_signed().body;
    strong.message = strong.message.with_attributes(Attributes::default().with(&AddedCapabilities(SYS_NICE)));
    let records = List::first([plain.into_signed(), Signed::sign(&net.mesh(), &key, strong)?.into_signed()]);
    net.send_ledger(validator, &encode(&LedgerMessage::Records(records))?.into())?;
    for name in ["plain", "strong"] {
        mesh.until("the container is registered", LONG, |mesh| mesh.node(1).get(&format!("/v1/containers/{name}")))?;
    }

    let site = Site::of(mesh)?;
    let (root, dora) = (bearer(&site.user("root", "admin", None)?), bearer(&site.user("dora", "deployer", None)?));
    // No container runs on loopback, so a request that passes the check learns that its container is elsewhere.
    for (who, container, expected) in [
        (&dora, "strong", "`deployer_capabilities`"),
        (&dora, "plain", "is at guest"),
        (&root, "strong", "is at guest"),
    ] {
        let request = site.request(who, &format!("POST /v1/containers/{container}/checkpoint"), &Value::Null)?;
        let response = std::io::read_to_string(request)?;
        ensure!(response.contains(expected), "{container}: {response}");
    }
    Ok(())
}
