//! The target's tree equals the source's, despite changes and faults during the transfer. Devices and owners need root.

mod common;

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use common::mounts::Mount;
use common::ops::{Op, PATHS, act, bytes, ops};
use common::{arrive, follow, limits, look, look_as, round, session, tick};
use godwit_layer::{Form, LayerError, Limits, Moment, Receiver, Scanner, Sender, SessionError};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use proptest::prelude::*;
use tempfile::TempDir;

/// A source, and a target with something in its way.
struct Sites {
    source: TempDir,
    target: TempDir,
}

impl Sites {
    fn new() -> Self {
        let sites = Self { source: tempfile::tempdir().unwrap(), target: tempfile::tempdir().unwrap() };
        fs::create_dir_all(sites.destination().join("old/inner")).unwrap();
        fs::write(sites.destination().join("f0"), "old").unwrap();
        sites
    }

    /// Of 300,000 bytes each, all different: `f0`, `f1` and so on.
    fn with_files(count: u8) -> Self {
        let sites = Self::new();
        for index in 0..count {
            fs::write(sites.root().join(format!("f{index}")), bytes(300_000, index)).unwrap();
        }
        sites
    }

    fn root(&self) -> &Path {
        self.source.path()
    }

    fn destination(&self) -> PathBuf {
        self.target.path().join("diff")
    }

    fn receiver(&self, form: Form) -> Receiver {
        Receiver::open(&self.destination(), form, limits()).unwrap()
    }

    fn scanner(&self, form: Form) -> Scanner {
        Scanner::open(self.root(), form, limits()).unwrap()
    }

    /// Everything in one go, while nothing runs.
    fn travel(&self, form: Form) -> Result<(), SessionError> {
        arrive(&mut self.receiver(form), &mut self.scanner(form), None).map(drop)
    }
}

#[track_caller]
fn require_root() {
    assert!(nix::unistd::geteuid().is_root(), "this test needs root, for device nodes, trusted attributes or mounts");
}

/// How a round follows the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    SameSession,
    NewSession,
    NewReceiver,
}

/// After the last round's changes all stands still.
fn check(form: Form, rounds: &[(Vec<Op>, Next)]) {
    let sites = Sites::new();
    let (mut receiver, mut scanner) = (sites.receiver(form), sites.scanner(form));
    let (mut known, mut base) = (Vec::new(), None);
    let mut rounds = rounds.iter().peekable();
    while rounds.peek().is_some() {
        let before = std::mem::take(&mut known);
        let (next, has, ended) = session(&mut receiver, &before, |sender| {
            loop {
                let Some((ops, next)) = rounds.next() else { return Next::SameSession };
                ops.iter().for_each(|op| act(sites.root(), op, form));
                tick();
                if rounds.peek().is_none() {
                    return Next::SameSession;
                }
                let (tree, sent) = round(sender, &mut scanner).unwrap();
                assert_eq!(sent.lacking, 0);
                known = vec![tree];
                if *next != Next::SameSession {
                    return *next;
                }
            }
        });
        assert!(matches!(ended, SessionError::Lost(_)), "{ended:?}");
        if has.is_some() {
            base = has;
        }
        if next == Next::NewReceiver {
            receiver = sites.receiver(form);
        }
    }
    arrive(&mut receiver, &mut scanner, base.as_ref()).unwrap();
    same(&look_as(form, &sites.destination()), &look_as(form, sites.root()));
    assert_eq!(fs::read_dir(sites.target.path()).unwrap().count(), 1);
}

fn same(arrived: &BTreeMap<PathBuf, String>, expected: &BTreeMap<PathBuf, String>) {
    for (path, looks) in expected {
        assert_eq!(arrived.get(path), Some(looks), "{}", path.display());
    }
    assert_eq!(arrived.len(), expected.len(), "{:?}", arrived.keys());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, max_shrink_iters: 400, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn after_any_rounds_the_target_is_the_source(
        is_overlay: bool,
        rounds in proptest::collection::vec(
            (
                proptest::collection::vec(ops(), 0..24),
                prop_oneof![3 => Just(Next::SameSession), 1 => Just(Next::NewSession), 1 => Just(Next::NewReceiver)],
            ),
            1..6,
        ),
    ) {
        require_root();
        check(if is_overlay { Form::Overlay } else { Form::Plain }, &rounds);
    }
}

/// Every round's connection breaks once, after so many bytes, and is made again.
fn check_broken(rounds: &[(Vec<Op>, u64)]) {
    let sites = Sites::new();
    let (mut receiver, mut scanner) = (sites.receiver(Form::Overlay), sites.scanner(Form::Overlay));
    let (mut known, mut base) = (Vec::new(), None);
    for (ops, bytes) in rounds {
        ops.iter().for_each(|op| act(sites.root(), op, Form::Overlay));
        tick();
        let tree = scanner.scan(Moment::Running).unwrap().tree;
        known.push(tree.clone());
        for limit in [*bytes, u64::MAX] {
            let (ours, theirs) = UnixStream::pair().unwrap();
            let receiver = &mut receiver;
            base = std::thread::scope(|scope| {
                let following = scope.spawn(move || {
                    let ended = follow(receiver, (&theirs).take(limit), &theirs);
                    theirs.shutdown(std::net::Shutdown::Both).unwrap();
                    ended
                });
                let sent = Sender::open(&ours, &ours, &known).and_then(|mut sender| {
                    sender.round(&scanner, &tree)?;
                    Ok(sender.base().cloned())
                });
                assert!(sent.is_ok() || limit == *bytes, "{sent:?}");
                ours.shutdown(std::net::Shutdown::Both).ok();
                let ended = following.join().unwrap();
                assert!(matches!(ended, SessionError::Lost(_)), "{ended:?}");
                sent.ok().flatten()
            });
        }
    }
    act(sites.root(), &Op::Append { at: 0, seed: 1 }, Form::Overlay);
    arrive(&mut receiver, &mut scanner, base.as_ref()).unwrap();
    assert_eq!(look_as(Form::Overlay, &sites.destination()), look_as(Form::Overlay, sites.root()));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, max_shrink_iters: 400, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn a_connection_may_break_at_any_byte_of_any_round(
        rounds in proptest::collection::vec((proptest::collection::vec(ops(), 0..24), prop_oneof![0u64..3_000, 0u64..1_000_000]), 1..5),
    ) {
        require_root();
        check_broken(&rounds);
    }
}

#[test]
fn an_empty_layer_arrives() {
    check(Form::Plain, &[(vec![], Next::SameSession)]);
}

#[test]
fn odd_names_and_deep_paths_arrive() {
    use std::os::unix::ffi::OsStrExt;
    let sites = Sites::new();
    fs::write(sites.root().join(std::ffi::OsStr::from_bytes(b"odd \xff name\n")), "odd").unwrap();
    fs::write(sites.root().join(".wh.mine"), "mine").unwrap();
    let deep = sites.root().join("a".repeat(200)).join("b".repeat(200)).join("c".repeat(255));
    fs::create_dir_all(&deep).unwrap();
    symlink("c".repeat(3000), deep.join("long-target")).unwrap();
    sites.travel(Form::Overlay).unwrap();
    assert_eq!(look(&sites.destination()), look(sites.root()));
}

#[test]
fn an_overlays_marks_travel_and_its_other_attributes_do_not() {
    require_root();
    let sites = Sites::new();
    fs::create_dir(sites.root().join("opaque")).unwrap();
    xattr::set(sites.root().join("opaque"), "trusted.overlay.opaque", b"y").unwrap();
    xattr::set(sites.root().join("opaque"), "trusted.overlay.impure", b"y").unwrap();
    mknod(&sites.root().join("gone"), SFlag::S_IFCHR, Mode::empty(), makedev(0, 0)).unwrap();
    // To an overlay that is mounted as usual this is an attribute like others.
    fs::create_dir(sites.root().join("plain")).unwrap();
    xattr::set(sites.root().join("plain"), "user.overlay.opaque", b"y").unwrap();
    // What the overlay at the target made of its upper directory stays its own.
    xattr::set(sites.destination(), "trusted.overlay.origin", b"here").unwrap();
    sites.travel(Form::Overlay).unwrap();
    let arrived = sites.destination();
    let get = |path: &Path, attribute| xattr::get(path, attribute).unwrap();
    assert_eq!(get(&arrived.join("opaque"), "trusted.overlay.opaque").as_deref(), Some(b"y".as_slice()));
    assert_eq!(get(&arrived.join("opaque"), "trusted.overlay.impure"), None);
    assert_eq!(get(&arrived.join("plain"), "user.overlay.opaque").as_deref(), Some(b"y".as_slice()));
    assert_eq!(get(&arrived.join("plain"), "trusted.overlay.opaque"), None);
    assert_eq!(get(&arrived, "trusted.overlay.origin").as_deref(), Some(b"here".as_slice()));
    assert_eq!(fs::symlink_metadata(arrived.join("gone")).unwrap().rdev(), 0);
}

#[test]
fn a_layer_that_refers_to_one_below_is_refused() {
    require_root();
    let sites = Sites::new();
    fs::create_dir(sites.root().join("moved")).unwrap();
    xattr::set(sites.root().join("moved"), "trusted.overlay.redirect", b"/old").unwrap();
    let refused = sites.scanner(Form::Overlay).scan(Moment::Stopped);
    assert!(matches!(refused, Err(LayerError::Refers { attribute: "redirect_dir", .. })), "{refused:?}");
    assert!(sites.scanner(Form::Plain).scan(Moment::Stopped).is_ok());
}

#[test]
fn a_hole_beyond_the_limit_is_refused() {
    let sites = Sites::new();
    File::create(sites.root().join("sparse")).unwrap().set_len(2001).unwrap();
    let limits = Limits { content: 2000, ..limits() };
    let refused = godwit_layer::scan(sites.root(), Form::Plain, &limits);
    assert!(matches!(refused, Err(LayerError::TooLarge { limit: 2000, .. })), "{refused:?}");
    let limits = Limits { entries: 1, ..limits };
    let refused = godwit_layer::scan(sites.root(), Form::Plain, &limits);
    assert!(matches!(refused, Err(LayerError::TooMany(1))), "{refused:?}");
}

#[test]
fn only_what_changed_is_read_again() {
    let sites = Sites::new();
    for index in 0..20 {
        fs::write(sites.root().join(format!("f{index}")), bytes(1000, index)).unwrap();
    }
    tick();
    let mut scanner = sites.scanner(Form::Plain);
    let files = |scanner: &mut Scanner, moment| scanner.scan(moment).unwrap().files_read;
    assert_eq!(files(&mut scanner, Moment::Running), 20);
    assert_eq!(files(&mut scanner, Moment::Running), 0);
    fs::write(sites.root().join("f7"), bytes(1000, 77)).unwrap();
    assert_eq!(files(&mut scanner, Moment::Stopped), 1);
    // What was read without being written back does not count: tasks may run again.
    assert_eq!(files(&mut scanner, Moment::Running), 1);
}

#[test]
fn what_changed_just_now_is_read_again() {
    let sites = Sites::new();
    fs::write(sites.root().join("f"), "content").unwrap();
    let limits = Limits { quiet: Duration::from_secs(3600), ..limits() };
    let mut scanner = Scanner::open(sites.root(), Form::Plain, limits).unwrap();
    for _ in 0..3 {
        assert_eq!(scanner.scan(Moment::Running).unwrap().files_read, 1);
    }
}

#[test]
fn a_renamed_or_copied_file_does_not_travel_again() {
    let sites = Sites::new();
    let path = |name: &str| sites.root().join(name);
    fs::write(path("old"), bytes(3_000_000, 1)).unwrap();
    fs::write(path("log"), bytes(2_000_000, 2)).unwrap();
    let (mut receiver, mut scanner) = (sites.receiver(Form::Plain), sites.scanner(Form::Plain));
    let (sent, base, _) = session(&mut receiver, &[], |sender| {
        let (_, first) = round(sender, &mut scanner).unwrap();
        assert_eq!(first.bytes, 5_000_000);
        fs::create_dir(path("d")).unwrap();
        fs::rename(path("old"), path("d/new")).unwrap();
        // As log rotation does.
        fs::copy(path("log"), path("log.1")).unwrap();
        File::create(path("log")).unwrap().write_all_at(b"fresh", 0).unwrap();
        round(sender, &mut scanner).unwrap().1
    });
    assert_eq!((sent.chunks, sent.bytes), (1, 5));
    fs::rename(path("d/new"), path("old")).unwrap();
    fs::copy(path("log.1"), path("log.2")).unwrap();
    let sent = arrive(&mut receiver, &mut scanner, base.as_ref()).unwrap();
    assert_eq!((sent.chunks, sent.bytes), (0, 0));
    assert_eq!(look(&sites.destination()), look(sites.root()));
}

#[test]
fn a_file_that_was_renamed_over_another_is_not_copied() {
    let sites = Sites::new();
    let path = |name: &str| sites.root().join(name);
    let inode = |path: PathBuf| fs::metadata(path).unwrap().ino();
    for (seed, name) in ["data", "data.tmp", "log", "left", "right"].into_iter().enumerate() {
        fs::write(path(name), bytes(600_000, u8::try_from(seed).unwrap())).unwrap();
    }
    let (mut receiver, mut scanner) = (sites.receiver(Form::Plain), sites.scanner(Form::Plain));
    let ((sent, before), base, _) = session(&mut receiver, &[], |sender| {
        round(sender, &mut scanner).unwrap();
        let before = ["data.tmp", "log", "left", "right"].map(|name| inode(sites.destination().join(name)));
        fs::rename(path("data.tmp"), path("data")).unwrap();
        fs::rename(path("log"), path("log.1")).unwrap();
        fs::write(path("log"), "fresh").unwrap();
        fs::rename(path("left"), path("third")).unwrap();
        fs::rename(path("right"), path("left")).unwrap();
        fs::rename(path("third"), path("right")).unwrap();
        (round(sender, &mut scanner).unwrap().1, before)
    });
    assert_eq!(sent.bytes, 5);
    arrive(&mut receiver, &mut scanner, base.as_ref()).unwrap();
    assert_eq!(look(&sites.destination()), look(sites.root()));
    assert_eq!(["data", "log.1", "right", "left"].map(|name| inode(sites.destination().join(name))), before);
}

#[test]
fn a_large_file_travels_again_only_where_it_changed() {
    let sites = Sites::new();
    let path = sites.root().join("database");
    fs::write(&path, bytes(8 << 20, 1)).unwrap();
    let (mut receiver, mut scanner) = (sites.receiver(Form::Plain), sites.scanner(Form::Plain));
    let poke = |at| {
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        file.write_all_at(b"a page", at).unwrap();
        file.write_all_at(b"the end", 8 << 20).unwrap();
    };
    let (sent, base, _) = session(&mut receiver, &[], |sender| {
        round(sender, &mut scanner).unwrap();
        poke(3 << 20);
        round(sender, &mut scanner).unwrap().1
    });
    assert_eq!((sent.chunks, sent.bytes), (2, 4096 + 7));
    poke(5 << 20);
    let sent = arrive(&mut receiver, &mut scanner, base.as_ref()).unwrap();
    assert_eq!((sent.chunks, sent.bytes), (1, 4096));
    assert_eq!(look(&sites.destination()), look(sites.root()));
}

#[test]
fn a_layer_that_changes_all_the_time_arrives_as_it_was_when_it_stopped() {
    use std::sync::atomic::{AtomicBool, Ordering};
    let sites = Sites::new();
    let stop = AtomicBool::new(false);
    let (mut receiver, mut scanner) = (sites.receiver(Form::Plain), sites.scanner(Form::Plain));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut turn = 0usize;
            while !stop.load(Ordering::Relaxed) {
                turn += 1;
                let seed = u8::try_from(turn % 251).unwrap();
                let (at, to) = (turn * 7 % PATHS.len(), turn * 5 % PATHS.len());
                for op in [
                    Op::Directory { at: 3 },
                    Op::Directory { at: 6 },
                    Op::Write { at, kilobytes: turn % 600, seed },
                    Op::Poke { at: to, seed },
                    Op::Rename { at, to },
                    Op::Link { at: to, to: at },
                    Op::Symlink { at, seed },
                    Op::Remove { at: turn * 3 % PATHS.len() },
                ] {
                    act(sites.root(), &op, Form::Plain);
                }
            }
        });
        let (_, base, _) = session(&mut receiver, &[], |sender| {
            for _ in 0..15 {
                round(sender, &mut scanner).unwrap();
            }
        });
        stop.store(true, Ordering::Relaxed);
        writer.join().unwrap();
        arrive(&mut receiver, &mut scanner, base.as_ref()).unwrap();
    });
    assert_eq!(look(&sites.destination()), look(sites.root()));
}

/// The page is dirty when it is read; the writes that follow change no times by themselves. The file is mapped at `mapped`, and
/// scanned in the source.
fn map_and_write(sites: &Sites, mapped: &Path) {
    use nix::sys::mman::{MapFlags, ProtFlags, mmap};
    const LENGTH: usize = 64 << 10;
    let file = OpenOptions::new().read(true).write(true).open(mapped).unwrap();
    let (length, access) = (LENGTH.try_into().unwrap(), ProtFlags::PROT_READ | ProtFlags::PROT_WRITE);
    #[allow(unsafe_code)]
    // SAFETY: the file is `LENGTH` bytes long and changes only through this slice, and the new mapping is never unmapped.
    let page = unsafe {
        let map = mmap(None, length, access, MapFlags::MAP_SHARED, &file, 0).unwrap();
        std::slice::from_raw_parts_mut(map.as_ptr().cast::<u8>(), LENGTH)
    };
    let mut scanner = sites.scanner(Form::Plain);
    for turn in 0..20u8 {
        page[4096] = turn;
        tick();
        scanner.scan(Moment::Running).unwrap();
        page[4096] = turn ^ 0x80;
        page[9000] = turn;
        let tree = scanner.scan(Moment::Stopped).unwrap().tree;
        assert_eq!(tree, godwit_layer::scan(sites.root(), Form::Plain, &limits()).unwrap(), "{turn}");
    }
}

#[test]
fn writes_through_a_mapping_are_not_missed() {
    let sites = Sites::new();
    let path = sites.root().join("mapped");
    fs::write(&path, bytes(64 << 10, 1)).unwrap();
    map_and_write(&sites, &path);
}

#[test]
fn writes_through_a_mapping_in_an_overlay_are_not_missed() {
    require_root();
    let (sites, lower, merged) = (Sites::new(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let overlay = Mount::overlay(lower.path(), sites.root(), &sites.target.path().join("work"), merged.path());
    fs::write(overlay.0.join("mapped"), bytes(64 << 10, 1)).unwrap();
    map_and_write(&sites, &overlay.0.join("mapped"));
}

#[test]
fn a_link_in_the_place_of_a_directory_does_not_lead_the_source_astray() {
    let (sites, outside) = (Sites::new(), tempfile::tempdir().unwrap());
    fs::create_dir(sites.root().join("d")).unwrap();
    fs::write(sites.root().join("d/f"), "own").unwrap();
    fs::write(outside.path().join("f"), "not").unwrap();
    let (mut receiver, mut scanner) = (sites.receiver(Form::Plain), sites.scanner(Form::Plain));
    let tree = scanner.scan(Moment::Running).unwrap().tree;
    godwit_os::disk::remove_tree(sites.root().join("d")).unwrap();
    symlink(outside.path(), sites.root().join("d")).unwrap();
    let (sent, ..) = session(&mut receiver, &[], |sender| sender.round(&scanner, &tree).unwrap());
    assert_eq!((sent.lacking, sent.bytes), (1, 0));
    sites.travel(Form::Plain).unwrap();
    assert_eq!(look(&sites.destination()), look(sites.root()));
}

#[test]
fn an_interrupted_session_is_resumed_where_it_broke() {
    let sites = Sites::with_files(40);
    let (mut receiver, mut scanner) = (sites.receiver(Form::Plain), sites.scanner(Form::Plain));
    let tree = scanner.scan(Moment::Running).unwrap().tree;
    // The line breaks after some megabytes, in the middle of a chunk.
    let (ours, theirs) = UnixStream::pair().unwrap();
    let lost = std::thread::scope(|scope| {
        let following = scope.spawn(|| {
            let ended = follow(&mut receiver, (&theirs).take(5_000_000), &theirs);
            theirs.shutdown(std::net::Shutdown::Both).unwrap();
            ended
        });
        let mut sender = Sender::open(&ours, &ours, &[]).unwrap();
        assert!(sender.round(&scanner, &tree).is_err() && sender.base().is_none());
        following.join().unwrap()
    });
    assert!(matches!(lost, SessionError::Lost(_)), "{lost:?}");

    let (sent, base, _) =
        session(&mut receiver, std::slice::from_ref(&tree), |sender| sender.round(&scanner, &tree).unwrap());
    assert!(sent.changes == 0 && sent.bytes < 12_000_000 - 4_000_000, "{sent:?}");
    let mut receiver = sites.receiver(Form::Plain);
    let (sent, ..) =
        session(&mut receiver, std::slice::from_ref(&tree), |sender| round(sender, &mut scanner).unwrap().1);
    assert_eq!((sent.changes, sent.chunks), (0, 0));
    let sent = arrive(&mut sites.receiver(Form::Plain), &mut scanner, base.as_ref()).unwrap();
    assert_eq!((sent.changes, sent.chunks), (0, 0));
    assert_eq!(look(&sites.destination()), look(sites.root()));
}

#[test]
fn changes_of_something_else_than_what_lies_there_are_refused() {
    let sites = Sites::new();
    fs::write(sites.root().join("f"), "content").unwrap();
    let (mut receiver, mut scanner) = (sites.receiver(Form::Plain), sites.scanner(Form::Plain));
    let (_, base, _) = session(&mut receiver, &[], |sender| round(sender, &mut scanner).map(|_| ()));
    fs::write(sites.destination().join("g"), "from elsewhere").unwrap();
    fs::write(sites.root().join("f"), "other").unwrap();
    let before = look(&sites.destination());
    let refused = arrive(&mut sites.receiver(Form::Plain), &mut scanner, base.as_ref());
    assert!(matches!(refused, Err(SessionError::Damaged)), "{refused:?}");
    assert_eq!(look(&sites.destination()), before);
    arrive(&mut sites.receiver(Form::Plain), &mut scanner, None).unwrap();
    assert_eq!(look(&sites.destination()), look(sites.root()));
}

#[test]
fn what_a_target_may_lack_of_its_last_round_is_in_the_last_changes() {
    let sites = Sites::with_files(4);
    let (mut receiver, mut scanner) = (sites.receiver(Form::Plain), sites.scanner(Form::Plain));
    let tree = scanner.scan(Moment::Running).unwrap().tree;
    // What is sent is not what was told.
    fs::write(sites.root().join("f1"), bytes(300_000, 77)).unwrap();
    let (sent, base, _) = session(&mut receiver, &[], |sender| sender.round(&scanner, &tree).unwrap());
    assert!(sent.lacking > 0, "{sent:?}");
    fs::write(sites.root().join("f1"), bytes(300_000, 1)).unwrap();
    arrive(&mut receiver, &mut scanner, base.as_ref()).unwrap();
    assert_eq!(look(&sites.destination()), look(sites.root()));
}

/// Two sites with one image. What happens at the source happens in its overlay; at the target the overlay is mounted after `raw`
/// rounds, and seen by the kernel.
fn check_mounted(rounds: &[Vec<Op>], raw: usize) {
    let (image, sites) = (tempfile::tempdir().unwrap(), Sites::new());
    for path in ["d0/d", "d1"] {
        fs::create_dir_all(image.path().join(path)).unwrap();
    }
    for (seed, path) in ["f0", "f1", "d0/f", "d0/g", "d0/d/f", "d1/f", "d1/d"].into_iter().enumerate() {
        fs::write(image.path().join(path), bytes(400_000, u8::try_from(seed).unwrap())).unwrap();
    }
    godwit_os::disk::remove_tree(sites.destination()).unwrap();
    fs::create_dir(sites.destination()).unwrap();
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let work = |name: &str| sites.target.path().join(name);
    let source = Mount::overlay(image.path(), sites.root(), &work("work-source"), here.path());
    let (mut receiver, mut scanner) = (sites.receiver(Form::Overlay), sites.scanner(Form::Overlay));
    let (mut base, mut target) = (None, None);
    for (index, ops) in rounds.iter().enumerate() {
        if index == raw {
            let mount = Mount::overlay(image.path(), &sites.destination(), &work("work-target"), there.path());
            look(&mount.0);
            receiver.mount(&mount.0).unwrap();
            target = Some(mount);
        }
        ops.iter().for_each(|op| act(&source.0, op, Form::Plain));
        tick();
        if index + 1 < rounds.len() {
            base = session(&mut receiver, &[], |sender| round(sender, &mut scanner).unwrap()).1;
        }
    }
    arrive(&mut receiver, &mut scanner, base.as_ref()).unwrap();
    let target = target
        .unwrap_or_else(|| Mount::overlay(image.path(), &sites.destination(), &work("work-target"), there.path()));
    same(&look(&target.0), &look(&source.0));
    // What lies there by itself, read by another life of this process, is the same to the next site.
    drop(receiver);
    let next = tempfile::tempdir().unwrap();
    let mut receiver = Receiver::open(next.path(), Form::Overlay, limits()).unwrap();
    let mut scanner = Scanner::open(&sites.destination(), Form::Overlay, limits()).unwrap();
    arrive(&mut receiver, &mut scanner, None).unwrap();
    drop(target);
    let target = Mount::overlay(image.path(), next.path(), &work("work-next"), there.path());
    same(&look(&target.0), &look(&source.0));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, max_shrink_iters: 400, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn after_any_rounds_a_mounted_overlay_is_the_sources(
        rounds in proptest::collection::vec(proptest::collection::vec(ops(), 0..24), 1..6),
        raw in 0usize..4,
    ) {
        require_root();
        check_mounted(&rounds, raw);
    }
}

#[test]
fn a_full_disk_is_named_and_what_arrived_is_kept() {
    require_root();
    let sites = Sites::new();
    for index in 0..12 {
        fs::write(sites.root().join(format!("f{index}")), bytes(700_000, index)).unwrap();
    }
    let dir = tempfile::tempdir().unwrap();
    let disk = Mount::new("tmpfs", dir.path(), "size=5m");
    let destination = disk.0.join("diff");
    fs::create_dir(&destination).unwrap();
    let mut receiver = Receiver::open(&destination, Form::Plain, limits()).unwrap();
    let mut scanner = sites.scanner(Form::Plain);
    let (sent, _, refused) = session(&mut receiver, &[], |sender| round(sender, &mut scanner));
    assert!(sent.is_err());
    let is_full = |source: &std::io::Error| source.kind() == std::io::ErrorKind::StorageFull;
    assert!(matches!(&refused, SessionError::Layer(LayerError::Io { source, .. }) if is_full(source)), "{refused:?}");
    disk.grow("size=20m");
    let (sent, base, _) = session(&mut receiver, &[], |sender| round(sender, &mut scanner).unwrap().1);
    assert!(sent.bytes < 8_400_000 - 3_000_000, "{sent:?}");
    arrive(&mut receiver, &mut scanner, base.as_ref()).unwrap();
    let (arrived, expected) = (look(&destination), look(sites.root()));
    assert_eq!(arrived, expected);
}
