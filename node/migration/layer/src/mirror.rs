//! Keeps a directory on this machine equal to a tree, as ordinary files. Only the changed chunks are written.

use std::path::Path;

use crate::scan::{Index, Moment, Scanner};
use crate::stage::Stage;
use crate::tree::Tree;
use crate::{Form, LayerError, Limits, SessionError};

/// The bytes that a mirror leaves free on its disk.
const RESERVE: u64 = 256 << 20;

/// A larger round is synced before the freeze, whose writes the kernel would otherwise throttle.
const DIRTY_MAX: u64 = 256 << 20;

/// A copy of a tree, with what is known of both. It holds no descriptor of the original, which can thus be unmounted.
pub struct Mirror {
    stage: Stage,
    /// The original's files as they were last read, while no scanner has them.
    pub(crate) index: Index,
    /// Whether a failure has left the directory unlike the stage's record.
    is_unsure: bool,
}

impl Mirror {
    /// Creates the directory, or reads what it holds. Nothing else may write there.
    ///
    /// # Errors
    /// If it cannot be created or read.
    pub fn open(place: &Path) -> Result<Self, LayerError> {
        std::fs::create_dir_all(place).map_err(LayerError::io("create", place))?;
        let stage = Stage::open(place, Form::Plain, Limits { reserve: RESERVE, ..Limits::default() })?;
        Ok(Self { stage, index: Index::default(), is_unsure: false })
    }

    /// Writes the copy to the disk, so that a failed write shows before the files are read. Frees the files that have left it.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn sync(&mut self) -> Result<(), LayerError> {
        self.stage.let_go();
        self.stage.sync()
    }

    /// Makes the directory equal to a scanned tree, and returns the bytes that it has copied. `go_on` precedes each chunk.
    pub(crate) fn follow(
        &mut self,
        (scanner, tree): (&Scanner, &Tree),
        moment: Moment,
        mut go_on: impl FnMut() -> std::io::Result<()>,
    ) -> Result<u64, SessionError> {
        if std::mem::replace(&mut self.is_unsure, true) {
            self.stage.look_again()?;
        }
        let (is_stopped, mut copied) = (moment == Moment::Stopped, 0);
        for lack in self.stage.lay(tree, is_stopped)? {
            go_on()?;
            let (path, cell) = (&lack.locations[0].path, lack.locations[0].cell);
            let Some(content) = tree.at(path).and_then(|entry| entry.kind.content()) else { continue };
            let is_filled = match scanner.read(path, content, cell) {
                Ok(bytes) => self.stage.fill(&lack, &bytes, true)?,
                Err(error) if is_stopped => return Err(error.into()),
                Err(_) => false,
            };
            if is_stopped && !is_filled {
                return Err(LayerError::Changed(path.as_path().to_owned()).into());
            }
            copied += content.cell_length(cell) as u64;
        }
        if self.stage.settle(tree)? > 0 && is_stopped {
            return Err(SessionError::Damaged);
        }
        if !is_stopped && copied > DIRTY_MAX {
            self.sync()?;
        }
        self.is_unsure = false;
        Ok(copied)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io;
    use std::os::unix::fs::{FileExt, MetadataExt};

    use godwit_pack::Sender;

    use super::*;
    use crate::tree::CELL;
    use crate::{CHUNK, TreeSaver, scan};

    #[test]
    fn a_removed_file_is_not_held_open() {
        let [source, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        fs::write(copy.path().join("large"), vec![1; 5 << 20]).unwrap();
        let (scanner, mut mirror) =
            (Scanner::open(source.path(), Form::Plain, Limits::default()).unwrap(), Mirror::open(copy.path()).unwrap());
        let empty = scan(source.path(), Form::Plain, &Limits::default()).unwrap();
        mirror.follow((&scanner, &empty), Moment::Stopped, || Ok(())).and_then(|_| Ok(mirror.sync()?)).unwrap();
        let open = fs::read_dir("/proc/self/fd").unwrap().filter_map(|fd| fs::read_link(fd.ok()?.path()).ok());
        assert!(open.filter(|path| path.starts_with(copy.path())).all(|path| path.exists()));
    }

    #[test]
    fn a_second_session_writes_only_the_changed_chunks() {
        let root = tempfile::tempdir().unwrap();
        let [source, copy] = ["source", "copy"].map(|name| root.path().join(name));
        fs::create_dir(&source).unwrap();
        let large = File::create(source.join("large")).unwrap();
        (0..4).for_each(|at| large.write_all_at(&vec![at; CELL], u64::from(at) * CHUNK).unwrap());
        ["same", "gone"].iter().for_each(|name| fs::write(source.join(name), name).unwrap());
        let session = |mirror| {
            let mut sender = Sender::new(Box::new(io::sink()), None).unwrap();
            let mut saver = TreeSaver::open(&source, Form::Plain).unwrap();
            saver.mirror_to(mirror);
            let rounds = [Moment::Running, Moment::Stopped].map(|moment| saver.round(&mut sender, moment).unwrap());
            let [had, has] = [&source, &copy].map(|tree| scan(tree, Form::Plain, &Limits::default()).unwrap());
            assert_eq!(had, has);
            (rounds, saver.finish(&mut sender).unwrap(), saver.take_mirror().unwrap())
        };
        let changed = || fs::metadata(copy.join("same")).map(|it| (it.ino(), it.ctime(), it.ctime_nsec())).unwrap();

        let (rounds, first, mirror) = session(Mirror::open(&copy).unwrap());
        assert_eq!(rounds, [4 * CHUNK + 8, 0]);
        let before = changed();
        let (rounds, second, mirror) = session(mirror);
        assert_eq!((rounds, second), ([0, 0], first));

        // A program may set the modification time back.
        let modified = large.metadata().unwrap().modified().unwrap();
        large.write_all_at(b"changed", CHUNK + 5).and_then(|()| large.set_modified(modified)).unwrap();
        fs::remove_file(source.join("gone")).unwrap();
        let (rounds, third, _) = session(mirror);
        assert_eq!((rounds, changed()), ([CHUNK, 0], before));
        assert_ne!(third, first);
    }
}
