//! A sender and a store on the two ends of a socket.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::{Head, Id, Sender, Store, read_directory, write_directory};

/// Statements that begin with the same word stand for each other.
fn is_renewal(stored: &[u8], new: &[u8]) -> bool {
    stored.starts_with(b"idle") && new.starts_with(b"idle")
}

fn session<T>(directory: &Path, send: impl FnOnce(&mut Sender) -> T) -> (T, io::Result<()>) {
    let (ours, theirs) = UnixStream::pair().unwrap();
    std::thread::scope(|scope| {
        let accept = |_: &Id, statement: &[u8]| if statement == b"bad" { Err(io::Error::other("no")) } else { Ok(()) };
        let store = scope
            .spawn(move || Store::open(directory)?.with_renewals(is_renewal).receive(&theirs, &theirs, accept, |_| ()));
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

fn pack(directory: &Path) -> Vec<u8> {
    fs::read(directory.join("pack-v2")).unwrap()
}

#[test]
fn a_renewed_checkpoint_writes_nothing_and_any_other_is_stored() {
    let directory = tempfile::tempdir().unwrap();
    let send = |pages, statement: &[u8]| session(directory.path(), |sender| checkpoint(sender, pages, statement)).0;
    send(0..10, b"idle 1").unwrap();
    let before = pack(directory.path());
    send(0..10, b"idle 2").unwrap();
    assert!(pack(directory.path()) == before);
    send(0..11, b"idle 3").unwrap();
    assert_holds(directory.path(), 0..11, b"idle 3");
    send(0..11, b"stopped").unwrap();
    assert_holds(directory.path(), 0..11, b"stopped");
}

#[test]
fn data_is_stored_compressed_and_measured_at_its_own_size() {
    let directory = tempfile::tempdir().unwrap();
    let text = |number: u32| format!("{number:8}").repeat(512).into_bytes();
    let send = |sender: &mut Sender| {
        let ids = (0..200).map(|number| sender.data(&text(number))).collect::<io::Result<_>>()?;
        sender.node(&[], ids).and_then(|root| sender.commit(Some(root), b""))
    };
    session(directory.path(), send).0.unwrap();
    assert!(pack(directory.path()).len() < 200 * 4096 / 10);
    let store = Store::open(directory.path()).unwrap();
    assert_eq!(store.expanded_size(&store.head().root).unwrap(), 201 * 4096);
    let stored = store.node(&store.head().root).unwrap().children.into_iter().map(|id| store.data(&id).unwrap());
    assert!(stored.eq((0..200).map(text)));
}

#[test]
fn a_loss_of_power_before_the_sync_leaves_one_of_the_two_checkpoints_whichever_sectors_were_written() {
    let directory = tempfile::tempdir().unwrap();
    let (path, file) = (directory.path(), directory.path().join("pack-v2"));
    session(path, |sender| checkpoint(sender, 0..3, b"first")).0.unwrap();
    let old = pack(path);
    session(path, |sender| checkpoint(sender, 2..5, b"second")).0.unwrap();
    let mut new = pack(path);
    // The header as it is during the sync.
    let header = [&old[..24], &new[24..40], blake3::hash(&new[old.len()..]).as_bytes()].concat();
    new[..104].copy_from_slice(&[&header[..], blake3::hash(&header).as_bytes()].concat());

    for lost in (old.len()..new.len()).step_by(512) {
        let mut holed = new.clone();
        holed[lost..new.len().min(lost + 512)].fill(0);
        for torn in [&holed[..], &new[..lost], &[&old[..512], &new[512..]].concat()] {
            fs::write(&file, torn).unwrap();
            assert_holds(path, 0..3, b"first");
        }
    }
    fs::write(&file, &new).unwrap();
    assert_holds(path, 2..5, b"second");
    // Once it is known to be synced, damage does not bring the first one back.
    File::options().write(true).open(&file).unwrap().write_all_at(b"rot", new.len() as u64 - 3).unwrap();
    assert_eq!(Store::open(path).unwrap_err().kind(), io::ErrorKind::InvalidData);
}

#[test]
fn a_store_of_an_earlier_release_is_read_as_it_is_and_converted_before_it_receives() {
    let directory = tempfile::tempdir().unwrap();
    let (path, zeros) = (directory.path(), [0; 4096]);
    let id = *blake3::hash(&zeros).as_bytes();
    let blobs = [&id[..], &[0], &4096_u32.to_le_bytes(), &zeros].concat();
    let head = [&b"gwpack\0\x01"[..], &3_u64.to_le_bytes(), &(blobs.len() as u64).to_le_bytes(), &id, b"old"].concat();
    fs::write(path.join("pack-3"), blobs).and_then(|()| fs::write(path.join("head"), head)).unwrap();
    assert_eq!(Store::open(path).unwrap().data(&id).unwrap(), zeros);
    let files = || {
        let mut names = Vec::from_iter(fs::read_dir(path).unwrap().map(|file| file.unwrap().file_name()));
        names.sort();
        names
    };
    assert_eq!(files(), ["head", "pack-3"]);

    let mut store = Store::open(path).unwrap();
    store.receive(&crate::format::GREETING[..], io::sink(), |_, _| Ok(()), |_| ()).unwrap();
    drop(store);
    assert_eq!(files(), ["pack-v2"]);
    let store = Store::open(path).unwrap();
    assert_eq!((store.data(&id).unwrap(), &store.head().statement[..]), (zeros.to_vec(), &b"old"[..]));
    drop(store);
    session(path, |sender| checkpoint(sender, 0..17_000, b"large")).0.unwrap();
    assert_holds(path, 0..17_000, b"large");

    // A new session counts the blobs in use anew.
    let shrink = |sender: &mut Sender| {
        checkpoint(sender, 0..5, b"small")?;
        checkpoint(sender, 4..9, b"new")
    };
    session(path, shrink).0.unwrap();
    assert_holds(path, 4..9, b"new");
    assert_eq!(files(), ["pack-v2"]);
}

#[test]
fn a_store_that_is_gone_confirms_no_renewal() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let (renewed, received) = session(&path, |sender| {
        checkpoint(sender, 0..3, b"idle 1").and_then(|_| checkpoint(sender, 0..3, b"idle 2")).unwrap();
        fs::rename(&path, directory.path().join("elsewhere")).unwrap();
        checkpoint(sender, 0..3, b"idle 3")
    });
    assert!(renewed.is_err());
    assert_eq!(received.unwrap_err().kind(), io::ErrorKind::NotFound);
}
