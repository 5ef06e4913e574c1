//! Has the contents of a container's files by chunk hash, in memory or in a standby's store, so that a session need not request them.
//!
//! Invariant: the cache is only a hint. The receiver checks each chunk against the source's tree before it writes it.

use std::borrow::Cow;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use godwit_pack::{Id, Store};
use godwit_protocol::Hash;

use crate::path::LayerPath;
use crate::tree::CELL;
use crate::{SessionError, files, saved};

/// The memory that a chunk's entry in the index takes, with the table's spare room.
const ENTRY_BYTES: u64 = 128;

/// File chunks for [`Receiver::reuse`](crate::Receiver::reuse).
#[derive(Default)]
pub struct ChunkCache {
    /// One allocation, so that the system gets all of it back.
    content: Vec<u8>,
    index: HashMap<Hash, Range<usize>>,
    /// A store, with the node of each chunk.
    saved: Option<(Arc<Store>, HashMap<Hash, Id>)>,
}

impl std::fmt::Debug for ChunkCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChunkCache").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}

/// The limits of one [`ChunkCache::collect`].
#[derive(Clone, Copy)]
struct Bounds {
    most: u64,
    deadline: Instant,
}

impl ChunkCache {
    /// Reads the regular files below these directories, following no link. Skips what cannot be read, and stops early at
    /// `most` bytes or at the deadline.
    #[must_use]
    pub fn collect(roots: &[PathBuf], most: u64, deadline: Instant) -> Self {
        let mut cache = Self::default();
        for root in roots {
            if let Err(error) = cache.add_tree(root, Bounds { most, deadline }) {
                tracing::debug!(root = %root.display(), %error, "cannot cache the files of a tree");
            }
        }
        cache.content.shrink_to_fit();
        cache
    }

    /// The chunks of these saved trees.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn of_saved(store: Arc<Store>, trees: &[Id]) -> Result<Self, SessionError> {
        let mut nodes = HashMap::new();
        trees.iter().try_for_each(|tree| saved::read_entries(&store, tree).map(|(_, its)| nodes.extend(its)))?;
        Ok(Self { saved: Some((store, nodes)), ..Self::default() })
    }

    /// The memory that it takes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.content.len() as u64 + self.index.len() as u64 * ENTRY_BYTES
    }

    pub(crate) fn get(&self, hash: &Hash) -> Option<Cow<'_, [u8]>> {
        match &self.saved {
            Some((store, nodes)) => saved::read_chunk(store, nodes.get(hash)?).ok().map(Cow::Owned),
            None => self.content.get(self.index.get(hash)?.clone()).map(Cow::Borrowed),
        }
    }

    fn add_tree(&mut self, root: &Path, bounds: Bounds) -> io::Result<()> {
        let root = File::open(root)?;
        let (mut directories, mut buffer) = (vec![LayerPath::ROOT], vec![0; CELL]);
        while let Some(directory) = directories.pop() {
            let Ok(opened) = files::open_dir(&root, &directory) else { continue };
            for entry in fs::read_dir(files::by_proc(&opened, OsStr::new(".")))?.flatten() {
                if Instant::now() >= bounds.deadline {
                    return Ok(());
                }
                let Ok(path) = directory.join(entry.file_name().as_bytes()) else { continue };
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    directories.push(path);
                } else if let Ok(file) = files::open_regular(&root, &path) {
                    self.add_file(&file, &mut buffer, bounds);
                }
            }
        }
        Ok(())
    }

    /// Adds a file's chunks, with holes as zeros: that is how a tree hashes them.
    fn add_file(&mut self, file: &File, buffer: &mut [u8], bounds: Bounds) {
        for offset in (0..u64::MAX).step_by(CELL) {
            let length = files::read_up_to(file, buffer, offset).unwrap_or(0);
            let fits = self.bytes() + length as u64 + ENTRY_BYTES <= bounds.most;
            if length == 0 || !fits || Instant::now() >= bounds.deadline {
                return;
            }
            let (chunk, content) = (&buffer[..length], &mut self.content);
            self.index.entry(files::hash(chunk)).or_insert_with(|| {
                content.extend_from_slice(chunk);
                content.len() - length..content.len()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    use super::*;
    use crate::{CHUNK, Form, Limits, Moment, Receiver, Scanner, Sender, scan};

    /// A tree with a file of two and a half distinct chunks.
    fn tree() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("dir")).unwrap();
        fs::write(root.path().join("dir/file"), [vec![1; CELL], vec![2; CELL], vec![3; CELL / 2]].concat()).unwrap();
        root
    }

    fn collect(root: &Path, most: u64) -> ChunkCache {
        ChunkCache::collect(&[root.to_owned()], most, Instant::now() + Duration::from_secs(600))
    }

    /// Synchronises a tree to an empty directory, and checks the result. Returns the bytes that were sent.
    fn transfer(source: &Path, cache: ChunkCache) -> u64 {
        let (target, limits) = (tempfile::tempdir().unwrap(), Limits::default());
        let (here, there) = UnixStream::pair().unwrap();
        let round = std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut scanner = Scanner::open(source, Form::Plain, limits).unwrap();
                let tree = scanner.scan(Moment::Running).unwrap().tree;
                Sender::open(&there, &there, &[]).unwrap().round(&scanner, &tree).unwrap();
            });
            let mut receiver = Receiver::open(target.path(), Form::Plain, limits).unwrap();
            receiver.reuse(Arc::new(cache));
            let mut session = receiver.greet(&here, &here).unwrap();
            receiver.round(&mut session).unwrap()
        });
        assert_eq!(scan(source, Form::Plain, &limits).unwrap(), scan(target.path(), Form::Plain, &limits).unwrap());
        round.bytes
    }

    #[test]
    fn only_chunks_that_the_cache_lacks_are_sent() {
        let root = tree();
        assert_eq!(transfer(root.path(), ChunkCache::default()), 5 * CHUNK / 2);
        let cache = collect(root.path(), u64::MAX);
        fs::rename(root.path().join("dir/file"), root.path().join("moved")).unwrap();
        fs::write(root.path().join("new"), "new").unwrap();
        assert_eq!(transfer(root.path(), cache), 3);
    }

    #[test]
    fn a_damaged_chunk_is_sent_again() {
        let root = tree();
        let mut cache = collect(root.path(), u64::MAX);
        cache.content[7] ^= 1;
        assert_eq!(transfer(root.path(), cache), CHUNK);
    }

    #[test]
    fn the_cache_stays_within_its_limit_and_follows_no_link() {
        let (root, linking) = (tree(), tempfile::tempdir().unwrap());
        assert_eq!(collect(root.path(), 2 * CHUNK).bytes(), CHUNK + ENTRY_BYTES);
        for (target, name) in [("dir", "directory"), ("dir/file", "file")] {
            std::os::unix::fs::symlink(root.path().join(target), linking.path().join(name)).unwrap();
        }
        assert_eq!(collect(linking.path(), u64::MAX).bytes(), 0);
    }
}
