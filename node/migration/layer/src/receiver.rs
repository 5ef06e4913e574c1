//! The target's side of a layer session: receives trees, requests missing chunks, and applies the last changes.

use std::collections::HashMap;
use std::io::{BufReader, BufWriter, Read, Write};
use std::path::Path;
use std::sync::Arc;

use godwit_protocol::Hash;

use crate::pages::Pages;
use crate::path::LayerPath;
use crate::stage::{MissingChunk, Stage};
use crate::tree::{ChunkIndex, Entry, Tree};
use crate::wire::{FromSource, FromTarget, SessionError, SourceFrame, WANT_MAX, greet, greeted};
use crate::{Allocate, ChunkCache, Form, LayerError, Limits, files};

/// What one round may tell of a tree, in bytes as [`Entry::weight`] counts them: a million names are 300 MiB, 256 GiB of content
/// 32 MiB.
const ROUND_MAX: usize = 512 << 20;

/// Batches of places that are asked for and not answered yet: one travels while the other is read.
const WINDOW: usize = 2;

/// Room for a few chunks on their way.
const BUFFER: usize = 1 << 20;

/// Keeps a tree like another one, in the place where it will be needed. It may hold anything at first.
///
/// What arrived survives a lost connection, and the end of the process: the next receiver for the same place reads what lies
/// there.
pub struct Receiver {
    stage: Stage,
    form: Form,
    limits: Limits,
    /// The tree of the last round that was told to its end.
    told: Tree,
    /// Something failed between the disk and what is recorded of it.
    is_unsure: bool,
    /// Chunks for the next round.
    cache: Option<Arc<ChunkCache>>,
}

/// A connection to a source.
pub struct Session<R: Read, W: Write> {
    read: BufReader<R>,
    write: BufWriter<W>,
}

/// What a round took.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Round {
    /// Bytes that came, without their holes.
    pub bytes: u64,
    /// Chunks that changed before they came.
    pub lacking: u64,
}

impl Receiver {
    /// Nothing else uses `place`.
    ///
    /// # Errors
    /// [`LayerError`]: what cannot be read.
    pub fn open(place: &Path, form: Form, limits: Limits) -> Result<Self, LayerError> {
        let stage = Stage::open(place, form, limits)?;
        Ok(Self { told: stage.has(), stage, form, limits, is_unsure: false, cache: None })
    }

    /// Takes the chunks of the next round from a cache where it has them, and requests only the others.
    pub fn reuse(&mut self, cache: Arc<ChunkCache>) {
        self.cache = Some(cache);
    }

    /// Leaves the allocation of all data to `allocator`, and frees removed files at once.
    pub fn allocate_by(&mut self, allocator: Arc<dyn Allocate>) {
        self.stage.allocator = Some(allocator);
    }

    /// The place is the upper directory of an overlay that is now mounted at `merged`: from here on all is done there. What shows
    /// of the layers below can be covered and deleted there, and not be shown again; no container does that either.
    ///
    /// # Errors
    /// [`LayerError::Io`].
    pub fn mount(&mut self, merged: &Path) -> Result<(), LayerError> {
        self.stage.mount(merged)
    }

    /// Greets a source and says what lies here.
    ///
    /// # Errors
    /// [`SessionError`].
    pub fn greet<R: Read, W: Write>(&mut self, read: R, write: W) -> Result<Session<R, W>, SessionError> {
        self.make_sure()?;
        let (mut read, mut write) = (BufReader::with_capacity(BUFFER, read), BufWriter::new(write));
        greet(&mut read, &mut write)?;
        FromTarget::Have(self.told.root()).write(&mut write)?;
        FromTarget::Want(Vec::new()).write(&mut write)?;
        write.flush()?;
        Ok(Session { read, write })
    }

    /// Waits for the source's next round and follows it.
    ///
    /// # Errors
    /// [`SessionError::Lost`]: connect and greet again, what arrived is kept. Any other error says what the source, or this
    /// side's disk, did wrong; after one of the disk, too, it can be tried again.
    pub fn round<R: Read, W: Write>(&mut self, session: &mut Session<R, W>) -> Result<Round, SessionError> {
        let Session { read, write } = session;
        self.hear(read)?;
        let round = self.lay(read, write).inspect_err(|error| {
            self.is_unsure |= matches!(error, SessionError::Layer(_));
        })?;
        FromTarget::Staged { lacking: round.lacking }.write(write)?;
        write.flush()?;
        Ok(round)
    }

    /// Reads the last [changes](crate::changes()), from a source whose tasks are stopped: then this is the tree in them.
    /// [`Self::sync`] has it last.
    ///
    /// # Errors
    /// [`SessionError::Damaged`] if they are changes of something else than what lies here; any error means that this is some
    /// tree in between.
    pub fn apply(&mut self, changes: impl Read) -> Result<(), SessionError> {
        self.make_sure()?;
        let mut read = BufReader::with_capacity(BUFFER, changes);
        greeted(&mut read)?;
        let is_brief = self.hear(&mut read)?;
        self.is_unsure = true;
        let lacks = self.stage.lay(&self.told, is_brief)?;
        if is_brief {
            self.stage.prefetch(&lacks);
        }
        let mut lacks: HashMap<Hash, &MissingChunk> = lacks.iter().map(|lack| (lack.hash, lack)).collect();
        loop {
            match SourceFrame::read(&mut read)? {
                SourceFrame::Chunk(place, pages, data) => {
                    let chunk = self.told.chunk(place).ok_or(SessionError::Broken("the tree has no such chunk"))?;
                    let (path, content, cell) = chunk;
                    // It may lie here already.
                    let Some(lack) = content.hash(cell).and_then(|hash| lacks.remove(&hash)) else { continue };
                    let is_filled = match pages {
                        Pages::ALL => files::fill_holes(content, cell, &data)
                            .map_or(Ok(false), |bytes| self.stage.fill(lack, &bytes, false))?,
                        _ => self.stage.patch(lack, (path, cell), pages, &data)?,
                    };
                    if !is_filled {
                        return Err(SessionError::Wrong { path: path.clone(), chunk: cell });
                    }
                }
                SourceFrame::Says(FromSource::End(_) | FromSource::EndOn(_)) => break,
                _ => return Err(SessionError::Broken("expected a chunk")),
            }
        }
        if let Some(lack) = lacks.into_values().next() {
            return Err(SessionError::Wrong { path: lack.locations[0].path.clone(), chunk: lack.locations[0].cell });
        }
        if self.stage.settle(&self.told)? > 0 {
            return Err(SessionError::Damaged);
        }
        self.is_unsure = false;
        Ok(())
    }

    /// Returns when what lies here survives a loss of power. What follows takes the less time for it.
    ///
    /// # Errors
    /// [`LayerError::Io`]: some of it may be lost.
    pub fn sync(&mut self) -> Result<(), LayerError> {
        self.stage.sync()
    }

    fn make_sure(&mut self) -> Result<(), LayerError> {
        if self.is_unsure {
            self.stage.look_again()?;
            self.told = self.stage.has();
            self.is_unsure = false;
        }
        Ok(())
    }

    /// Reads the tree of a round. Returns whether it ended without its own root, as only the last changes do.
    fn hear(&mut self, read: &mut impl Read) -> Result<bool, SessionError> {
        let SourceFrame::Says(FromSource::Round { on_yours }) = SourceFrame::read(read)? else {
            return Err(SessionError::Broken("expected the start of a round"));
        };
        let base = if on_yours { self.told.clone() } else { Tree::default() };
        let (mut gone, mut new, mut edited) = (Vec::new(), Vec::new(), Vec::new());
        let mut room = ROUND_MAX;
        let root = loop {
            let weight = match SourceFrame::read(read)? {
                SourceFrame::Says(FromSource::Changes { gone: some_gone, new: some_new }) => {
                    let weight =
                        some_gone.iter().map(LayerPath::weight).chain(some_new.iter().map(Entry::weight)).sum();
                    gone.extend(some_gone);
                    new.extend(some_new);
                    weight
                }
                SourceFrame::Says(FromSource::Edit(edit)) => {
                    if edited.last().is_some_and(|last: &Entry| last.path >= edit.path) {
                        return Err(SessionError::Broken("changes out of order"));
                    }
                    let entry = base.at(&edit.path).and_then(|old| edit.apply(old)).ok_or(SessionError::Damaged)?;
                    edited.push_mut(entry).weight()
                }
                SourceFrame::Says(FromSource::End(root)) => break Some(root),
                SourceFrame::Says(FromSource::EndOn(root)) if root == base.root() => break None,
                SourceFrame::Says(FromSource::EndOn(_)) => return Err(SessionError::Damaged),
                _ => return Err(SessionError::Broken("expected tree changes")),
            };
            room = room.checked_sub(weight).ok_or(SessionError::Broken("oversized tree"))?;
        };
        let tree = apply(&apply(&base, &gone, new)?, &[], edited)?;
        tree.check(&base, self.form, &self.limits)?;
        if root.is_some_and(|root| root != tree.root()) {
            return Err(SessionError::Damaged);
        }
        self.told = tree;
        Ok(root.is_none())
    }

    /// Makes what lies here like the tree, as far as the source has what is lacking.
    fn lay(&mut self, read: &mut impl Read, write: &mut impl Write) -> Result<Round, SessionError> {
        let lacks = self.stage.lay(&self.told, false)?;
        let lacks = self.fill_from_cache(lacks)?;
        let mut bytes = 0;
        let unfit = self.fetch(&Vec::from_iter(&lacks), &mut bytes, read, write)?;
        self.fetch(&unfit, &mut bytes, read, write)?;
        let lacking = self.stage.settle(&self.told)?;
        self.stage.let_go();
        self.stage.write_back()?;
        Ok(Round { bytes, lacking })
    }

    /// Requests chunks, writes them and counts their bytes. Returns those whose pages did not fit what lies here.
    fn fetch<'a>(
        &mut self,
        lacks: &[&'a MissingChunk],
        bytes: &mut u64,
        read: &mut impl Read,
        write: &mut impl Write,
    ) -> Result<Vec<&'a MissingChunk>, SessionError> {
        let places = lacks.iter().map(|lack| self.place(lack)).collect::<Result<Vec<_>, _>>()?;
        let (mut asked, mut unfit) = (places.chunks(WANT_MAX), Vec::new());
        for batch in asked.by_ref().take(WINDOW) {
            FromTarget::Want(batch.to_vec()).write(write)?;
        }
        write.flush()?;
        for (lacks, places) in lacks.chunks(WANT_MAX).zip(places.chunks(WANT_MAX)) {
            for (&lack, &asked) in lacks.iter().zip(places) {
                match SourceFrame::read(read)? {
                    SourceFrame::Chunk(place, pages, data) if place == asked => {
                        *bytes += data.len() as u64;
                        unfit.extend((!self.take(lack, place, pages, &data)?).then_some(lack));
                    }
                    SourceFrame::Unreadable(place) if place == asked => {}
                    _ => return Err(SessionError::Broken("not the requested chunk")),
                }
            }
            if let Some(batch) = asked.next() {
                FromTarget::Want(batch.to_vec()).write(write)?;
                write.flush()?;
            }
        }
        Ok(unfit)
    }

    /// Writes the cached chunks that match their hashes, and returns the chunks that are still missing.
    fn fill_from_cache(&mut self, lacks: Vec<MissingChunk>) -> Result<Vec<MissingChunk>, LayerError> {
        let Some(cache) = self.cache.take() else { return Ok(lacks) };
        let mut missing = Vec::new();
        for lack in lacks {
            let location = &lack.locations[0];
            let content = self.told.at(&location.path).and_then(|entry| entry.kind.content());
            let length = content.map(|content| content.cell_length(location.cell));
            let is_filled = match cache.get(&lack.hash) {
                Some(bytes) if Some(bytes.len()) == length => self.stage.fill(&lack, &bytes, false)?,
                _ => false,
            };
            if !is_filled {
                missing.push(lack);
            }
        }
        Ok(missing)
    }

    /// Writes a whole chunk as it is, and pages if they fit. Says whether it has written.
    fn take(
        &mut self,
        lack: &MissingChunk,
        place: ChunkIndex,
        pages: Pages,
        data: &[u8],
    ) -> Result<bool, SessionError> {
        let wrong = || SessionError::Broken("not the requested chunk");
        let (path, content, cell) = self.told.chunk(place).ok_or_else(wrong)?;
        if pages != Pages::ALL {
            return Ok(self.stage.patch(lack, (path, cell), pages, data)?);
        }
        self.stage.fill(lack, &files::fill_holes(content, cell, data).ok_or_else(wrong)?, true)?;
        Ok(true)
    }

    fn place(&self, lack: &MissingChunk) -> Result<ChunkIndex, SessionError> {
        let location = &lack.locations[0];
        let entry = self.told.index_of(&location.path).ok_or(SessionError::Broken("the tree has no such chunk"))?;
        Ok(ChunkIndex::new(entry, location.cell))
    }
}

/// A tree of another one and its changes.
pub fn apply(base: &Tree, gone: &[LayerPath], new: Vec<Entry>) -> Result<Tree, SessionError> {
    let is_ordered = gone.is_sorted() && new.is_sorted_by(|a, b| a.path < b.path);
    if !is_ordered {
        return Err(SessionError::Broken("changes out of order"));
    }
    let mut tree = base.clone();
    gone.iter().for_each(|path| tree.remove(path));
    new.into_iter().for_each(|entry| tree.insert(Arc::new(entry)));
    Ok(tree)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use proptest::prelude::*;

    use super::*;
    use crate::tree::{Attributes, CHUNK, Content, Device, Extent, Kind, Xattr};

    use crate::wire::GREETING;

    fn path(text: &str) -> LayerPath {
        LayerPath::try_from(text.as_bytes().to_vec()).unwrap()
    }

    fn entry(text: &str, kind: Kind) -> Entry {
        Entry { path: path(text), kind, attributes: Attributes::default() }
    }

    fn dir(text: &str) -> Entry {
        entry(text, Kind::Directory { opaque: false })
    }

    fn file(text: &str, data: &[u8]) -> Entry {
        let extents = vec![Extent { offset: 0, length: data.len() as u64 }];
        entry(text, Kind::File(Content { size: data.len() as u64, extents, chunks: vec![files::hash(data)] }))
    }

    fn with(mut entry: Entry, change: impl FnOnce(&mut Attributes)) -> Entry {
        change(&mut entry.attributes);
        entry
    }

    fn tree(entries: &[Entry]) -> Tree {
        entries.iter().cloned().collect()
    }

    fn told(entries: &[Entry]) -> Vec<u8> {
        let mut bytes = GREETING.to_vec();
        FromSource::Round { on_yours: false }.write(&mut bytes).unwrap();
        FromSource::Changes { gone: Vec::new(), new: entries.to_vec() }.write(&mut bytes).unwrap();
        FromSource::End(tree(entries).root()).write(&mut bytes).unwrap();
        bytes
    }

    /// What comes of bytes that a source sends while it runs, and of the same as its last changes; and what the target says.
    fn serve(bytes: &[u8], form: Form) -> (SessionError, Option<SessionError>, Vec<u8>) {
        let (target, mut said) = (tempfile::tempdir().unwrap(), Vec::new());
        let place = target.path().join("place");
        fs::create_dir(&place).unwrap();
        fs::write(target.path().join("victim"), "whole").unwrap();
        let limits = Limits { entries: 100, content: 1 << 20, extents: 3, ..Limits::default() };
        let mut receiver = Receiver::open(&place, form, limits).unwrap();
        let mut rounds = || {
            let mut session = receiver.greet(bytes, &mut said)?;
            loop {
                receiver.round(&mut session)?;
            }
        };
        let ended: Result<(), _> = rounds();
        let applied = Receiver::open(&place, form, limits).unwrap().apply(bytes);
        assert_eq!(fs::read_dir(target.path()).unwrap().count(), 2);
        assert_eq!(fs::read_to_string(target.path().join("victim")).unwrap(), "whole");
        (ended.unwrap_err(), applied.err(), said)
    }

    /// Why both are refused.
    fn refusal(bytes: &[u8], form: Form) -> SessionError {
        let (refused, applied, said) = serve(bytes, form);
        assert!(said.len() < 60, "nothing is asked for");
        assert_eq!(applied.map(|error| error.to_string()), Some(refused.to_string()));
        refused
    }

    #[test]
    fn a_tree_that_could_not_be_a_layer_is_refused_by_name() {
        let content = |size, extents: &[(u64, u64)], chunks: usize| {
            let extents = extents.iter().map(|&(offset, length)| Extent { offset, length }).collect();
            entry("f", Kind::File(Content { size, extents, chunks: vec![Hash([1; 32]); chunks] }))
        };
        let char = |major, minor| entry("c", Kind::Char(Device { major, minor }));
        let link = |at, to| entry(at, Kind::Link(path(to)));
        let xattr = |name: &str, length| Xattr { name: name.into(), value: vec![0; length] };
        let of = |xattrs: Vec<Xattr>| with(dir("d"), |attributes| attributes.xattrs = xattrs);
        let whiteout = |text| entry(text, Kind::Whiteout);
        let symlink = |target: &[u8]| entry("s", Kind::Symlink(target.to_vec()));
        for (form, entries, what) in [
            (Form::Plain, vec![dir("d"), dir("d")], "out of order"),
            (Form::Plain, vec![dir("e"), dir("d")], "out of order"),
            (Form::Plain, vec![whiteout("w")], "a whiteout or opaque directory outside an overlay"),
            (
                Form::Plain,
                vec![entry("d", Kind::Directory { opaque: true })],
                "a whiteout or opaque directory outside an overlay",
            ),
            (Form::Plain, vec![link("l", "gone")], "hard link to a missing entry"),
            (Form::Plain, vec![dir("d"), link("l", "d")], "hard link to a missing entry"),
            (Form::Plain, vec![link("a", "b"), file("b", b"b")], "hard link to a missing entry"),
            (Form::Overlay, vec![whiteout("a"), link("b", "a")], "hard link to a missing entry"),
            (Form::Plain, vec![file("a", b"a"), link("b", "a"), link("c", "b")], "hard link to a missing entry"),
            (Form::Overlay, vec![with(whiteout("w"), |a| a.mode = 0o644)], "attributes on a hard link or whiteout"),
            (
                Form::Overlay,
                vec![of(vec![xattr("trusted.overlay.redirect", 1)])],
                "an extended attribute reserved for overlayfs",
            ),
            (Form::Plain, vec![of(vec![xattr("", 1)])], "invalid extended attribute"),
            (Form::Plain, vec![of(vec![xattr("user.\0", 1)])], "invalid extended attribute"),
            (Form::Plain, vec![of(vec![xattr("user.a", 65_537)])], "invalid extended attribute"),
            (Form::Plain, vec![of(vec![xattr("user.b", 1), xattr("user.a", 1)])], "invalid extended attribute"),
            (Form::Plain, vec![with(dir("d"), |a| a.mode = 0o10000)], "invalid mode"),
            (Form::Plain, vec![with(dir("d"), |a| a.mtime_ns = 1_000_000_000)], "invalid modification time"),
            (Form::Plain, vec![symlink(b"")], "invalid symbolic link target"),
            (Form::Plain, vec![symlink(b"a\0b")], "invalid symbolic link target"),
            (Form::Plain, vec![symlink(&[b'a'; 4096])], "invalid symbolic link target"),
            (Form::Plain, vec![char(4096, 0)], "invalid device number"),
            (Form::Overlay, vec![char(0, 0)], "invalid device number"),
            (Form::Plain, vec![content(9, &[(0, 5), (4, 5)], 1)], "overlapping or adjacent extents"),
            (Form::Plain, vec![content(9, &[(0, 5), (5, 4)], 1)], "overlapping or adjacent extents"),
            (Form::Plain, vec![content(9, &[(3, 0)], 0)], "overlapping or adjacent extents"),
            (Form::Plain, vec![content(9, &[(u64::MAX, 2)], 1)], "an extent's end overflows"),
            (Form::Plain, vec![content(9, &[(0, 10)], 1)], "data beyond its end"),
            (Form::Plain, vec![content(9, &[(0, 9)], 2)], "its chunks do not match its extents"),
            (Form::Plain, vec![content(u64::MAX, &[(0, u64::MAX)], 2)], "its chunks do not match its extents"),
            (Form::Plain, vec![content(CHUNK + 1, &[(CHUNK - 1, 2)], 1)], "its chunks do not match its extents"),
            (
                Form::Plain,
                vec![content(99, &[(0, 1), (5, 1), (9, 1), (20, 1)], 1)],
                "the files exceed the limit on holes",
            ),
        ] {
            let entries: Vec<_> = [dir("")].into_iter().chain(entries).collect();
            let refused = refusal(&told(&entries), form);
            let is_named = match &refused {
                SessionError::Layer(LayerError::Malformed { what: said, .. }) => *said == what,
                SessionError::Broken(said) => what == "out of order" && *said == "changes out of order",
                _ => false,
            };
            assert!(is_named, "{what}: {refused:?}");
        }
        for entries in [vec![], vec![dir("d")], vec![file("", b"root")]] {
            let refused = refusal(&told(&entries), Form::Plain);
            assert!(matches!(refused, SessionError::Layer(LayerError::Malformed { .. })), "{refused:?}");
        }
        let nothing = Kind::File(Content { size: 0, extents: vec![], chunks: vec![Hash::ZERO] });
        let refused = refusal(&told(&[dir(""), entry("f", nothing)]), Form::Plain);
        assert!(matches!(refused, SessionError::Layer(LayerError::Malformed { .. })), "{refused:?}");
    }

    #[test]
    fn no_entry_leaves_the_layer() {
        let door = || entry("door", Kind::Symlink(b"..".to_vec()));
        for entries in [
            vec![dir(""), file("nowhere/f", b"f")],
            vec![dir(""), door(), file("door/victim", b"f")],
            vec![dir(""), file("f", b"f"), file("f/victim", b"f")],
        ] {
            let refused = refusal(&told(&entries), Form::Plain);
            assert!(matches!(refused, SessionError::Layer(LayerError::Escapes(_))), "{refused:?}");
        }
        // Such a path cannot even be said.
        for (said, meant) in [("aa/victim", "../victim"), ("atmp/x", "/tmp/x"), ("a/bb/c", "a/../c"), ("abcd", "ab\0d")]
        {
            let bytes = told(&[dir(""), file(said, b"f")]);
            let at = bytes.windows(said.len()).position(|window| window == said.as_bytes()).unwrap();
            let mut bytes = bytes.clone();
            bytes[at..at + said.len()].copy_from_slice(meant.as_bytes());
            let refused = refusal(&bytes, Form::Plain);
            assert!(matches!(refused, SessionError::Broken("malformed message")), "{meant}: {refused:?}");
        }
    }

    #[test]
    fn more_than_the_limits_is_refused() {
        let many: Vec<_> = [dir("")].into_iter().chain((100..201).map(|n| dir(&format!("d{n}")))).collect();
        let refused = refusal(&told(&many), Form::Plain);
        assert!(matches!(refused, SessionError::Layer(LayerError::TooMany(100))), "{refused:?}");
        let hole = |at| entry(at, Kind::File(Content { size: 700_000, ..Content::default() }));
        let refused = refusal(&told(&[dir(""), hole("a"), hole("b")]), Form::Plain);
        assert!(matches!(refused, SessionError::Layer(LayerError::TooLarge { .. })), "{refused:?}");
    }

    #[test]
    fn a_file_is_edited_once_in_a_round() {
        let extents = vec![Extent { offset: 0, length: 8 * CHUNK }];
        let large = entry("f", Kind::File(Content { size: 8 * CHUNK, extents, chunks: vec![Hash([1; 32]); 8] }));
        let target = tempfile::tempdir().unwrap();
        let mut receiver = Receiver::open(target.path(), Form::Plain, Limits::default()).unwrap();
        receiver.hear(&mut &told(&[dir(""), large.clone()])[GREETING.len()..]).unwrap();
        let mut bytes = Vec::new();
        FromSource::Round { on_yours: true }.write(&mut bytes).unwrap();
        for _ in 0..2 {
            FromSource::Edit(crate::edit::Edit::between(&large, &file("f", b"f")).unwrap()).write(&mut bytes).unwrap();
        }
        assert!(matches!(receiver.hear(&mut &bytes[..]), Err(SessionError::Broken("changes out of order"))));
    }

    #[test]
    fn a_tree_that_is_not_its_root_is_refused() {
        let mut bytes = told(&[dir("")]);
        *bytes.last_mut().unwrap() ^= 1;
        assert!(matches!(refusal(&bytes, Form::Plain), SessionError::Damaged));
    }

    #[test]
    fn a_source_that_lies_about_content_is_refused_when_all_stands_still_and_not_believed_before() {
        let entries = [dir(""), file("f", b"truth")];
        let place = ChunkIndex { entry: 1, chunk: 0 };
        let answer = |place: ChunkIndex, data: Option<&[u8]>| {
            let mut bytes = told(&entries);
            match data {
                Some(data) => drop(place.answer(&mut bytes, Pages::ALL, data).unwrap()),
                None => place.refuse(&mut bytes).unwrap(),
            }
            serve(&bytes, Form::Plain)
        };
        for data in [Some(&b"false"[..]), None] {
            // Then the bytes end.
            let (ended, applied, said) = answer(place, data);
            assert!(matches!(ended, SessionError::Lost(_)), "{ended:?}");
            let mut staged = Vec::new();
            FromTarget::Staged { lacking: 1 }.write(&mut staged).unwrap();
            assert!(said.ends_with(&staged));
            match applied {
                Some(SessionError::Wrong { path: at, chunk: 0 }) => assert_eq!(at, path("f")),
                Some(SessionError::Broken("expected a chunk")) if data.is_none() => {}
                other => panic!("{other:?}"),
            }
        }
        for (place, data) in [(place, &b"long truth"[..]), (place, b"t"), (ChunkIndex { entry: 0, chunk: 0 }, b"truth")]
        {
            assert!(matches!(answer(place, Some(data)).0, SessionError::Broken(_)));
        }
    }

    #[test]
    fn last_changes_without_a_chunk_that_is_lacking_are_refused() {
        let entries = [dir(""), file("f", b"truth")];
        let mut bytes = told(&entries);
        FromSource::End(tree(&entries).root()).write(&mut bytes).unwrap();
        let (_, applied, _) = serve(&bytes, Form::Plain);
        assert!(matches!(applied, Some(SessionError::Wrong { .. })), "{applied:?}");
    }

    #[test]
    fn a_disk_that_others_have_filled_is_left_what_it_keeps_free() {
        let target = tempfile::tempdir().unwrap();
        let mut bytes = told(&[dir(""), file("f", b"truth")]);
        ChunkIndex { entry: 1, chunk: 0 }.answer(&mut bytes, Pages::ALL, b"truth").unwrap();
        let limits = Limits { reserve: u64::MAX, ..Limits::default() };
        let mut receiver = Receiver::open(target.path(), Form::Plain, limits).unwrap();
        let mut session = receiver.greet(bytes.as_slice(), std::io::sink()).unwrap();
        let refused = receiver.round(&mut session);
        assert!(matches!(refused, Err(SessionError::Layer(LayerError::Full(_)))), "{refused:?}");
    }

    #[test]
    fn another_version_is_refused() {
        assert!(matches!(refusal(b"gwlayer\0\x02", Form::Plain), SessionError::Greeting(_)));
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn a_damaged_session_is_refused_and_touches_nothing(flips in proptest::collection::vec((any::<prop::sample::Index>(), 1u8..), 1..4)) {
            let link = entry("l", Kind::Link(path("d/f")));
            let entries = [dir(""), dir("d"), file("d/f", b"truth"), link];
            let mut bytes = told(&entries);
            ChunkIndex { entry: 2, chunk: 0 }.answer(&mut bytes, Pages::ALL, b"truth").unwrap();
            let whole = bytes.clone();
            // Behind the frame's head and the message's kind: changes of the nothing that is there are as good as a whole tree.
            let on_yours = GREETING.len() + 6;
            for (at, flip) in flips {
                let at = at.index(bytes.len());
                bytes[at] = bytes[at].wrapping_add(flip);
            }
            bytes[on_yours] = whole[on_yours];
            if bytes != whole {
                FromSource::End(tree(&entries).root()).write(&mut bytes).unwrap();
                prop_assert!(serve(&bytes, Form::Plain).1.is_some());
            }
        }
    }
}
