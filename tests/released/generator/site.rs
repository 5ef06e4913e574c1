//! Writes the data directories of the released site.

use std::fs;
use std::path::Path;

use godwit::journal::Journal;
use godwit_ledger::block::Height;
use godwit_ledger::replica::{Adopted, Commit, Config, Effect, Input, Replica};
use godwit_ledger::rules::{validate, verify_records};
use godwit_ledger::state::State;
use godwit_ledger::store::{Disk, Store};
use godwit_ledger::sync::snapshot::{Offer as SnapshotOffer, chunk_hash};
use godwit_ledger::testing::*;
use godwit_ledger::wal::Wal;
use godwit_protocol::abort::Then;
use godwit_protocol::bounded::List;
use godwit_protocol::evidence::Evidence;
use godwit_protocol::handoff::Promise;
use godwit_protocol::membership::{Change, Role};
use godwit_protocol::register::Retire;
use godwit_protocol::vote::Proposal;
use godwit_protocol::yield_::Yield;
use godwit_protocol::{Epoch, Hash, Message, Millis, OfferId, Signed};
use serde_json::{Value, json};

fn change(mesh: &mut Mesh, change: Change) {
    let message = mesh.membership(mesh.state.membership_epoch(), change, &mesh.signers);
    mesh.say(0, message);
}

fn yielded(offer: OfferId, target: u8) -> Yield {
    let (freeze_ms, collect_ms, root) = (Millis(7), Millis(5), Hash::of(b"manifest"));
    Yield { offer, attempt: 1, target: site(target), epoch: Epoch(1), freeze_ms, collect_ms, root }
}

/// Every kind of record, and site 0's journal. Sites 0 and 1 are the validators at the end.
pub fn history() -> (Mesh, Vec<Promise>) {
    let mut mesh = Mesh::new();
    // Container 1 leaves site 0, and container 2 arrives there.
    let left = mesh.received(1);
    mesh.say(1, done(left));
    mesh.say(1, Message::Register(register(2)));
    let came = mesh.say(1, Message::Offer(offer(2, 1, &[0, 2, 3])));
    mesh.say(0, bid(came, 100));
    mesh.say(2, decline(came, 0));
    mesh.say(3, decline(came, 0));
    mesh.say(0, ready(came, 1));
    let receipt = mesh.receipt_of(1, came, 1, yielded(came, 0));
    mesh.say(0, receipt.clone());
    mesh.say(0, done(came));
    // Container 3 is declined and aborted, then nobody bids for it. Container 4 is reclaimed.
    let aborted = mesh.awarded(3);
    mesh.say(1, decline(aborted, 1));
    mesh.say(0, abort(aborted, 2, Then::Next));
    mesh.say(0, abort(aborted, 3, Then::End));
    let report = mesh.report(0, mesh.now, &[(0, -100), (1, -60)]);
    let unwanted = mesh.say(0, mesh.mobility(3, report));
    mesh.say(1, decline(unwanted, 0));
    mesh.commit_due();
    let reclaimed = mesh.received(4);
    mesh.say(0, mesh.reclaim(reclaimed, 2, &[0, 1, 2]));
    // This auction is open in the snapshot of height 64.
    let open = mesh.awarded(5);
    // A fifth validator is removed for its votes, and one of four is suspended for its proposals.
    change(&mut mesh, Change::Put(member(6, Role::Validator)));
    mesh.signers = vec![0, 1, 2, 3];
    mesh.say(0, mesh.accuse(6, mesh.state.height().0 + 1));
    mesh.signers = vec![0, 1, 2];
    let [one, other] = [1, 2].map(|n| {
        let body = Proposal { height: Height(5), round: 1, block: Hash([n; 32]), polka: None, proposer: site(3) };
        Signed::sign(&mesh.state.mesh(), &key(3), body).unwrap().into_signed()
    });
    mesh.say(0, Message::Evidence(Evidence::Proposals(one, other)));
    let rotation = mesh.rotation(2, 8);
    change(&mut mesh, rotation);
    mesh.signers = vec![0, 1, 8];
    let three = [6, 7, 8].map(|n| mesh.sign(4, Message::Register(register(n))));
    mesh.commit(three.to_vec());
    while mesh.state.height() < Height(64) {
        mesh.say(4, Message::Register(register(9)));
        mesh.say(4, Message::Retire(Retire { container: container(9) }));
    }
    mesh.say(0, abort(open, 1, Then::End));
    change(&mut mesh, Change::Remove(site(3)));
    change(&mut mesh, Change::Put(member(8, Role::Member)));
    mesh.signers = vec![0, 1];
    // Site 0 must be the next proposer, so that its write-ahead log holds a block.
    for n in 6..=8 {
        if n == 6 || log(&mesh).is_empty() {
            mesh.say(4, Message::Retire(Retire { container: container(n) }));
        }
    }

    let Message::Receipt(receipt) = receipt else { unreachable!() };
    let journal = vec![
        Promise::Freeze { offer: left, container: container(1), attempt: 1 },
        Promise::Yield(yielded(left, 1)),
        Promise::Closed { offer: left },
        Promise::Bid { offer: came, container: container(2) },
        Promise::Receipt { attempt: 1, yielded: receipt.yielded },
        Promise::Resume { offer: came },
        Promise::Closed { offer: came },
        Promise::Abort { offer: aborted },
        Promise::Closed { offer: aborted },
    ];
    (mesh, journal)
}

/// What site 0 logs when it is given one more record and the other validator does not answer.
fn log(mesh: &Mesh) -> Vec<Vec<u8>> {
    let mut replica = Replica::new(Config::new(key(0)), mesh.state.clone(), &[]).unwrap();
    let now = mesh.now.after(Millis(10));
    let record = mesh.sign_as(0, 500, now.after(Millis(60_000)), Message::Register(register(10)));
    let inputs = [Input::Start, Input::Connected(site(1)), Input::Submit(record)];
    let effects = inputs.into_iter().flat_map(|input| replica.step(now, input));
    effects.filter_map(|effect| if let Effect::WalAppend(entry) = effect { Some(entry) } else { None }).collect()
}

/// Writes `site/` and `fetched/`, and returns what they hold.
pub fn write(out: &Path, mesh: &Mesh, promises: &[Promise]) -> Value {
    let data = out.join("site/data");
    fs::create_dir_all(&data).unwrap();
    godwit::genesis::write_new(&out.join("site/genesis.toml"), &mesh.genesis).unwrap();
    godwit::genesis::write_new(&out.join("files/genesis.json"), &mesh.genesis).unwrap();
    for (n, file) in [(0, "site/site.key"), (1, "site/peer.key")] {
        fs::write(out.join(file), format!("{}\n", Hash(key(n).to_bytes()))).unwrap();
    }
    let open = || Disk::open(&data.join("ledger"), &mesh.genesis).unwrap().0;
    let (mut store, mut state, mut events) = (open(), State::genesis(&mesh.genesis), Vec::new());
    for committed in &mesh.chain {
        let verified = verify_records(&state.mesh(), &committed.block).unwrap();
        let commit = Commit::new(committed.clone(), validate(&state, &committed.block, &verified).unwrap());
        store.commit(&commit).unwrap();
        events.push(commit.events);
        state = commit.state;
        if state.height() == Height(64) {
            fs::write(out.join("files/state-64.bin"), state.encode()).unwrap();
            // Reopening moves the blocks so far into table files; the later ones stay in RocksDB's own log.
            drop(store);
            store = open();
        }
    }

    let last = mesh.chain.last().unwrap().clone();
    let (lineage, chunks) = (store.lineage(state.height()).unwrap(), state.chunks());
    let hashes = List::first(chunks.iter().map(|chunk| chunk_hash(chunk)));
    let offer = SnapshotOffer { header: last.block.header, certificate: last.certificate, lineage, chunks: hashes };
    let (mut fetched, _) = Disk::open(&out.join("fetched"), &mesh.genesis).unwrap();
    fetched.adopt(&Adopted { offer: offer.clone(), chunks: chunks.clone(), state: state.clone() }).unwrap();
    fetched.keep_offer(&offer).unwrap();
    fetched.keep_chunk(0, &chunks[0]).unwrap();

    Wal::found(&data.join("wal")).unwrap();
    let (mut wal, entries) = (Wal::open(&data.join("wal"), |_| false).unwrap().wal, log(mesh));
    assert!(!entries.is_empty());
    entries.iter().for_each(|entry| wal.append(entry).unwrap());
    let (mut journal, _) = Journal::open(data.join("journal")).unwrap();
    promises.iter().for_each(|promise| journal.append(promise).unwrap());

    let ids = mesh.chain.iter().map(|one| one.block.records.iter().map(|record| mesh.id_of(record)).collect());
    let ids: Vec<Vec<_>> = ids.collect();
    json!({
        "state": crate::describe::state(&state),
        "proved": ids.iter().find(|ids| ids.len() == 3).unwrap()[1],
        "records": ids,
        "events": events,
        "wal_entries": entries.len(),
        "journal": promises,
    })
}
