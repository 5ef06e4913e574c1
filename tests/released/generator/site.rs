//! Writes the data directories of the released site.

use std::fs;
use std::path::Path;

use godwit::journal::Journal;
use godwit_ledger::replica::{Adopted, Commit, Config, Effect, Input, Replica};
use godwit_ledger::rules::{validate, verify_records};
use godwit_ledger::state::State;
use godwit_ledger::store::{Disk, Store};
use godwit_ledger::sync::snapshot::{Offer as SnapshotOffer, chunk_hash};
use godwit_ledger::testing::*;
use godwit_ledger::wal::Wal;
use godwit_protocol::bounded::List;
use godwit_protocol::{Hash, Millis};
use serde_json::{Value, json};

use crate::history::History;

/// What site 0 logs when it is given one more record and the other validator does not answer.
pub fn log(mesh: &Mesh) -> Vec<Vec<u8>> {
    let mut replica = Replica::new(Config::new(key(0)), mesh.state.clone(), &[]).unwrap();
    let now = mesh.now.after(Millis(10));
    let record = mesh.sign_as(0, mesh.state.next_sequence(&site(0)), now.after(Millis(60_000)), crate::history::registration(mesh, 0, 99));
    let inputs = [Input::Start, Input::Connected(site(1)), Input::Submit(record)];
    let effects = inputs.into_iter().flat_map(|input| replica.step(now, input));
    effects.filter_map(|effect| if let Effect::WalAppend(entry) = effect { Some(entry) } else { None }).collect()
}

/// Writes `site/` and `fetched/`, and returns what they hold.
pub fn write(out: &Path, history: &History) -> Value {
    let History { mesh, journal: promises, snapshot, recovery, explained, takeover } = history;
    let data = out.join("site/data");
    fs::create_dir_all(&data).unwrap();
    godwit::genesis::write_new(&out.join("site/genesis.toml"), &mesh.genesis).unwrap();
    godwit::genesis::write_new(&out.join("files/genesis.json"), &mesh.genesis).unwrap();
    for (n, file) in [(0, "site/site.key"), (1, "site/peer.key")] {
        fs::write(out.join(file), format!("{}\n", Hash(key(n).to_bytes()))).unwrap();
    }
    fs::write(out.join("site/recoveries.json"), json!([recovery]).to_string()).unwrap();
    let open = || Disk::open(&data.join("ledger"), &mesh.genesis).unwrap().0;
    let (mut store, mut state, mut events) = (open(), State::genesis(&mesh.genesis), Vec::new());
    for committed in &mesh.chain {
        let verified = verify_records(&state.mesh(), &committed.block).unwrap();
        let commit = Commit::new(committed.clone(), validate(&state, &committed.block, &verified).unwrap());
        store.commit(&commit).unwrap();
        events.push(commit.events);
        state = commit.state;
        if state.height() == *snapshot || state.tip() == *recovery {
            fs::write(out.join(format!("files/state-{}.bin", state.height().0)), state.encode()).unwrap();
        }
        if state.height() == *snapshot {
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

    fs::write(out.join("files/excerpt.bin"), godwit_protocol::encode(&crate::describe::excerpt(&state)).unwrap()).unwrap();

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
        "recovery": recovery,
        "proved": takeover,
        "explained": explained,
        "records": ids,
        "events": events,
        "wal_entries": entries.len(),
        "journal": promises,
    })
}
