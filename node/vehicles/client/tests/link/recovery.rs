//! A running client at a recovery that its operator has not signed.

use godwit_access::directory::Proof;
use godwit_client::recovery::accept;
use godwit_ledger::light::certified_record::CertifiedRecord;
use godwit_ledger::light::validator_chain::ValidatorChain;
use godwit_ledger::recover;
use godwit_ledger::testing::{key, site};
use godwit_protocol::bounded::List;

use crate::harness::{Sites, enter, ledger, soon};

#[tokio::test]
async fn a_running_client_waits_at_a_recovery_until_its_hash_is_accepted() {
    let (sites, dir) = (Sites::with(ledger()).await, tempfile::tempdir().unwrap());
    let mut client = sites.client(dir.path(), true);
    enter(&mut client, 1).await;

    let state = &sites.mesh.state;
    let plan = recover::plan(state, site(1), &[0, 2, 3].map(site).into()).unwrap();
    let tips = vec![recover::sign_tip(state, &key(1), &plan)];
    let block = recover::build(state, &key(1), sites.mesh.now, (plan, Vec::new()), tips).unwrap();
    let (signature, after) = (recover::sign(state, &key(1), &block).unwrap(), sites.mesh.judge(&block).unwrap().state);
    let committed = recover::certify(block, vec![signature]).unwrap();
    let chain = ValidatorChain { links: List::first(CertifiedRecord::of(&committed, 0)) };
    let hash = committed.block.header.hash();
    sites.gateways[&site(1)].follow(after, Some(Proof { chain, certificate: committed.certificate }));

    let status = soon(client.status.wait_for(|status| status.recovery.is_some())).await.unwrap().clone();
    assert!(status.to_string().contains(&format!("godwit-client accept-recovery {hash}")), "{status}");
    accept(status.state_dir.as_deref().unwrap().as_ref(), hash).unwrap();
    soon(client.status.wait_for(|status| status.recovery.is_none())).await.unwrap();
}
