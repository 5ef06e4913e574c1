//! `godwit history` on a mesh of local processes.

use anyhow::{Result, ensure};
use ed25519_dalek::SigningKey;
use godwit_ledger::replica::LedgerMessage;
use godwit_protocol::bounded::List;
use godwit_tests::wait::LONG;
use godwit_tests::{artifacts, large, registrar};
use serde_json::Value;

#[test]
fn the_first_revision_has_the_time_of_its_registration() -> Result<()> {
    let key = SigningKey::from_bytes(&[79; 32]);
    let mesh = large::found(&artifacts::scratch("history")?, 1, 1, &[registrar::member_line(&key)?], &[])?;
    let node = mesh.node(1);
    node.start()?;
    let runtime = tokio::runtime::Runtime::new()?;
    let (net, validator) = registrar::join(&runtime, &mesh, &key)?;
    let records = List::first([registrar::registration(&key, net.mesh(), 0, "cam")?.into_signed()]);
    net.send_ledger(validator, &godwit_protocol::encode(&LedgerMessage::Records(records))?.into())?;

    let found: Value = mesh.until("the registration is stored", LONG, |_| {
        let page: Value = serde_json::from_str(&node.get("/v1/records?kind=register")?)?;
        ensure!(page["records"][0]["time_ms"].is_u64(), "{page}");
        Ok(page["records"][0].clone())
    })?;
    let history: Value = node.ask(&["history", found["container"].as_str().unwrap_or_default()])?;
    ensure!(history[0]["revision"] == 1 && history[0]["time_ms"] == found["time_ms"], "{history}");
    Ok(())
}
