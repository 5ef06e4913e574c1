//! A checkpoint and its log give a tree with every synced write, in a state that a power cut could have left.

use std::sync::atomic::{AtomicU64, Ordering};

use godwit_layer::{Gathered, Replay, WriteLog};
use godwit_pack::{Id, LogWriter};
use parking_lot::Mutex;

use super::*;

/// A tree's checkpoint at a standby, and its log at both sites.
struct Standby {
    directory: tempfile::TempDir,
    store: Store,
    root: Id,
    log: WriteLog,
    file: LogWriter,
}

impl Standby {
    fn of(tree: &Path) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let stream = directory.path().join("stream");
        let mut sender = godwit_pack::Sender::new(Box::new(File::create(&stream).unwrap()), None).unwrap();
        let mut saver = TreeSaver::open(tree, Form::Plain).unwrap().with_log();
        saver.round(&mut sender, Moment::Running).and_then(|_| saver.round(&mut sender, Moment::Stopped)).unwrap();
        let root = saver.finish(&mut sender).unwrap();
        sender.commit(Some(root), &[]).unwrap();
        let mut store = Store::open(directory.path()).unwrap();
        store.receive(File::open(stream).unwrap(), io::sink(), |_, _| Ok(()), |_| ()).unwrap();
        let (log, file) =
            (WriteLog::new(vec![saver.log([0, 1]).unwrap()]), LogWriter::begin(directory.path(), &root, &[]));
        Self { directory, store, root, log, file: file.unwrap() }
    }

    /// Returns the length of the entry; none if the tree must stand still.
    fn catch_up(&mut self, is_paused: bool) -> Option<usize> {
        match self.log.gather(is_paused, true).unwrap() {
            Gathered::Nothing => Some(0),
            Gathered::Entry(entry) => self.file.append(&entry).map(|()| Some(entry.len())).unwrap(),
            Gathered::Unsteady => None,
        }
    }

    fn take_over(&self) -> tempfile::TempDir {
        let (target, mut changes) = (tempfile::tempdir().unwrap(), Vec::new());
        let replay = Replay::open(self.directory.path(), &self.root).unwrap();
        let logged = replay.as_ref().and_then(|replay| replay.of([0, 1]));
        godwit_layer::saved_changes(&self.store, (&self.root, logged), Form::Plain, &mut changes).unwrap();
        Receiver::open(target.path(), Form::Plain, limits()).unwrap().apply(&changes[..]).unwrap();
        target
    }
}

fn check_log(kind: &str) {
    let disk = Disk::new(kind);
    let mut program = Program { root: disk.place().join("tree"), mappings: HashMap::new() };
    fs::create_dir(&program.root).and_then(|()| program.change(Way::Create, 0, 0, &[0])).unwrap();
    let (seed, rounds) = (number("GODWIT_SEED", 1), number("GODWIT_ROUNDS", 40));
    let mut runner = TestRunner::new(ProptestConfig { rng_seed: RngSeed::Fixed(seed), ..ProptestConfig::default() });
    let mut standby = Standby::of(&program.root);
    for index in 0..rounds {
        let steps = prop::collection::vec(steps(), 1..8).new_tree(&mut runner).unwrap().current();
        for step in &steps {
            program.perform(step);
            standby.catch_up(false).unwrap();
        }
        if index % 13 == 12 {
            lose_events();
        }
        rustix::fs::syncfs(File::open(&program.root).unwrap()).unwrap();
        standby.catch_up(false).unwrap();
        assert_eq!(
            contents(standby.take_over().path()),
            contents(&program.root),
            "seed {seed}, round {index}: {steps:?}"
        );
        if index % 10 == 9 {
            standby = Standby::of(&program.root);
        }
    }
    program.unmap();
}

#[test]
fn a_log_has_all_that_was_synced_on_ext4() {
    check_log("ext4");
}

#[test]
fn a_log_has_all_that_was_synced_on_xfs() {
    check_log("xfs");
}

#[test]
fn a_log_has_all_that_was_synced_without_events() {
    let (_disk, root, database) = volume();
    // A mount inside the tree has no events.
    fs::create_dir(root.join("inner")).unwrap();
    let _inner = Mount::new("tmpfs", &root.join("inner"), "size=1m");
    let mut standby = Standby::of(&root);
    fs::write(root.join("inner/new"), "row").and_then(|()| database.write_all_at(b"row", 5 << 20)).unwrap();
    assert!(standby.catch_up(false).unwrap() < 10_000);
    assert_eq!(contents(standby.take_over().path()), contents(&root));
}

#[test]
fn an_entry_has_the_changed_pages_of_the_synced_files_only() {
    let (_disk, root, database) = volume();
    let mut standby = Standby::of(&root);
    fs::write(root.join("small/7"), "never synced").and_then(|()| database.write_all_at(b"row", 5 << 20)).unwrap();
    assert_eq!(standby.catch_up(false), Some(0));
    database.sync_data().unwrap();
    assert!((PAGE..PAGE + 500).contains(&standby.catch_up(false).unwrap()));
    fs::rename(root.join("database"), root.join("renamed")).unwrap();
    assert!((1..2 * PAGE).contains(&standby.catch_up(false).unwrap()));
    let copy = standby.take_over();
    assert_eq!(fs::read(copy.path().join("renamed")).unwrap(), fs::read(root.join("renamed")).unwrap());
    assert_eq!(fs::read(copy.path().join("small/7")).unwrap(), b"7");
}

#[test]
fn another_programs_syncfs_causes_no_entry() {
    let (_disk, root, database) = volume();
    let mut standby = Standby::of(&root);
    database.write_all_at(b"row", 5 << 20).unwrap();
    rustix::fs::syncfs(&database).unwrap();
    assert_eq!(standby.log.gather(false, false).unwrap(), Gathered::Nothing);
    assert!(standby.catch_up(false).unwrap() >= PAGE);
}

/// The writer syncs a number to `a`, which a scan reads first, then to `z`, and then puts it into the name of a third file.
#[test]
fn no_state_has_a_write_without_those_that_were_synced_before_it() {
    let disk = Disk::new("ext4");
    let root = disk.place().join("tree");
    fs::create_dir(&root).unwrap();
    let name = |number: u64| root.join(format!("name-{number}"));
    let files = ["a", "z"].map(|name| File::create(root.join(name)).unwrap());
    files.iter().for_each(|file| file.write_all_at(&[0; 8], 0).unwrap());
    fs::write(name(0), "").unwrap();
    let (mut standby, acknowledged, running) = (Standby::of(&root), AtomicU64::new(0), Mutex::new(()));
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for number in 1..=number("GODWIT_ROUNDS", 1500) {
                let turn = running.lock();
                for file in &files {
                    file.write_all_at(&number.to_le_bytes(), 0).and_then(|()| file.sync_data()).unwrap();
                }
                fs::rename(name(number - 1), name(number)).unwrap();
                acknowledged.store(number, Ordering::SeqCst);
                parking_lot::MutexGuard::unlock_fair(turn);
            }
        });
        while !writer.is_finished() {
            let least = acknowledged.load(Ordering::SeqCst);
            standby.catch_up(false).or_else(|| (running.lock(), standby.catch_up(true)).1).unwrap();
            let (_pause, copy) = (running.lock(), standby.take_over());
            let read = |name| u64::from_le_bytes(fs::read(copy.path().join(name)).unwrap().try_into().unwrap());
            let (first, second) = (read("a"), read("z"));
            let named = (first.saturating_sub(1)..=second).filter(|it| copy.path().join(format!("name-{it}")).exists());
            assert!(least <= second && second <= first && named.count() == 1, "{least}, {first}, {second}");
        }
    });
}
