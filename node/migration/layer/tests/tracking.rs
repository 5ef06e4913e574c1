//! Tracked scans equal full ones, whatever way files are changed, and cost by what changed. Needs root.
//!
//! `GODWIT_SEED` and `GODWIT_ROUNDS` vary the model tests. `tests/vm.sh --tracking` runs them on Debian's kernels.

#![allow(unsafe_code)] // mappings and AIO

mod common;
#[path = "tracking/log.rs"]
mod log;

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{io, thread};

use common::mounts::{Disk, Mount};
use common::ops::{Op, PATHS, act, bytes, ops};
use common::{arrive, limits, look, round, session, tick};
use godwit_layer::testing::{hide_events, lose_events};
use godwit_layer::{Coverage, Form, LayerError, Limits, Moment, Receiver, Scanner, TreeSaver, changes, missed_change};
use godwit_pack::Store;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{RngSeed, TestRunner};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

const PAGE: usize = 4096;

/// The size that a large file has at first, and never exceeds by much.
const PAGES: usize = 1024;

/// What a program does to a large file.
#[derive(Clone, Copy, Debug)]
enum Way {
    Create,
    Write,
    Mapping,
    Direct,
    Aio,
    Sync,
    Read,
    Truncate,
    Allocate(FallocateFlags),
    Clone,
    /// A write while the file's blocks are shifted, after which they lie where they did.
    Shifted,
}

#[derive(Clone, Debug)]
enum Step {
    Name(Op),
    Large { way: Way, at: usize, page: usize, pages: usize, seed: u8 },
}

/// Direct writes come last, because their ranges are read again for a while.
const WAYS: [Way; 15] = [
    Way::Shifted,
    Way::Write,
    Way::Mapping,
    Way::Allocate(FallocateFlags::ZERO_RANGE),
    Way::Allocate(FallocateFlags::INSERT_RANGE),
    Way::Allocate(FallocateFlags::COLLAPSE_RANGE),
    Way::Allocate(FallocateFlags::PUNCH_HOLE.union(FallocateFlags::KEEP_SIZE)),
    Way::Allocate(FallocateFlags::empty()),
    Way::Clone,
    Way::Truncate,
    Way::Create,
    Way::Sync,
    Way::Read,
    Way::Direct,
    Way::Aio,
];

fn steps() -> impl Strategy<Value = Step> {
    let writes = [Way::Write, Way::Mapping, Way::Direct, Way::Aio].repeat(3);
    let way = prop::sample::select([&writes[..], &WAYS, &[Way::Create]].concat());
    // Some pages are met again and again.
    let page = prop_oneof![Just(0), Just(700), 0..PAGES, 0..PAGES];
    let large = (way, 0usize..6, page, prop_oneof![Just(1), 1usize..200], any::<u8>());
    prop_oneof![
        1 => ops().prop_map(Step::Name),
        3 => large.prop_map(|(way, at, page, pages, seed)| Step::Large { way, at, page, pages, seed }),
    ]
}

/// A program in a container. It keeps its mappings, also of files that are renamed or removed.
struct Program {
    root: PathBuf,
    mappings: HashMap<u64, (File, usize)>,
}

impl Program {
    fn perform(&mut self, step: &Step) {
        match *step {
            Step::Name(ref op) => act(&self.root, op, Form::Plain),
            // What fails is a name that is not there, or a call that the file system or the range does not allow.
            Step::Large { way, at, page, pages, seed } => {
                drop(self.change(way, at, page * PAGE, &bytes(pages * PAGE, seed)))
            }
        }
    }

    fn change(&mut self, way: Way, at: usize, offset: usize, data: &[u8]) -> io::Result<()> {
        let (path, from) = (self.root.join(PATHS[at]), offset as u64);
        if matches!(way, Way::Create) && fs::symlink_metadata(&path).is_err() {
            return fs::write(path, bytes(PAGES * PAGE, data[0]));
        }
        let flags = if matches!(way, Way::Direct | Way::Aio) { libc::O_DIRECT } else { 0 };
        let file = open(&path, flags)?;
        let mut buffer = vec![0; data.len() + PAGE];
        let start = buffer.as_ptr().align_offset(PAGE);
        let aligned = &mut buffer[start..][..data.len()];
        aligned.copy_from_slice(data);
        match way {
            Way::Create => file.write_all_at(&bytes(PAGES * PAGE, data[0]), 0),
            Way::Write => file.write_all_at(data, from + 77),
            Way::Direct => file.write_all_at(aligned, from),
            Way::Aio => write_by_aio(&file, aligned, offset),
            Way::Sync => file.sync_data(),
            Way::Read => fs::read(path).map(drop),
            Way::Truncate => file.set_len(from + 99).and_then(|()| file.set_len((PAGES * PAGE) as u64)),
            Way::Allocate(mode) => Ok(fallocate(&file, mode, from, data.len() as u64)?),
            Way::Shifted => {
                fallocate(&file, FallocateFlags::INSERT_RANGE, 0, 4 << 20)?;
                file.write_all_at(data, from + (4 << 20))?;
                Ok(fallocate(&file, FallocateFlags::COLLAPSE_RANGE, 0, 4 << 20)?)
            }
            Way::Clone => {
                let (mut source, mut target, other) = (0, from, open(&self.root.join(PATHS[(at + 1) % 3]), 0)?);
                Ok(rustix::fs::copy_file_range(other, Some(&mut source), file, Some(&mut target), data.len())
                    .map(drop)?)
            }
            Way::Mapping => {
                let (meta, both) = (file.metadata()?, ProtFlags::READ | ProtFlags::WRITE);
                let (_, start) = self.mappings.entry(meta.ino()).or_insert_with(|| {
                    // SAFETY: the kernel chooses the address.
                    let start =
                        unsafe { mmap(std::ptr::null_mut(), 2 * PAGES * PAGE, both, MapFlags::SHARED, &file, 0) };
                    (file, start.unwrap().expose_provenance())
                });
                if (offset + data.len()) as u64 <= meta.len() {
                    // SAFETY: the range is mapped, and lies within the file.
                    unsafe {
                        std::ptr::with_exposed_provenance_mut::<u8>(*start + offset)
                            .copy_from(data.as_ptr(), data.len())
                    };
                }
                Ok(())
            }
        }
    }

    fn unmap(&mut self) {
        for (_, (_, start)) in self.mappings.drain() {
            // SAFETY: this is a mapping of `change`.
            unsafe { munmap(std::ptr::with_exposed_provenance_mut(start), 2 * PAGES * PAGE) }.unwrap();
        }
    }
}

fn open(path: &Path, flags: i32) -> io::Result<File> {
    if !fs::symlink_metadata(path)?.is_file() {
        return Err(io::ErrorKind::NotFound.into());
    }
    File::options().read(true).write(true).custom_flags(flags).open(path)
}

fn write_by_aio(file: &File, data: &[u8], offset: usize) -> io::Result<()> {
    // SAFETY: all of `iocb` may be zero, and the request and the data outlive the wait for their event.
    unsafe {
        let mut request: libc::iocb = std::mem::zeroed();
        (request.aio_lio_opcode, request.aio_fildes) = (1, file.as_raw_fd().cast_unsigned());
        (request.aio_buf, request.aio_nbytes) = (data.as_ptr().expose_provenance() as u64, data.len() as u64);
        request.aio_offset = offset.try_into().unwrap();
        let (mut context, mut event) = (0u64, [0i64; 4]);
        assert_eq!(libc::syscall(libc::SYS_io_setup, 1, &raw mut context), 0);
        assert_eq!(libc::syscall(libc::SYS_io_submit, context, 1usize, &[&raw mut request]), 1);
        assert_eq!(libc::syscall(libc::SYS_io_getevents, context, 1usize, 1usize, &raw mut event, 0usize), 1);
        libc::syscall(libc::SYS_io_destroy, context);
        if event[2] < 0 { Err(io::ErrorKind::Other.into()) } else { Ok(()) }
    }
}

/// As [`look`], without the ranges of data: those of preallocated space depend on the page cache.
fn contents(root: &Path) -> BTreeMap<PathBuf, String> {
    let without_ranges =
        |(path, looks): (PathBuf, String)| match fs::symlink_metadata(root.join(&path)).unwrap().is_file() {
            true => (path, looks.split(" with ").next().unwrap().rsplit_once(" [").unwrap().0.to_owned()),
            false => (path, looks),
        };
    look(root).into_iter().map(without_ranges).collect()
}

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |number| number.parse().unwrap())
}

/// Changes a tree, also while it is scanned and sent. In each freeze the scanner compares itself with a full scan.
fn check_model(kind: &str, form: Form) {
    let (disk, target) = (Disk::new(kind), tempfile::tempdir().unwrap());
    let [tree, lower, merged] = ["tree", "lower", "merged"].map(|name| disk.place().join(name));
    [&tree, &lower, &merged].iter().for_each(|directory| fs::create_dir(directory).unwrap());
    fs::write(lower.join("f1"), bytes(PAGES * PAGE, 1)).unwrap();
    let overlay = (form == Form::Overlay).then(|| Mount::overlay(&lower, &tree, &disk.place().join("work"), &merged));
    let mut program = Program { root: overlay.as_ref().map_or(&tree, |it| &it.0).clone(), mappings: HashMap::new() };
    program.change(Way::Create, 0, 0, &[0]).unwrap();

    let (seed, rounds) = (number("GODWIT_SEED", 1), number("GODWIT_ROUNDS", 60));
    let mut runner = TestRunner::new(ProptestConfig { rng_seed: RngSeed::Fixed(seed), ..ProptestConfig::default() });
    let limits = Limits { untracked: 0, compares: true, ..Limits::default() };
    let mut scanner = Scanner::open(&tree, form, limits).unwrap();
    let mut receiver = Receiver::open(target.path(), form, limits).unwrap();
    let mut draw = || (prop::collection::vec(steps(), 0..8), 0usize..6).new_tree(&mut runner).unwrap().current();
    let (partial, base, _) = session(&mut receiver, &[], |sender| {
        round(sender, &mut scanner).unwrap();
        assert!(scanner.is_tracked(), "this kernel does not report the changes of {kind}");
        thread::sleep(limits.quiet);
        round(sender, &mut scanner).unwrap();
        // First each way by itself, so that no other change has its range read.
        for (way, seed) in WAYS.into_iter().zip(0..) {
            let page = if matches!(way, Way::Direct) { 0 } else { 700 - 16 * usize::from(seed) };
            program.perform(&Step::Large { way, at: 0, page, pages: 80, seed });
            program.perform(&Step::Large { way: Way::Read, at: 0, page, pages: 1, seed });
            scanner.scan(Moment::Stopped).unwrap_or_else(|error| panic!("{way:?}: {error}"));
            round(sender, &mut scanner).unwrap();
        }
        let mut partial = 0;
        for index in 0..rounds {
            let ((before, dice), (during, _), (after, _)) = (draw(), draw(), draw());
            before.iter().for_each(|step| program.perform(step));
            if index >= rounds * 3 / 4 && (rounds - index) % 4 == 3 {
                lose_events();
            }
            thread::scope(|scope| {
                scope.spawn(|| during.iter().for_each(|step| program.perform(step)));
                round(sender, &mut scanner).unwrap();
            });
            // A second freeze follows with no round between.
            for steps in [&after, &before].into_iter().take(dice % 3) {
                steps.iter().for_each(|step| program.perform(step));
                let scanned = scanner.scan(Moment::Stopped);
                let scanned = scanned.unwrap_or_else(|error| {
                    panic!("seed {seed}, round {index}: {error}: {before:?} {during:?} {after:?}")
                });
                partial += u64::from(scanned.bytes_read < scanned.tree.data());
            }
            if index % 16 == 15 {
                program.unmap();
            }
        }
        partial
    });
    assert!(partial > rounds / 8, "only {partial} freezes have left something unread");
    draw().0.iter().for_each(|step| program.perform(step));
    arrive(&mut receiver, &mut scanner, base.as_ref()).unwrap();
    program.unmap();
    let layer =
        |root| godwit_layer::scan(root, form, &limits).unwrap().entries().map(|it| it.path.clone()).collect::<Vec<_>>();
    assert_eq!(layer(target.path()), layer(&tree));
    if form == Form::Plain {
        assert_eq!(contents(target.path()), contents(&tree));
    }
}

#[test]
fn tracked_scans_equal_full_ones_in_a_volume_on_ext4() {
    check_model("ext4", Form::Plain);
}

#[test]
fn tracked_scans_equal_full_ones_in_a_volume_on_xfs() {
    check_model("xfs", Form::Plain);
}

#[test]
fn tracked_scans_equal_full_ones_in_a_layer_on_ext4() {
    check_model("ext4", Form::Overlay);
}

#[test]
fn tracked_scans_equal_full_ones_in_a_layer_on_xfs() {
    check_model("xfs", Form::Overlay);
}

/// A volume with a database of 32 MiB and 5,000 small files.
fn volume() -> (Disk, PathBuf, File) {
    let disk = Disk::new("ext4");
    let root = disk.place().join("volume");
    fs::create_dir_all(root.join("small")).unwrap();
    (0..5000).for_each(|index| fs::write(root.join(format!("small/{index}")), index.to_string()).unwrap());
    fs::write(root.join("database"), bytes(32 << 20, 1)).unwrap();
    tick();
    let database = open(&root.join("database"), 0).unwrap();
    (disk, root, database)
}

#[test]
fn a_freeze_reads_and_sends_only_what_changed() {
    let ((_disk, root, database), target) = (volume(), tempfile::tempdir().unwrap());
    let mut scanner = Scanner::open(&root, Form::Plain, limits()).unwrap();
    let mut receiver = Receiver::open(target.path(), Form::Plain, limits()).unwrap();
    let (_, base, _) = session(&mut receiver, &[], |sender| round(sender, &mut scanner).unwrap());
    database.write_all_at(b"a row", 20 << 20).and_then(|()| database.sync_data()).unwrap();
    fs::rename(root.join("small/7"), root.join("seven")).unwrap();

    let (scanned, mut last) = (scanner.scan(Moment::Stopped).unwrap(), Vec::new());
    assert!(
        scanned.names_read < 100 && scanned.bytes_read <= 4 << 20,
        "{:?}",
        (scanned.names_read, scanned.bytes_read)
    );
    let sent = changes(base.as_ref(), &scanner, &scanned.tree, &mut last).unwrap();
    assert!(sent.bytes == 4096 && last.len() < 4096 + 512, "{sent:?} in {} bytes", last.len());
    receiver.apply(&last[..]).unwrap();
    assert_eq!(look(target.path()), look(&root));
}

#[test]
fn a_prediction_counts_on_tracking_only_for_a_costly_tree_whose_proof_holds() {
    let (proven, unproven) = (Disk::new("ext4"), Disk::new("ext4"));
    // The proof's scratch file cannot be made.
    rustix::mount::mount_remount(unproven.place(), rustix::mount::MountFlags::RDONLY, "").unwrap();
    let coverage =
        |disk: &Disk, names| Scanner::open(&disk.place(), Form::Plain, Limits::default()).unwrap().coverage(names, 0);
    assert_eq!(coverage(&proven, 10), Coverage::Nothing);
    assert_eq!(coverage(&proven, 5000), Coverage::NamesAndRanges);
    assert_eq!(coverage(&unproven, 5000), Coverage::Nothing);
}

#[test]
fn successive_checkpoints_follow_names_that_come_and_go() {
    let ((disk, root, database), target) = (volume(), tempfile::tempdir().unwrap());
    let stream = disk.place().join("stream");
    let mut sender = godwit_pack::Sender::new(Box::new(File::create(&stream).unwrap()), None).unwrap();
    let (mut saver, mut id) = (TreeSaver::open(&root, Form::Plain).unwrap(), None);
    for turn in 0..4u64 {
        saver.round(&mut sender, Moment::Running).unwrap();
        database.write_all_at(b"a row", turn << 22).unwrap();
        fs::rename(root.join(format!("small/{}", turn * 999)), root.join(format!("small/{turn}0.new"))).unwrap();
        assert!(saver.round(&mut sender, Moment::Stopped).unwrap() < 20_000);
        id = Some(saver.finish(&mut sender).unwrap());
    }
    sender.commit(id, &[]).unwrap();
    let (stored, mut saved) = (tempfile::tempdir().unwrap(), Vec::new());
    let mut store = Store::open(stored.path()).unwrap();
    store.receive(File::open(stream).unwrap(), io::sink(), |_, _| Ok(()), |_| ()).unwrap();
    godwit_layer::saved_changes(&store, (&id.unwrap(), None), Form::Plain, &mut saved).unwrap();
    Receiver::open(target.path(), Form::Plain, limits()).unwrap().apply(&saved[..]).unwrap();
    assert_eq!(look(target.path()), look(&root));
}

#[test]
fn a_scan_leaves_the_page_cache_as_it_was() {
    let (_disk, root, database) = volume();
    let small = File::open(root.join("small/7")).unwrap();
    for (file, from) in [(&database, 8 << 20), (&small, 0)] {
        file.sync_all().unwrap();
        rustix::fs::fadvise(file, from, None, rustix::fs::Advice::DontNeed).unwrap();
    }
    let cached = |file: &File| {
        let length = usize::try_from(file.metadata().unwrap().len()).unwrap();
        let mut pages = vec![0; length.div_ceil(rustix::param::page_size())];
        // SAFETY: the kernel chooses the address, and writes one byte for each page.
        unsafe {
            let start = mmap(std::ptr::null_mut(), length, ProtFlags::READ, MapFlags::SHARED, file, 0).unwrap();
            assert_eq!(libc::mincore(start, length, pages.as_mut_ptr()), 0);
        }
        pages.iter().filter(|page| *page & 1 == 1).count() * rustix::param::page_size()
    };
    let before = cached(&database);
    assert!(Scanner::open(&root, Form::Plain, limits()).unwrap().scan(Moment::Running).unwrap().bytes_read > 32 << 20);
    let after = cached(&database);
    assert!(before <= 12 << 20 && after < before + (4 << 20), "{before} bytes were cached, and {after} are");
    assert_eq!(cached(&small), 0);
}

/// A miss ends tracking for the whole process, so each such test has a process of its own, as under nextest.
fn tracked_file(limits: Limits) -> (Disk, PathBuf, Scanner) {
    let disk = Disk::new("ext4");
    let path = disk.place().join("volume/database");
    fs::create_dir(path.parent().unwrap()).and_then(|()| fs::write(&path, bytes(2 << 20, 1))).unwrap();
    tick();
    let mut scanner = Scanner::open(path.parent().unwrap(), Form::Plain, Limits { untracked: 0, ..limits }).unwrap();
    scanner.scan(Moment::Running).unwrap();
    (disk, path, scanner)
}

/// Scans until a write without an event is reported. The machine's other writers may have a scan read it even so, by an event for the
/// same inode number or by a full buffer. Another write then follows.
fn scan_until_missed(scanner: &mut Scanner, path: &Path, moment: Moment) -> Option<LayerError> {
    let (began, mut last) = (Instant::now(), None);
    while missed_change().is_none() {
        assert!(began.elapsed() < Duration::from_secs(240));
        match scanner.scan(moment) {
            Ok(its) if missed_change().is_none() && last.replace(its.tree.root()) != Some(its.tree.root()) => {
                scanner.scan(Moment::Running).unwrap();
                open(path, 0).unwrap().write_all_at(&began.elapsed().as_nanos().to_le_bytes(), 300_000).unwrap();
                hide_events();
            }
            Ok(_) => thread::sleep(Duration::from_millis(200)),
            Err(error) => return Some(error),
        }
    }
    None
}

#[test]
fn a_missed_change_fails_the_comparison() {
    let (_disk, path, mut scanner) = tracked_file(Limits { compares: true, ..limits() });
    let error = scan_until_missed(&mut scanner, &path, Moment::Stopped);
    assert!(matches!(error, Some(LayerError::Missed(missed)) if missed == path));
}

#[test]
fn the_scrub_takes_no_reported_change_for_a_missed_one_while_scans_fail() {
    let disk = Disk::new("ext4");
    let [root, replaced, punched] = ["volume", "volume/a", "volume/b"].map(|name| disk.place().join(name));
    fs::create_dir(&root).unwrap();
    [&replaced, &punched].iter().for_each(|path| fs::write(path, bytes(1 << 20, 1)).unwrap());
    let mut scanner = Scanner::open(&root, Form::Plain, Limits { untracked: 0, content: 8 << 20, ..limits() }).unwrap();
    scanner.scan(Moment::Running).unwrap();
    let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    fallocate(open(&punched, 0).unwrap(), hole, 0, 1 << 20).unwrap();
    File::create(root.join("vast")).unwrap().set_len(9 << 20).unwrap();
    fs::rename(root.join("vast"), &replaced).unwrap();
    for _ in 0..16 {
        assert!(matches!(scanner.scan(Moment::Running), Err(LayerError::TooLarge { .. })));
        thread::sleep(Duration::from_millis(500));
    }
    assert_eq!(missed_change(), None);
}

#[test]
fn a_missed_change_is_found_by_the_scrub_and_then_read() {
    let (_disk, path, mut scanner) = tracked_file(limits());
    assert!(scan_until_missed(&mut scanner, &path, Moment::Running).is_none());
    assert_eq!(missed_change(), Some(&*path));
    let full = godwit_layer::scan(path.parent().unwrap(), Form::Plain, &limits()).unwrap();
    assert!(!scanner.is_tracked() && scanner.scan(Moment::Stopped).unwrap().tree == full);
}
