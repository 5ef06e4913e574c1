//! Synchronises a container's writable layer and volumes, each as a tree of its own. The target is kept up to date while the
//! container runs, so only the last changes remain for the downtime.
//!
//! ```text
//! source                                        target
//! Outgoing::add ◄─── one stream per tree ─────► Incoming::start
//!   rounds, until the freeze                      settled: the last round was small, and all is on disk
//! Outgoing::stop: one more round                  go_on: the layer's overlay is mounted
//! FinalSync::collect: files-N                     Incoming::stop, apply: files-N
//! ```
//!
//! The first byte on a stream selects the tree: 0 is the layer, N the Nth volume, and the tmpfs mounts follow. `LOG` selects the
//! container's log instead; see [`transfer`](crate::logs::transfer).
//!
//! All calls block.

mod allocator;
mod source;
mod target;
pub(crate) mod tmpfs;

use std::path::PathBuf;
use std::time::Instant;

pub use allocator::serve_allocations;
use godwit_layer::Form;
pub use source::{FinalSync, Outgoing};
pub(super) use target::open;
pub use target::{Incoming, Settling, Syncing, apply};
pub(crate) use target::{apply_at, follow_log};

/// In place of a tree's number.
const LOG: u8 = u8::MAX;

/// Asks for the log without the lines that the target has. The source repeats this byte, and then reads the target's list.
const ABRIDGED_LOG: u8 = LOG - 1;

/// The root of a tree to synchronise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncRoot {
    /// Its root; of an overlay the upper directory.
    pub path: PathBuf,
    /// What it is.
    pub form: Form,
}

fn micros(since: Instant) -> u64 {
    since.elapsed().as_micros().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::net::Shutdown;
    use std::os::unix::net::UnixListener;
    use std::path::Path;
    use std::sync::Arc;
    use std::{io, thread};

    use godwit_layer::{LayerError, Limits};
    use parking_lot::Mutex;

    use super::source::WHOLE_MAX;
    use super::*;
    use crate::ErrorKind;

    /// A source's files, a target's, and a socket that leads from there to here.
    struct Sites {
        directory: tempfile::TempDir,
        outgoing: Arc<Mutex<Outgoing>>,
    }

    impl Sites {
        fn new() -> Self {
            let sites = Self { directory: tempfile::tempdir().unwrap(), outgoing: Arc::default() };
            for root in sites.source().iter().chain(&sites.target()) {
                fs::create_dir_all(&root.path).unwrap();
            }
            let listener = UnixListener::bind(sites.socket()).unwrap();
            let (outgoing, roots, log) = (Arc::clone(&sites.outgoing), sites.source(), sites.log());
            thread::spawn(move || {
                for there in listener.incoming().map_while(Result::ok) {
                    let here = outgoing.lock().add(roots.clone(), log.clone()).unwrap();
                    let ends = [&here, &there].map(|end| end.try_clone().unwrap());
                    for (mut from, mut to) in
                        [(here, there), (ends[1].try_clone().unwrap(), ends[0].try_clone().unwrap())]
                    {
                        thread::spawn(move || {
                            let _ = io::copy(&mut from, &mut to);
                            let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
                        });
                    }
                }
            });
            sites
        }

        fn roots(&self, site: &str) -> Vec<SyncRoot> {
            let root = |name| SyncRoot { path: self.directory.path().join(site).join(name), form: Form::Plain };
            vec![root("layer"), root("volume")]
        }

        fn source(&self) -> Vec<SyncRoot> {
            self.roots("source")
        }

        fn target(&self) -> Vec<SyncRoot> {
            self.roots("target")
        }

        fn log(&self) -> PathBuf {
            self.directory.path().join("log")
        }

        fn socket(&self) -> PathBuf {
            self.directory.path().join("socket")
        }

        fn file(&self, index: usize) -> PathBuf {
            self.directory.path().join(format!("files-{index}"))
        }

        fn write(&self, name: &str, content: &[u8]) {
            for root in self.source() {
                fs::write(root.path.join(name), content).unwrap();
            }
        }

        fn incoming(&self) -> Result<Incoming, ErrorKind> {
            let mut incoming = Incoming::start(self.target(), None, &self.socket())?;
            incoming.settling().wait()?;
            incoming.go_on(Path::new("/nowhere"));
            Ok(incoming)
        }

        /// The container stands: what is lacking arrives, and how much that was.
        fn arrive(&self, incoming: Option<Incoming>) -> Result<u64, ErrorKind> {
            let outgoing = std::mem::take(&mut *self.outgoing.lock());
            let (still, _) = outgoing.stop(self.source(), self.log())?;
            self.write("last", b"written when no round was left");
            for (index, tree) in still.into_iter().enumerate() {
                tree.collect(&self.file(index))?;
            }
            apply(incoming, &self.target(), Path::new("/nowhere"), |index| self.file(index))?.wait()?;
            for (here, there) in self.source().iter().zip(self.target()) {
                let limits = Limits::default();
                let look = |root: &SyncRoot| godwit_layer::scan(&root.path, root.form, &limits).unwrap();
                assert_eq!(look(here), look(&there));
            }
            Ok((0..2).map(|index| fs::metadata(self.file(index)).unwrap().len()).sum())
        }
    }

    const MUCH: usize = 8 << 20;

    #[test]
    fn what_came_ahead_does_not_travel_when_the_container_stands() {
        let sites = Sites::new();
        sites.write("large", &vec![7; MUCH]);
        fs::write(sites.target()[0].path.join("stale"), "of an earlier visit").unwrap();
        let incoming = sites.incoming().unwrap();
        assert!(incoming.bytes() > 0);
        sites.write("more", b"while it runs");
        assert!(sites.arrive(Some(incoming)).unwrap() < 10_000);
    }

    #[test]
    fn a_target_that_was_restarted_takes_what_is_lacking() {
        let sites = Sites::new();
        sites.write("large", &vec![7; MUCH]);
        drop(sites.incoming().unwrap());
        sites.write("more", b"nobody is told");
        assert!(sites.arrive(None).unwrap() > 0);
    }

    #[test]
    fn a_container_with_much_that_did_not_come_ahead_is_not_stopped() {
        let sites = Sites::new();
        let noise = |index: u64| (0..1u64 << 17).flat_map(move |at| (index << 32 | at).to_le_bytes());
        sites.write("large", &(0..WHOLE_MAX >> 20).flat_map(noise).collect::<Vec<_>>());
        sites.write("more", b"too much");
        let refused = sites.arrive(None);
        assert!(matches!(refused, Err(ErrorKind::Files(_))), "{refused:?}");
    }

    #[test]
    fn a_target_that_cannot_have_the_files_says_why() {
        let sites = Sites::new();
        let path = sites.source()[0].path.join("f");
        fs::write(&path, "f").unwrap();
        // What lies there is no directory's place any more.
        fs::remove_dir(&sites.target()[0].path).unwrap();
        assert!(matches!(sites.incoming(), Err(ErrorKind::Io { .. } | ErrorKind::Layer(_))));
    }

    #[test]
    fn a_source_whose_files_cannot_travel_keeps_nobody_waiting() {
        let sites = Sites::new();
        let limit = Limits::default().content;
        File::create(sites.source()[0].path.join("vast")).unwrap().set_len(limit + 1).unwrap();
        let mut incoming = Incoming::start(sites.target(), None, &sites.socket()).unwrap();
        // Its target comes back in vain, and then goes on without.
        incoming.settling().wait().unwrap();
        incoming.go_on(Path::new("/nowhere"));
        let outgoing = std::mem::take(&mut *sites.outgoing.lock());
        let refused = outgoing.stop(sites.source(), sites.log()).map(drop);
        assert!(matches!(refused, Err(ErrorKind::Layer(LayerError::TooLarge { .. }))), "{refused:?}");
    }

    #[test]
    fn files_that_did_not_come_ahead_are_laid_where_their_overlay_is_mounted() {
        let directory = tempfile::tempdir().unwrap();
        let [source, upper, merged] = ["source", "upper", "merged"].map(|name| directory.path().join(name));
        for directory in [&source, &upper, &merged] {
            fs::create_dir(directory).unwrap();
        }
        fs::write(source.join("f"), "f").unwrap();
        let root = |path: &PathBuf| SyncRoot { path: path.clone(), form: Form::Overlay };
        let last = directory.path().join("files-0");
        FinalSync::unsent(root(&source)).unwrap().collect(&last).unwrap();
        let mut incoming = Incoming::start(vec![root(&upper)], None, &directory.path().join("nobody")).unwrap();
        incoming.settling().wait().unwrap();
        incoming.go_on(&merged);
        apply(Some(incoming), &[root(&upper)], &merged, |_| last.clone()).unwrap().wait().unwrap();
        assert!(merged.join("f").exists() && !upper.join("f").exists());
    }

    #[test]
    fn a_source_of_an_earlier_release_is_asked_for_the_whole_log() {
        use std::io::{Read, Write};

        use crate::logs::output::Output;
        use crate::logs::transfer::Replay;

        let directory = tempfile::tempdir().unwrap();
        let [socket, log] = ["socket", "log"].map(|name| directory.path().join(name));
        let listener = UnixListener::bind(&socket).unwrap();
        thread::spawn(move || {
            for mut stream in listener.incoming().map_while(Result::ok) {
                let mut which = [0];
                if stream.read_exact(&mut which).is_ok() && which == [LOG] {
                    stream.write_all(b"t stdout F one\n\n").and_then(|()| stream.read_exact(&mut which)).unwrap();
                }
            }
        });
        let replay = Replay::new(Output::conmon(&log).unwrap(), directory.path()).unwrap();
        let (_import, settling) = follow_log(replay, &socket, Some(Arc::default())).unwrap();
        settling.wait().unwrap();
        assert_eq!(fs::read_to_string(log).unwrap(), "t stdout F one\n");
    }

    #[test]
    fn a_source_that_goes_away_keeps_nobody_waiting() {
        let sites = Sites::new();
        let mut incoming = Incoming::start(sites.target(), None, &sites.socket()).unwrap();
        *sites.outgoing.lock() = Outgoing::default();
        incoming.settling().wait().unwrap();
        drop(incoming);
    }
}
