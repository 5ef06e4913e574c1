//! A sender and a store on the two ends of a socket.

use std::fs::{self, File};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;

use godwit_pack::{Head, Id, Sender, Store, read_directory, write_directory};

fn session<T>(directory: &Path, send: impl FnOnce(&mut Sender) -> T) -> (T, io::Result<()>) {
    let (ours, theirs) = UnixStream::pair().unwrap();
    std::thread::scope(|scope| {
        let accept = |_: &Id, statement: &[u8]| if statement == b"bad" { Err(io::Error::other("no")) } else { Ok(()) };
        let store = scope.spawn(move || Store::open(directory)?.receive(&theirs, &theirs, accept, |_| ()));
        let mut sender = Sender::new(Box::new(ours.try_clone().unwrap()), Some(Box::new(ours))).unwrap();
        let sent = send(&mut sender);
        drop(sender);
        (sent, store.join().unwrap())
    })
}

fn page(number: u64) -> Vec<u8> {
    let mut page = vec![0; 4096];
    blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(&mut page);
    page
}

fn checkpoint(sender: &mut Sender, pages: impl Iterator<Item = u64>, statement: &[u8]) -> io::Result<u64> {
    sender.begin()?;
    let before = sender.sent();
    let ids = pages.map(|number| sender.data(&page(number))).collect::<io::Result<_>>()?;
    let root = sender.node(b"root", ids)?;
    sender.commit(Some(root), statement).map(|()| sender.sent() - before)
}

fn assert_holds(directory: &Path, pages: impl Iterator<Item = u64>, statement: &[u8]) {
    let store = Store::open(directory).unwrap();
    assert_eq!(store.head().statement, statement);
    let stored = store.node(&store.head().root).unwrap().children.into_iter().map(|id| store.data(&id).unwrap());
    assert!(stored.eq(pages.map(page)));
}

#[test]
fn a_later_session_sends_only_what_has_changed() {
    let directory = tempfile::tempdir().unwrap();
    session(directory.path(), |sender| checkpoint(sender, 0..5_000, b"first")).0.unwrap();
    let changed = || (0..2_000).chain(9_000..9_010).chain(2_000..5_000);
    let sent = session(directory.path(), |sender| checkpoint(sender, changed(), b"second")).0.unwrap();
    assert!(sent < 15 * 4096, "{sent} bytes for 10 pages");
    assert_holds(directory.path(), changed(), b"second");
}

#[test]
fn an_incomplete_or_refused_checkpoint_leaves_the_last_complete_one() {
    let directory = tempfile::tempdir().unwrap();
    session(directory.path(), |sender| checkpoint(sender, 0..300, b"first")).0.unwrap();
    let broken = |sender: &mut Sender| sender.begin().and(sender.data(&page(999))).and(sender.flush());
    session(directory.path(), broken).0.unwrap();
    session(directory.path(), |sender| checkpoint(sender, 300..600, b"bad")).0.unwrap_err();
    let dangling = |sender: &mut Sender| sender.node(&[], vec![[7; 32]]).and_then(|id| sender.commit(Some(id), b"x"));
    assert!(session(directory.path(), dangling).1.unwrap_err().to_string().contains("precedes its children"));
    assert_holds(directory.path(), 0..300, b"first");
    session(directory.path(), |sender| sender.commit(None, b"stopped")).0.unwrap();
    assert_holds(directory.path(), 0..300, b"stopped");
}

#[test]
fn compaction_bounds_the_pack_and_the_sender_repeats_what_it_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let rounds = (0..12).chain([0]).map(|round| round * 2_500..(round + 1) * 2_500);
    let send =
        |sender: &mut Sender| rounds.map(|pages| checkpoint(sender, pages, b"n")).collect::<io::Result<Vec<_>>>();
    assert!(session(directory.path(), send).0.unwrap().iter().all(|sent| *sent > 10_000_000));
    let size: u64 = fs::read_dir(directory.path()).unwrap().map(|file| file.unwrap().metadata().unwrap().len()).sum();
    assert!(size < 100 << 20, "{size}");
    assert_holds(directory.path(), 0..2_500, b"n");
}

#[test]
#[allow(clippy::disallowed_methods)] // The tree is shallow.
fn a_backup_restores_its_files_and_no_damaged_one_restores_others() {
    let root = tempfile::tempdir().unwrap();
    let [files, backup, store, out] = ["files", "backup", "store", "out"].map(|name| root.path().join(name));
    fs::create_dir(&files).unwrap();
    fs::write(files.join("one"), page(1).repeat(3)).unwrap();
    let mut sender = Sender::new(Box::new(File::create(&backup).unwrap()), None).unwrap();
    let id = write_directory(&mut sender, &files).unwrap();
    sender.commit(Some(id), b"").unwrap();
    let restore = |bytes: &[u8]| {
        [&store, &out].iter().for_each(|old| drop(fs::remove_dir_all(old)));
        let mut opened = Store::open(&store)?;
        opened.receive(bytes, io::sink(), |_, _| Ok(()), |_| ())?;
        read_directory(&opened, &Head::read(&store)?.ok_or(io::ErrorKind::NotFound)?.root, &out, 1 << 20)?;
        fs::read(out.join("one"))
    };
    let bytes = fs::read(backup).unwrap();
    assert_eq!(restore(&bytes).unwrap(), page(1).repeat(3));
    for at in (0..bytes.len()).step_by(97) {
        assert!(restore(&bytes[..at]).is_err());
        let mut damaged = bytes.clone();
        damaged[at] ^= 1;
        assert!(restore(&damaged).ok().is_none_or(|content| content == page(1).repeat(3)));
    }
}
