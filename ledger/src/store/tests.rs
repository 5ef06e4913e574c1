//! Tests of the stores' guarantees.

use std::collections::BTreeMap;

use super::*;
use crate::audit::audit;
use crate::record::record_id;
use crate::replica::Adopted;
use crate::testing::{Mesh, member, register, site};
use godwit_protocol::MeshId;
use godwit_protocol::auction::award::{Award, Ranked};
use godwit_protocol::bounded::Text;
use godwit_protocol::codec::LIMIT;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::membership::{Change, Member, Role};
use godwit_protocol::{Message, OfferId, Time, decode};

/// Commits so many blocks to a store, of one record each.
fn fill(store: &mut impl Store, mesh: &mut Mesh, count: u8) {
    for _ in 0..count {
        let n = u8::try_from(mesh.chain.len()).expect("few") + 2;
        say(store, mesh, Message::Register(register(n)));
    }
}

/// Commits a block with this record of site 0; the record's id.
fn say(store: &mut impl Store, mesh: &mut Mesh, message: Message) -> RecordId {
    let record = mesh.sign(0, message);
    let id = mesh.id(&record);
    let events = mesh.commit(vec![record]);
    let committed = mesh.chain.last().expect("a block").clone();
    store.commit(&Commit { committed, state: mesh.state.clone(), events, records: vec![id] }).expect("commits");
    id
}

/// What both kinds of stores promise.
fn check(store: &mut impl Store) {
    let mut mesh = Mesh::new();
    fill(store, &mut mesh, 100);
    assert_eq!(store.height(), Height(100));
    assert_eq!(store.block(Height(100)).expect("reads"), mesh.chain.last().cloned());
    assert_eq!(store.block(Height(101)).expect("reads"), None);
    assert_eq!(store.block(Height(0)).expect("reads"), None);
    let id = record_id(&mesh.state.mesh(), &mesh.chain[41].block.records[0]).expect("small");
    assert_eq!(store.locate(&id).expect("reads"), Some(Place { height: Height(42), index: 0 }));
    assert_eq!(store.locate(&RecordId([1; 32])).expect("reads"), None);
    let served = store.serve(Height(98), 64).expect("reads");
    assert_eq!(served.iter().map(|c| c.block.header.height.0).collect::<Vec<_>>(), [98, 99, 100]);
    assert_eq!(store.serve(Height(1), u16::MAX).expect("reads").len(), MAX_BLOCKS);
    assert_eq!(store.serve(Height(u64::MAX), 1).expect("reads").len(), 0);
    let report = audit(&mesh.versioned(), store.blocks(Height(1))).expect("an honest ledger");
    assert_eq!((report.height, report.root), (Height(100), mesh.state.root()));
    assert_eq!(store.lineage(Height(100)).expect("reads"), ValidatorChain::default());
    let again =
        Commit { committed: mesh.chain[50].clone(), state: mesh.state.clone(), events: vec![], records: vec![] };
    assert!(matches!(store.commit(&again), Err(StoreError::Order { .. })));
}

#[test]
fn memory_and_disk_keep_the_same_promises() {
    check(&mut Memory::default());
    let dir = tempfile::tempdir().expect("a folder");
    check(&mut Disk::open(dir.path(), &Mesh::new().versioned()).expect("founds").0);
}

#[test]
fn a_state_is_written_at_the_pace_of_the_blocks() {
    let pace = Pace { snapshot: 1000, since: 499 };
    assert!(!pace.is_due(Height(SNAPSHOT_EVERY), true));
    let grown = Pace { since: 500, ..pace };
    assert!(grown.is_due(Height(SNAPSHOT_EVERY * 3), true));
    assert!(!grown.is_due(Height(SNAPSHOT_EVERY * 3), false), "not while it catches up");
    assert!(!grown.is_due(Height(SNAPSHOT_EVERY * 3 + 1), true));
    assert!(Pace::default().is_due(Height(SNAPSHOT_EVERY), true), "a first one");
}

#[test]
fn the_pace_of_snapshots_goes_on_when_a_store_is_opened_again() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut mesh = Mesh::new();
    let (mut store, _) = Disk::open(dir.path(), &mesh.versioned()).expect("founds");
    fill(&mut store, &mut mesh, u8::try_from(SNAPSHOT_EVERY).expect("few"));
    assert_eq!((store.pace.snapshot, store.pace.since), (mesh.state.encode().len(), 0));
    fill(&mut store, &mut mesh, 5);
    let pace = store.pace;
    let blocks = mesh.chain[usize::try_from(SNAPSHOT_EVERY).expect("few")..].iter();
    assert_eq!(pace.since, blocks.map(|block| canonical(block).len()).sum::<usize>());
    drop(store);
    assert_eq!(Disk::open(dir.path(), &mesh.versioned()).expect("opens").0.pace, pace);
}

#[test]
fn a_store_that_is_opened_again_leads_to_the_same_state() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut mesh = Mesh::new();
    for count in [0, 3, 70] {
        let (mut store, state) = Disk::open(dir.path(), &mesh.versioned()).expect("opens");
        assert_eq!((state.root(), state.tip()), (mesh.state.root(), mesh.state.tip()));
        fill(&mut store, &mut mesh, count);
    }
    let (store, state) = Disk::open(dir.path(), &mesh.versioned()).expect("opens");
    assert_eq!((store.height(), state.root()), (Height(73), mesh.state.root()));
}

#[test]
fn a_block_that_changes_more_than_an_entry_holds_is_stored_all_the_same() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut mesh = Mesh::new();
    let (mut store, _) = Disk::open(dir.path(), &mesh.versioned()).expect("founds");
    let record = mesh.sign(0, Message::Register(register(1)));
    let records = vec![mesh.id(&record)];
    mesh.commit(vec![record]);
    // As if much bidding had ended at once.
    let award = Award { ranking: vec![Ranked { site: site(1), score: 0 }; LIMIT / 32] };
    let events = vec![Event::Awarded { offer: OfferId([1; 32]), award }];
    let committed = mesh.chain[0].clone();
    store.commit(&Commit { committed, state: mesh.state.clone(), events, records }).expect("commits");
    assert_eq!(store.events(Height(1)).expect("reads"), []);
    drop(store);
    assert_eq!(Disk::open(dir.path(), &mesh.versioned()).expect("opens").0.height(), Height(1));
}

#[test]
fn a_record_is_found_by_the_beginning_of_its_id_and_can_be_proved() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut mesh = Mesh::new();
    let (mut store, _) = Disk::open(dir.path(), &mesh.versioned()).expect("founds");
    fill(&mut store, &mut mesh, 3);
    let change = mesh.membership(0, Change::Put(member(4, Role::Validator)), &[0, 1, 2]);
    let joined = say(&mut store, &mut mesh, change);
    mesh.signers = vec![0, 1, 2, 4];
    let last = say(&mut store, &mut mesh, Message::Register(register(99)));
    assert_eq!(store.lineage(Height(4)).expect("reads").links.len(), 0);
    assert_eq!(store.lineage(Height(5)).expect("reads").links.len(), 1);

    for id in [joined, last] {
        let text = id.to_string();
        for length in [16, 17, 64] {
            assert_eq!(store.find(&text[..length], 9).expect("reads"), [id]);
        }
        let bundle = store.prove(&mesh.genesis, &id).expect("reads").expect("is there");
        assert_eq!(bundle.check().expect("holds").record, id);
    }
    assert_eq!(store.find("", 9).expect("reads").len(), 5);
    assert_eq!(store.find("", 2).expect("reads").len(), 2);
    for text in ["x", "0x", &"0".repeat(65), &"f".repeat(64)] {
        assert_eq!(store.find(text, 9).expect("reads"), [], "{text}");
    }
    assert_eq!(store.prove(&mesh.genesis, &RecordId([1; 32])).expect("reads"), None);
    let raw: Vec<Committed> =
        store.raw(Height(2), 3).expect("reads").iter().map(|bytes| decode(bytes).expect("a block")).collect();
    assert_eq!(raw, mesh.chain[1..4]);
    drop(store);
    let archive = Archive::open(dir.path()).expect("opens");
    assert_eq!(archive.find(&last.to_string()[..16], 9).expect("reads"), [last]);
    let bundle = archive.prove(&mesh.genesis, &last).expect("reads").expect("is there");
    assert_eq!(bundle.check().expect("holds").changes, 1);
    assert_eq!(audit(&mesh.versioned(), archive.raw(Height(0))).expect("honest").height, Height(5));
}

#[test]
fn a_second_process_and_another_mesh_are_turned_away_by_name() {
    let dir = tempfile::tempdir().expect("a folder");
    let mesh = Mesh::new();
    let first = Disk::open(dir.path(), &mesh.versioned()).expect("founds");
    assert!(matches!(Disk::open(dir.path(), &mesh.versioned()), Err(StoreError::Locked { .. })));
    drop(first);
    let mut other = mesh.versioned();
    other.body.clock_bound_ms += 1;
    assert!(matches!(Disk::open(dir.path(), &other), Err(StoreError::OtherMesh { .. })));
}

#[test]
fn a_block_that_was_changed_on_disk_is_found_when_the_store_is_opened() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut mesh = Mesh::new();
    let (mut store, _) = Disk::open(dir.path(), &mesh.versioned()).expect("founds");
    fill(&mut store, &mut mesh, 3);
    let mut bent = mesh.chain[1].clone();
    bent.block.records = List::default();
    store.db.put_cf(store.column(BLOCKS), 2_u64.to_be_bytes(), canonical(&bent)).expect("puts");
    drop(store);
    let refused = Disk::open(dir.path(), &mesh.versioned()).expect_err("damaged");
    assert!(refused.is_failed_replay(), "{refused:?}");
    assert!(matches!(&refused, StoreError::Damaged { what, .. } if what == "block 2"), "{refused}");
}

#[test]
fn a_damaged_table_and_a_missing_manifest_are_losses_whatever_the_path() {
    for damaged in ["sst", "CURRENT"] {
        let dir = tempfile::Builder::new().prefix("block").tempdir().expect("a folder");
        let mut mesh = Mesh::new();
        let (mut store, _) = Disk::open(dir.path(), &mesh.versioned()).expect("founds");
        fill(&mut store, &mut mesh, 1);
        store.db.flush_cf(store.column(META)).expect("flushes");
        drop(store);
        let files = std::fs::read_dir(dir.path()).expect("lists").flatten().map(|file| file.path());
        for file in files.filter(|file| file.to_string_lossy().ends_with(damaged)) {
            std::fs::write(file, "MANIFEST-000099\n").expect("writes");
        }
        let refused = Disk::open(dir.path(), &mesh.versioned()).expect_err("damaged");
        assert!(refused.is_loss() && !refused.is_failed_replay(), "{refused:?}");
    }
}

#[test]
fn what_another_version_wrote_is_no_loss_that_a_rebuild_would_mend() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut mesh = Mesh::new();
    let (mut store, _) = Disk::open(dir.path(), &mesh.versioned()).expect("founds");
    fill(&mut store, &mut mesh, 1);
    drop(store);
    let mut ruled = mesh.chain[0].clone();
    ruled.block.header.rules = 99;
    let mut encoded = canonical(&mesh.chain[0]);
    encoded[0] += 1;
    for block in [canonical(&ruled), encoded] {
        let db = open(dir.path()).expect("opens");
        let blocks = db.cf_handle(BLOCKS).expect("a column");
        db.put_cf(blocks, 1_u64.to_be_bytes(), block).expect("puts");
        drop(db);
        let refused = Disk::open(dir.path(), &mesh.versioned()).expect_err("another version's");
        assert!(matches!(refused, StoreError::OtherVersion { .. }) && !refused.is_loss(), "{refused}");
    }
}

#[test]
fn the_schema_rises_with_the_upgrade_and_the_first_release_then_sees_another_version() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut mesh = Mesh::founded_at(1);
    let (mut store, _) = Disk::open(dir.path(), &mesh.versioned()).expect("founds");
    fill(&mut store, &mut mesh, 1);
    // The first thing that the first release does with a store.
    let read_mesh = |store: &Disk| store.read::<MeshId>(META, MESH, "its mesh");
    assert_eq!((store.tables().schema().ok(), read_mesh(&store).ok()), (Some(1), Some(Some(mesh.state.mesh()))));

    let upgrade = mesh.amendment(MeshChange::Upgrade { rules: 2 }, &[0, 1, 2]);
    say(&mut store, &mut mesh, upgrade);
    fill(&mut store, &mut mesh, 1);
    assert_eq!(store.tables().schema().ok(), Some(2));
    assert!(matches!(read_mesh(&store), Err(StoreError::OtherVersion { .. })));
    drop(store);
    let (_, state) = Disk::open(dir.path(), &mesh.versioned()).expect("opens");
    assert_eq!((state.rules(), state.root()), (2, mesh.state.root()));
}

#[test]
fn a_store_of_a_newer_schema_with_more_columns_asks_for_an_upgrade() {
    let dir = tempfile::tempdir().expect("a folder");
    let mesh = Mesh::new();
    let (mut store, _) = Disk::open(dir.path(), &mesh.versioned()).expect("founds");
    Arc::get_mut(&mut store.db).expect("not shared").create_cf("later", &Options::default()).expect("a column");
    store.db.put_cf(store.column(META), schema::SCHEMA, canonical(&(NEWEST_SCHEMA + 1))).expect("puts");
    drop(store);
    for refused in [Disk::open(dir.path(), &mesh.versioned()).err(), Archive::open(dir.path()).err()] {
        let refused = refused.expect("too new");
        assert!(!refused.is_loss() && refused.to_string().ends_with("upgrade godwit"), "{refused}");
    }
}

/// Commits blocks of one record each, an observer's new name, without waiting for the disk: some thousand of them. The
/// mesh cannot commit by itself after that.
fn fill_fast(store: &mut Disk, mesh: &mut Mesh, count: u64) {
    for _ in 0..count {
        let name = Text::clipped(&format!("observer-{}", mesh.state.height()));
        let change = Change::Put(Member { name, ..member(5, Role::Observer) });
        let message = mesh.membership(mesh.state.membership_epoch(), change, &[0, 1, 2, 4]);
        let record = mesh.sign(0, message);
        mesh.now = Time(mesh.now.0 + 10);
        let (block, applied, refused) = rules::build(&mesh.state, site(0), mesh.now, [record]);
        assert_eq!(refused, []);
        let committed = Committed { certificate: mesh.certify(&block, &mesh.signers), block };
        mesh.chain.push(committed.clone());
        mesh.state = applied.state.clone();
        store.follow(&Commit::new(committed, applied)).expect("follows");
    }
    store.sync().expect("syncs");
}

/// Site 4 becomes the fifth validator.
fn promote(store: &mut Disk, mesh: &mut Mesh) {
    let change = mesh.membership(0, Change::Put(member(4, Role::Validator)), &[0, 1, 2]);
    let record = mesh.sign(0, change);
    let records = vec![mesh.id(&record)];
    let events = mesh.commit(vec![record]);
    mesh.signers = vec![0, 1, 2, 4];
    let committed = mesh.chain.last().expect("a block").clone();
    store.commit(&Commit { committed, state: mesh.state.clone(), events, records }).expect("commits");
}

fn opened(dir: &Path, mesh: &Mesh) -> (Disk, State) {
    Disk::open(dir, &mesh.versioned()).expect("opens")
}

#[test]
fn after_a_thousand_changes_of_seats_a_new_site_adopts_a_snapshot_and_proves_a_record() {
    use godwit_protocol::Millis;
    use godwit_protocol::bounded::List;
    use godwit_protocol::seats::Seating;

    use crate::recover::Accepted;
    use crate::sync::snapshot::Download;
    use crate::testing::seats::OURS;

    let mut mesh = Mesh::operated(5, &[OURS; 5]);
    let pass_on = |mesh: &mut Mesh, seated: &[u8], unseated: &[u8]| {
        let [seated, unseated] = [seated, unseated].map(|numbers| List::first(numbers.iter().copied().map(site)));
        mesh.now = mesh.now.after(Millis(6 * 3_600_000));
        mesh.agree(MeshChange::Seats(Seating { seated, unseated }));
    };
    pass_on(&mut mesh, &[1, 2], &[]);
    let mut changes = 1;
    for first in (0..5).cycle() {
        if mesh.state.height().0 == OFFERED_EVERY - 1 {
            break;
        }
        pass_on(&mut mesh, &[(first + 3) % 5], &[first]);
        changes += 1;
    }
    assert!(changes > 1_000);
    let author = mesh.numbers()[0];
    mesh.say(author, mesh.registration(author, 2));

    let (here, there) = (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
    let (mut store, founding) = opened(here.path(), &mesh);
    let mut state = founding.clone();
    for committed in &mesh.chain {
        let applied = rules::verify_records(&state.mesh(), &committed.block)
            .and_then(|verified| rules::validate(&state, &committed.block, &verified))
            .expect("valid");
        state = applied.state.clone();
        store.follow(&Commit::new(committed.clone(), applied)).expect("follows");
    }

    let (mut download, known) = (Download::default(), (&founding, &Accepted::default()));
    download.search(&[site(0)], Time(0));
    let mut pages = 0;
    loop {
        let offer = store.offer(download.trusted(&site(0), Height(0))).expect("reads").expect("an offer");
        assert!(offer.fits_a_message());
        if !offer.is_page() {
            break download.offered(site(0), Some(offer), known, Time(0)).expect("it holds");
        }
        download.add_page(site(0), offer, known, Time(0)).expect("it holds").expect("it was awaited");
        pages += 1;
    }
    let offer = *download.begin(Time(0)).expect("an offer");
    assert_eq!((pages, offer.lineage.links.len()), (4, changes));

    let (mut adopting, _) = opened(there.path(), &mesh);
    adopting.keep_offer(&offer).expect("keeps");
    adopting.keep_chunk(0, b"chunk").expect("keeps");
    assert!(adopting.fetched().expect("reads").is_some_and(|kept| kept.offer == offer && kept.chunks.len() == 1));
    adopting.adopt(&Adopted { offer, chunks: state.chunks(), state: state.clone() }).expect("adopts");
    assert!(adopting.fetched().expect("reads").is_none());

    let record = mesh.sign(author, mesh.registration(author, 1));
    let (id, events) = (mesh.id(&record), mesh.commit(vec![record]));
    let committed = mesh.chain.last().expect("a block").clone();
    let commit = Commit { committed, state: mesh.state.clone(), events, records: vec![id] };
    for store in [&mut store, &mut adopting] {
        store.commit(&commit).expect("commits");
        let bytes = store.prove(&mesh.genesis, &id).expect("reads").expect("is there").to_bytes().expect("encodes");
        let proved = Bundle::from_bytes(&bytes).and_then(|bundle| bundle.check()).expect("it holds");
        assert_eq!((proved.record, proved.changes), (id, changes));
    }
}

#[test]
fn the_state_after_a_change_of_the_validators_is_not_offered() {
    let (dir, mut mesh) = (tempfile::tempdir().expect("a folder"), Mesh::new());
    let (mut store, _) = opened(dir.path(), &mesh);
    promote(&mut store, &mut mesh);
    fill_fast(&mut store, &mut mesh, OFFERED_EVERY - 2);
    let demotion = mesh.membership(mesh.state.membership_epoch(), Change::Put(member(4, Role::Member)), &mesh.signers);
    let record = mesh.sign(0, demotion);
    let (block, applied, refused) = rules::build(&mesh.state, site(0), Time(mesh.now.0 + 10), [record]);
    assert_eq!(refused, []);
    let committed = Committed { certificate: mesh.certify(&block, &mesh.signers), block };
    store.commit(&Commit::new(committed, applied)).expect("commits");
    assert_eq!((store.height(), store.offer(Height(0)).expect("reads")), (Height(OFFERED_EVERY), None));
}

#[test]
fn a_snapshot_is_offered_chunk_by_chunk_and_a_store_that_adopts_it_begins_there() {
    let (here, there) = (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
    let mut mesh = Mesh::new();
    let (mut store, founding) = opened(here.path(), &mesh);
    promote(&mut store, &mut mesh);
    fill_fast(&mut store, &mut mesh, 10);
    assert_eq!(store.offer(Height(0)).expect("reads"), None, "too early");
    fill_fast(&mut store, &mut mesh, OFFERED_EVERY - 11);
    let state = mesh.state.clone();
    fill_fast(&mut store, &mut mesh, 7);

    let offer = store.offer(Height(0)).expect("reads").expect("an offer");
    assert_eq!((offer.header.height, offer.lineage.links.len()), (Height(OFFERED_EVERY), 1));
    assert_eq!(offer.check(&founding), Ok(()));
    let later = store.offer(Height(1)).expect("reads").expect("an offer");
    assert_eq!(later.lineage.links.len(), 0, "the asker knows the change");
    assert_eq!(store.offer(Height(OFFERED_EVERY)).expect("reads"), None);
    let count = u32::try_from(offer.chunks.len()).expect("few");
    let chunk = |index| store.chunk(offer.header.height, index).expect("reads");
    let chunks: Vec<Vec<u8>> = (0..count).map(|index| chunk(index).expect("a chunk")).collect();
    assert_eq!((chunk(count), store.chunk(Height(5), 0).expect("reads")), (None, None));

    let (mut adopting, _) = opened(there.path(), &mesh);
    adopting.keep_offer(&offer).expect("keeps");
    adopting.keep_chunk(1, &chunks[1]).expect("keeps");
    let kept = adopting.fetched().expect("reads").expect("a download");
    assert_eq!((&kept.offer, kept.chunks), (&offer, BTreeMap::from([(1, chunks[1].clone())])));
    let adopted = Adopted { offer: offer.clone(), chunks, state: state.clone() };
    adopting.adopt(&adopted).expect("adopts");
    assert!(adopting.fetched().expect("reads").is_none());
    assert_eq!((adopting.height(), adopting.base()), (Height(OFFERED_EVERY), Height(OFFERED_EVERY + 1)));
    assert_eq!(adopting.answer(Height(5), 64).expect("reads"), LedgerMessage::Pruned { base: adopting.base() });
    assert_eq!(adopting.offer(Height(0)).expect("reads"), Some(offer), "it offers what it was offered");
    for committed in &mesh.chain[usize::try_from(OFFERED_EVERY).expect("small")..] {
        let verified = rules::verify_records(&mesh.state.mesh(), &committed.block).expect("verifies");
        let before = adopting.restore(&mesh.genesis, founding.clone()).expect("leads there").0;
        let applied = rules::validate(&before, &committed.block, &verified).expect("valid");
        adopting.commit(&Commit::new(committed.clone(), applied)).expect("commits");
    }
    drop(adopting);
    let (adopting, state) = opened(there.path(), &mesh);
    assert_eq!((state.root(), state.tip()), (mesh.state.root(), mesh.state.tip()));
    assert_eq!(adopting.blocks(Height(1)).count(), 7);
    let places = |store: &Disk, height: u64| {
        let at = usize::try_from(height - 1).expect("small");
        let id = record_id(&mesh.state.mesh(), &mesh.chain[at].block.records[0]).expect("small");
        store.locate(&id).expect("reads").map(|place| place.height.0)
    };
    let first = OFFERED_EVERY + 1;
    assert_eq!((places(&adopting, first), places(&adopting, 3)), (Some(first), None));
    drop(adopting);
    assert_eq!(Archive::open(there.path()).expect("opens").base().expect("reads"), Height(first));
}

#[test]
fn old_blocks_are_deleted_in_steps_and_never_those_that_are_needed() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut mesh = Mesh::new();
    let (mut store, _) = opened(dir.path(), &mesh);
    promote(&mut store, &mut mesh);
    fill_fast(&mut store, &mut mesh, MIN_RETAINED + 39);
    let mesh_id = mesh.state.mesh();
    let record = |height: usize| record_id(&mesh_id, &mesh.chain[height - 1].block.records[0]).expect("small");
    store.prune(mesh_id, u64::MAX).expect("prunes");
    assert_eq!(store.base(), Height(1));
    // Fewer than a site must keep are asked for.
    store.prune(mesh_id, 1).expect("prunes");
    assert_eq!(store.base(), Height(17));
    assert_eq!(store.block(Height(16)).expect("reads"), None);
    assert_eq!(store.events(Height(16)).expect("reads"), []);
    assert_eq!(store.locate(&record(16)).expect("reads"), None);
    assert_eq!(store.locate(&record(17)).expect("reads").map(|place| place.height), Some(Height(17)));
    for _ in 0..10 {
        store.prune(mesh_id, 1).expect("prunes");
    }
    assert_eq!(store.base(), Height(41));
    assert_eq!(store.answer(Height(40), 1).expect("reads"), LedgerMessage::Pruned { base: Height(41) });
    assert!(matches!(store.answer(Height(41), 1).expect("reads"), LedgerMessage::Blocks(blocks) if blocks.len() == 1));
    drop(store);
    let (store, state) = opened(dir.path(), &mesh);
    assert_eq!((state.root(), store.base()), (mesh.state.root(), Height(41)));
}
