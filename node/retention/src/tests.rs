//! Tests of pruning on a real store.

use godwit_ledger::audit::audit;
use godwit_ledger::block::Committed;
use godwit_ledger::replica::Commit;
use godwit_ledger::rules;
use godwit_ledger::store::{Archive, Disk, OFFERED_EVERY, Store};
use godwit_ledger::testing::{Mesh, register, site};
use godwit_protocol::record::register::Retire;
use godwit_protocol::{Message, Millis};
use tempfile::TempDir;

use super::*;

/// More than 1 MiB of blocks, of which all but the last 100 may go.
const LONG: u64 = 3 * OFFERED_EVERY + 100;

struct Site {
    mesh: Mesh,
    store: Disk,
    data: TempDir,
}

impl Site {
    fn with_blocks(count: u64) -> Self {
        let (mut mesh, data) = (Mesh::new(), tempfile::tempdir().unwrap());
        let (mut store, _) = Disk::open(&data.path().join(LEDGER), &mesh.genesis).unwrap();
        for sequence in 1..=count {
            let (register, now) = (register(1), mesh.state.time().after(Millis(1)));
            let retire = Message::Retire(Retire { container: register.container });
            let message = if sequence % 2 == 1 { Message::Register(register) } else { retire };
            let (block, applied, _) =
                rules::build(&mesh.state, site(0), now, [mesh.sign_as(0, sequence, now, message)]);
            let committed = Committed { certificate: mesh.certify(&block, &mesh.signers), block };
            mesh.state = applied.state.clone();
            store.follow(&Commit::new(committed, applied)).unwrap();
        }
        Self { mesh, store, data }
    }

    /// Starts the site with these lines of settings.
    fn start(&self, settings: &str) -> Retention {
        let file = self.data.path().join("godwit.toml");
        fs::write(&file, format!("address = '192.0.2.9'\ndata_dir = {:?}\n{settings}", self.data.path())).unwrap();
        Retention::open(&Config::load(Some(&file), [], &[]).unwrap(), self.store.pruner(self.mesh.state.mesh()))
    }
}

fn notes(retention: &Retention) -> String {
    retention.notes().into_iter().map(|note| note.problem + "\n").collect()
}

#[test]
fn the_duty_begins_with_a_seat_and_only_a_number_of_blocks_ends_it() {
    let site = Site::with_blocks(1);
    let first = site.start("retain = 'auto'");
    assert!(!first.has_duty());
    assert!(!site.start("retain = 'auto'").take_seat(true), "a seat of the past, during a rebuild");
    assert!(first.take_seat(false));
    fs::write(site.data.path().join("archives.json"), "garbage").unwrap();
    assert!(site.start("retain = 'auto'").is_whole());
    assert!(!site.start("retain = 5000").take_seat(false));
    assert!(!site.start("retain = 'auto'").has_duty());
}

#[test]
fn an_archive_is_known_until_it_says_otherwise_or_leaves() {
    let member = Site::with_blocks(1);
    let hears = |heard: Option<Heard>, is_complete| {
        let retention = member.start("retain = 'auto'");
        retention.hear(heard.map(|heard| (site(1), heard)).into_iter(), is_complete);
        retention.judge_mesh(&member.mesh.state, false).0.is_none()
    };
    let archive = Some(Heard::Archive(None));
    assert!(!hears(Some(Heard::Nothing), true));
    assert!(hears(archive, true) && hears(Some(Heard::Nothing), true) && hears(None, false));
    assert!(!hears(None, true));
    assert!(hears(archive, true) && !hears(Some(Heard::NoArchive), true));
    assert_eq!(member.start("retain = 64\nexpect_archive = false").judge_mesh(&member.mesh.state, false), (None, None));
}

#[test]
fn a_member_keeps_what_no_archive_has_yet_but_not_beyond_its_limit_and_frees_the_disk() {
    let member = Site::with_blocks(LONG);
    let retention = member.start("retain = 64\nledger_limit_mb = 1000");
    retention.hear([(site(1), Heard::Archive(Some(Height(20))))].into_iter(), true);
    retention.prune().unwrap();
    assert_eq!(member.store.base(), Height(21));
    assert!(!member.start("retain = 'auto'").take_seat(false), "a successor that has pruned");

    let (before, retention) = (retention.size(), member.start("retain = 'auto'\nledger_limit_mb = 1"));
    retention.prune().unwrap();
    assert!(before > 1 << 20 && retention.size() <= 1 << 20, "{before} became {}", retention.size());
    let Site { mesh, store, data } = member;
    drop(store);
    assert_eq!(Disk::open(&data.path().join(LEDGER), &mesh.genesis).unwrap().1.root(), mesh.state.root());
}

#[test]
fn an_archive_deletes_only_what_its_store_has_and_the_two_verify_from_the_genesis() {
    let archive = Site::with_blocks(LONG);
    let retention = archive.start("ledger_limit_mb = 1");
    assert_eq!(retention.choose_store(&["disk", "ledger"]).unwrap(), Some("ledger"));
    retention.prune().unwrap();
    assert!(retention.wants_store() && archive.store.base() == Height(1));

    let segment = tempfile::tempdir().unwrap();
    let range = retention.write_segment(segment.path()).unwrap();
    retention.note_stored("ledger", &segment::listed(&[(1, 500)])).unwrap();
    retention.prune().unwrap();
    assert_eq!(archive.store.base(), Height(501));
    retention.note_stored("ledger", &segment::listed(&[range])).unwrap();
    retention.prune().unwrap();
    assert!(retention.size() <= 1 << 20 && archive.start("").is_whole());
    assert_eq!(notes(&retention), "");

    let mut blocks = Vec::new();
    while retention.store_of(Height(blocks.len() as u64 + 1)).is_some() {
        blocks.extend(segment::read(segment.path(), blocks.len() as u64 + 1, 100).unwrap());
    }
    let reader = archive.store.archive();
    let rest = reader.raw(Height(blocks.len() as u64 + 1));
    assert_eq!(audit(&archive.mesh.genesis, blocks.into_iter().map(Ok).chain(rest)).unwrap().height, Height(LONG));

    assert_eq!(retention.choose_store(&[]).unwrap(), None);
    assert!(!retention.is_whole() && notes(&retention).contains("lacks the blocks 1 to"));
}

#[test]
fn an_archive_without_a_store_warns_and_then_names_what_it_gives_up() {
    let archive = Site::with_blocks(LONG);
    let prunes = |limit_mb: u64| {
        let retention = archive.start(&format!("ledger_limit_mb = {limit_mb}"));
        retention.lack_store();
        retention.prune().unwrap();
        retention
    };
    let early = prunes((prunes(0).size() >> 20) + 1);
    assert!(early.is_whole() && notes(&early).contains("this archive gives up its oldest blocks"));
    assert!(!prunes(1).is_whole());
    let named = format!("has given up the blocks 1 to {}: its ledger had reached", archive.store.base().0 - 1);
    assert!(notes(&prunes(0)).contains(&named));
}

#[test]
fn an_archive_that_must_take_a_snapshot_first_sets_its_blocks_aside() {
    let archive = Site::with_blocks(10);
    archive.start("").skip_to(Height(5000), || ());
    let given_up = ArchiveBook::read(archive.data.path()).unwrap().unwrap().given_up.unwrap();
    let aside = fs::read_dir(archive.data.path().join(ASIDE)).unwrap().next().unwrap().unwrap().path();
    assert!((given_up.first, given_up.last) == (1, 5000) && given_up.why.contains(aside.to_str().unwrap()));
    let copy = Archive::open(&aside.join(LEDGER)).unwrap();
    assert_eq!(audit(&archive.mesh.genesis, copy.raw(Height(1))).unwrap().height, Height(10));
}
