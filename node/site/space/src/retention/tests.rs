//! Tests of pruning on a real store.

use godwit_config::storage::layout::ARCHIVE_BOOK;
use godwit_config::storage::rebuild::ASIDE;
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

/// The settings of an archive without a limit.
const ARCHIVE: &str = "retain = 'all'\nledger_limit_mb = 0";

struct Site {
    mesh: Mesh,
    store: Disk,
    data: TempDir,
}

impl Site {
    fn with_blocks(count: u64) -> Self {
        let (mut mesh, data) = (Mesh::new(), tempfile::tempdir().unwrap());
        let (mut store, _) = Disk::open(&data.path().join(LEDGER), &mesh.versioned()).unwrap();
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
fn a_member_keeps_what_no_archive_has_yet_also_beyond_its_limit_and_then_frees_the_disk() {
    let member = Site::with_blocks(LONG);
    let retention = member.start("retain = 64\nledger_limit_mb = 1000");
    retention.hear([(site(1), Heard::Archive(Some(Height(20))))].into_iter(), true);
    retention.prune().unwrap();
    assert_eq!(member.store.base(), Height(21));
    assert!(!member.start("retain = 'auto'").take_seat(false), "a successor that has pruned");

    let (before, retention) = (retention.size(), member.start("retain = 'auto'\nledger_limit_mb = 1"));
    retention.prune().unwrap();
    assert!(member.store.base() == Height(21) && notes(&retention).contains("no archive takes its blocks"));
    hear_archive(&retention, Some(LONG));
    retention.prune().unwrap();
    assert!(before > 1 << 20 && retention.size() <= 1 << 20, "{before} became {}", retention.size());
    let Site { mesh, store, data } = member;
    drop(store);
    assert_eq!(Disk::open(&data.path().join(LEDGER), &mesh.versioned()).unwrap().1.root(), mesh.state.root());
}

#[test]
fn an_archive_deletes_only_what_its_store_has_and_the_two_verify_from_the_genesis() {
    let archive = Site::with_blocks(LONG);
    let retention = archive.start("retain = 'all'\nledger_limit_mb = 1");
    assert_eq!(retention.choose_store(&["disk", "ledger"]).unwrap(), Some("ledger"));
    retention.prune().unwrap();
    assert!(retention.wants_store() && archive.store.base() == Height(1));

    let segment = tempfile::tempdir().unwrap();
    let range = retention.write_segment(segment.path()).unwrap();
    let prunes_with = |range: (u64, u64)| {
        let listed = segment::listed(&[range]);
        retention.note_stored("ledger", &listed).unwrap();
        let read = retention.read_back("ledger", listed.find(1).unwrap(), segment.path());
        retention.prune().unwrap();
        (read.is_ok(), archive.store.base())
    };
    assert_eq!(prunes_with((1, range.1 + 1)), (false, Height(1)), "a segment that lacks a block of its tag");
    assert_eq!(retention.needed_store(), None);
    assert_eq!(prunes_with((1, 500)), (true, Height(501)));
    assert!(prunes_with(range).0 && retention.needed_store().as_deref() == Some("ledger"));
    assert!(retention.size() <= 1 << 20 && archive.start(ARCHIVE).is_whole());
    assert_eq!(notes(&retention), "");

    let mut blocks = Vec::new();
    while retention.store_of(Height(blocks.len() as u64 + 1)).is_some() {
        blocks.extend(segment::read(segment.path(), blocks.len() as u64 + 1, 100).unwrap());
    }
    let reader = archive.store.archive();
    let rest = reader.raw(Height(blocks.len() as u64 + 1));
    assert_eq!(audit(&archive.mesh.versioned(), blocks.into_iter().map(Ok).chain(rest)).unwrap().height, Height(LONG));

    assert_eq!(retention.choose_store(&[]).unwrap(), None);
    assert!(!retention.is_whole() && notes(&retention).contains("lacks the blocks 1 to"));
    let retention = archive.start(ARCHIVE);
    assert_eq!(retention.choose_store(&["disk"]).unwrap(), Some("disk"));
    assert!(retention.notes()[0].remedy.as_ref().unwrap().contains("add the backup store `ledger` again"));
    assert_eq!(retention.choose_store(&["disk", "ledger"]).unwrap(), Some("ledger"));
    retention.note_stored("ledger", &segment::listed(&[range])).unwrap();
    assert!(retention.is_whole());
}

#[test]
fn an_archive_without_a_store_warns_and_keeps_all_blocks_beyond_its_limit_and_on_a_full_disk() {
    let archive = Site::with_blocks(LONG);
    let retention = archive.start("retain = 'all'\nledger_limit_mb = 1");
    retention.lack_store();
    retention.prune().unwrap();
    for size_mb in [10, 500] {
        retention.prune_in(Room { size: size_mb << 20, free: 40 << 20, limit: Some(1 << 20) }).unwrap();
    }
    assert!(archive.store.base() == Height(1) && notes(&retention).contains("grows beyond its limit"));
}

#[test]
fn an_archive_names_the_blocks_that_it_has_given_up() {
    let archive = Site::with_blocks(OFFERED_EVERY + 100);
    let retention = archive.start(ARCHIVE);
    retention.give_up(20, "no site had them".to_owned()).unwrap();
    retention.pruner.delete_below(Height(21)).unwrap();
    let named = "has given up the blocks 1 to 20: no site had them";
    assert!(notes(&retention).contains(named));
    // An upload to a store that is added later deletes further blocks.
    retention.pruner.delete_below(Height(22)).unwrap();
    assert!(notes(&retention).contains(named) && notes(&retention).contains("went to a backup store"));
}

#[test]
fn a_store_on_the_ledgers_own_disk_does_not_end_the_warning() {
    let archive = Site::with_blocks(LONG);
    let limit_mb = (archive.start(ARCHIVE).size() >> 20) + 1;
    let retention = archive.start(&format!("retain = 'all'\nledger_limit_mb = {limit_mb}"));
    retention.choose_store(&["card"]).unwrap();
    assert_eq!(notes(&retention), "");
    retention.note_store_on_own_disk(true);
    assert!(notes(&retention).contains("`card`, which takes its old blocks, is on that disk too"));
}

fn hear_archive(retention: &Retention, height: Option<u64>) {
    retention.hear([(site(1), Heard::Archive(height.map(Height)))].into_iter(), true);
}

#[test]
fn a_site_with_auto_keeps_each_block_until_an_archive_has_it() {
    let member = Site::with_blocks(1);
    let end = |retention: &Retention, base| retention.beyond_retained(&retention.known.lock(), base, 300_000, 299_000);
    let upgraded = member.start("retain = 'auto'");
    assert_eq!([end(&upgraded, 1), end(&upgraded, 2)], [1, 2]);
    for released in ["retain = 100000", "retain = 'auto'\nexpect_archive = false"] {
        assert_eq!(end(&member.start(released), 1), 200_001);
    }
    for (archived, expected) in [(10, 1), (300_000, 200_001)] {
        hear_archive(&upgraded, Some(archived));
        assert_eq!(end(&upgraded, 1), expected);
    }
    upgraded.hear(std::iter::empty(), true);
    assert_eq!(end(&upgraded, 1), 1, "the archive has left");
}

#[test]
fn a_short_disk_costs_a_member_only_what_an_archive_has() {
    let member = Site::with_blocks(OFFERED_EVERY + 100);
    let prunes = |retention: &Retention, size_mb: u64| {
        retention.prune_in(Room { size: size_mb << 20, free: 40 << 20, ..retention.room().unwrap() }).unwrap();
        member.store.base().0
    };
    let released = member.start("retain = 100000\nledger_limit_mb = 0");
    hear_archive(&released, Some(OFFERED_EVERY));
    assert_eq!([prunes(&released, 10), prunes(&released, 50)], [1, 1]);
    let limited = member.start("retain = 100000\nledger_limit_mb = 1000");
    assert_eq!(prunes(&limited, 10), 1, "the archive is off");
    hear_archive(&limited, Some(20));
    assert_eq!([prunes(&limited, 10), prunes(&limited, 50)], [21, 21]);

    let archive = Site::with_blocks(OFFERED_EVERY + 100);
    for (settings, moves_blocks) in [(ARCHIVE, false), ("retain = 'all'\nledger_limit_mb = 1000", true)] {
        let retention = archive.start(settings);
        prunes(&retention, 10);
        assert_eq!(retention.wants_store(), moves_blocks);
    }
}

#[test]
fn an_archive_waits_long_unless_each_other_one_has_said_that_it_lacks_the_blocks() {
    let archive = Site::with_blocks(1);
    let retention = archive.start("retain = 'auto'");
    assert_eq!(retention.patience(Height(1), false), Some(WAIT));
    hear_archive(&retention, Some(9000));
    assert_eq!(retention.patience(Height(1), false), Some(WAIT_FOR_ABSENT));
    retention.hear_base(site(1), Height(500));
    assert_eq!([498, 499].map(|own| retention.patience(Height(own), false)), [Some(WAIT), Some(WAIT_FOR_ABSENT)]);
    assert_eq!(archive.start(ARCHIVE).patience(Height(1), false), None);
    assert_eq!(archive.start(ARCHIVE).patience(Height(1), true), Some(WAIT_FOR_ABSENT), "its containers are down");
}

#[test]
fn the_duty_begins_during_a_pruning_and_ends_it() {
    let validator = Site::with_blocks(OFFERED_EVERY + 100);
    let retention = validator.start("retain = 'auto'");
    let _pruning = retention.pruning.lock();
    assert!(retention.take_seat(false));
    retention.delete(1, OFFERED_EVERY, false).unwrap();
    assert_eq!(validator.store.base(), Height(1));
    retention.skip_to(Height(5000), || ()).unwrap();
}

#[test]
fn an_archive_is_the_last_unless_another_has_served_about_its_height_within_a_day() {
    let own = Site::with_blocks(LAG_MAX + 100);
    let (retention, is_last) = (own.start(ARCHIVE), || archive::is_last(own.data.path(), true));
    for (height, expected) in [(None, true), (Some(10), true), (Some(100), false)] {
        hear_archive(&retention, height);
        assert_eq!(is_last(), expected, "{height:?}");
    }
    for (silence, expected) in [(MATCH_RENEWED, false), (MATCH_KEPT, true)] {
        retention.known.lock().book.matched = Some(godwit_protocol::Time(now().0 - silence.0));
        retention.hear([(site(1), Heard::Nothing)].into_iter(), true);
        assert_eq!(is_last(), expected);
    }
}

#[test]
fn an_archive_that_must_take_a_snapshot_first_sets_its_blocks_aside() {
    let archive = Site::with_blocks(10);
    fs::write(archive.data.path().join(ASIDE), "no directory").unwrap();
    archive.start(ARCHIVE).skip_to(Height(5000), || panic!("the blocks go without a copy")).unwrap_err();
    fs::remove_file(archive.data.path().join(ASIDE)).unwrap();
    archive.start(ARCHIVE).skip_to(Height(5000), || ()).unwrap();
    let given_up = ArchiveBook::read(archive.data.path()).unwrap().unwrap().given_up.unwrap();
    let aside = fs::read_dir(archive.data.path().join(ASIDE)).unwrap().next().unwrap().unwrap().path();
    assert!((given_up.first, given_up.last) == (1, 5000) && given_up.why.contains(aside.to_str().unwrap()));
    let copy = Archive::open(&aside.join(LEDGER)).unwrap();
    assert_eq!(audit(&archive.mesh.versioned(), copy.raw(Height(1))).unwrap().height, Height(10));
}

#[test]
fn an_archive_that_cannot_record_what_it_gives_up_leaves_no_copy() {
    let archive = Site::with_blocks(10);
    let (retention, book) = (archive.start(ARCHIVE), archive.data.path().join(ARCHIVE_BOOK));
    drop(fs::remove_file(&book));
    fs::create_dir(book).unwrap();
    retention.skip_to(Height(5000), || panic!("the blocks go without a record")).unwrap_err();
    assert_eq!(fs::read_dir(archive.data.path().join(ASIDE)).unwrap().count(), 0);
}
