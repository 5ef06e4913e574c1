//! A bounded disk cache of image layers and configurations, from which this site serves other sites.
//!
//! Each user of a file hard-links it into its own directory, so eviction does not affect a running transfer.
//!
//! Invariant: files that a previous process left are not trusted. A file is named by its SHA-256 digest and identified
//! by its chunks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use godwit_containers::disk::free_bytes;
use godwit_protocol::ImageId;
use godwit_protocol::bounded::List;
use godwit_protocol::handoff::manifest::{File, Manifest};
use parking_lot::{Mutex, MutexGuard};

/// The cache's size limit in bytes, enough for a few typical images. The free disk space limits it further.
const SIZE_MAX: u64 = 4 << 30;

/// An LRU cache of image layers and configurations in one directory.
#[derive(Debug)]
pub struct LayerCache {
    dir: PathBuf,
    size_max: u64,
    kept: Mutex<Kept>,
}

#[derive(Debug, Default)]
struct Kept {
    /// The cached files by name, each with the value of `turn` at its last use.
    files: BTreeMap<String, (File, u64)>,
    /// The names of the cached files that are image configurations.
    configurations: BTreeSet<String>,
    turn: u64,
}

impl Kept {
    fn manifest(&self, is_wanted: impl Fn(&String) -> bool) -> Manifest {
        let here = self.files.iter().filter(|(name, _)| is_wanted(name));
        Manifest { files: List::first(here.map(|(_, (file, _))| file.clone())) }
    }
}

impl LayerCache {
    /// Creates an empty cache in `dir`, deleting any earlier contents.
    ///
    /// # Errors
    /// Fails if the directory cannot be emptied or created.
    pub fn open(dir: PathBuf) -> io::Result<Self> {
        match godwit_os::disk::remove_tree(&dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => fs::create_dir_all(&dir)?,
        }
        Ok(Self { dir, size_max: SIZE_MAX, kept: Mutex::default() })
    }

    /// The directory of the cached files.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The size of the cached files.
    pub fn bytes(&self) -> u64 {
        self.kept().files.values().map(|(file, _)| file.size.0).sum()
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock()
    }

    /// Hard-links an image's files from `from` into the cache, then evicts the least recently used files until the rest fit.
    ///
    /// # Errors
    /// Fails if a file cannot be linked or removed.
    pub fn keep(&self, image: ImageId, from: &Path, manifest: &Manifest) -> io::Result<()> {
        let mut kept = self.kept();
        kept.turn += 1;
        kept.configurations.insert(image.to_string());
        for file in manifest.files.iter() {
            let name = file.path.as_str();
            match fs::hard_link(from.join(name), self.dir.join(name)) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
            let turn = kept.turn;
            kept.files.insert(name.to_owned(), (file.clone(), turn));
        }
        let room = self.size_max.min(free_bytes(&self.dir).unwrap_or(0));
        while kept.files.values().map(|(file, _)| file.size.0).sum::<u64>() > room {
            let oldest = kept.files.iter().min_by_key(|(_, (_, used))| *used).map(|(name, _)| name.clone());
            let Some(oldest) = oldest else { break };
            self.drop_file(&mut kept, &oldest)?;
        }
        Ok(())
    }

    /// Hard-links the cached files among `names` into the directory `into`. Returns whether all were cached.
    ///
    /// # Errors
    /// Fails if a file cannot be linked.
    pub fn take(&self, names: &[String], into: &Path) -> io::Result<bool> {
        let mut kept = self.kept();
        kept.turn += 1;
        let (turn, mut all) = (kept.turn, true);
        for name in names {
            let Some((_, used)) = kept.files.get_mut(name) else {
                all = false;
                continue;
            };
            *used = turn;
            match fs::hard_link(self.dir.join(name), into.join(name)) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
        }
        Ok(all)
    }

    /// The manifest of the cached files among `names`.
    pub fn manifest(&self, names: &[String]) -> Manifest {
        self.kept().manifest(|name| names.contains(name))
    }

    /// Like [`LayerCache::manifest`], but without image configurations, so that any member may ask. Only a site that knows an
    /// image can name its layers, whereas the ledger publishes the digest of the configuration, which lists them.
    pub fn layers(&self, names: &[String]) -> Manifest {
        let kept = self.kept();
        kept.manifest(|name| names.contains(name) && !kept.configurations.contains(name))
    }

    /// Evicts the named files, or all files for `None`. Returns whether any was cached.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn forget(&self, names: Option<&[String]>) -> io::Result<bool> {
        let mut kept = self.kept();
        let dropped: Vec<String> =
            kept.files.keys().filter(|name| names.is_none_or(|names| names.contains(name))).cloned().collect();
        dropped.iter().try_for_each(|name| self.drop_file(&mut kept, name))?;
        Ok(!dropped.is_empty())
    }

    fn drop_file(&self, kept: &mut Kept, name: &str) -> io::Result<()> {
        kept.files.remove(name);
        kept.configurations.remove(name);
        fs::remove_file(self.dir.join(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use godwit_chunks::manifest_of;

    const IMAGE: ImageId = ImageId([1; 32]);

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(ToString::to_string).collect()
    }

    async fn cache_of(size_max: u64) -> (tempfile::TempDir, LayerCache) {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("shelf")).unwrap();
        fs::write(dir.path().join("shelf/old"), "of an earlier life").unwrap();
        let cache = LayerCache { size_max, ..LayerCache::open(dir.path().join("shelf")).unwrap() };
        for name in ["a", "b", "c"] {
            let from = dir.path().join(name);
            fs::create_dir(&from).unwrap();
            fs::write(from.join(name), [7; 1000]).unwrap();
            cache.keep(IMAGE, &from, &manifest_of(&from).await.unwrap()).unwrap();
            // Use `a` in every round, so that `b` becomes the least recently used.
            fs::create_dir_all(dir.path().join("used")).unwrap();
            cache.take(&names(&["a"]), &dir.path().join("used")).unwrap();
        }
        (dir, cache)
    }

    #[tokio::test]
    async fn what_was_not_used_for_longest_makes_room() {
        let (dir, cache) = cache_of(2500).await;
        let all = names(&["a", "b", "c", "old"]);
        let here: Vec<_> = cache.manifest(&all).files.iter().map(|file| file.path.to_string()).collect();
        assert_eq!(here, ["a", "c"]);
        assert_eq!(fs::read_dir(cache.dir()).unwrap().count(), 2);
        // Eviction leaves other hard links to the file intact.
        assert_eq!(fs::read(dir.path().join("b/b")).unwrap(), [7; 1000]);
        assert!(!cache.take(&all, &dir.path().join("used")).unwrap());
        assert!(cache.take(&names(&["a", "c"]), &dir.path().join("used")).unwrap());
        assert_eq!(fs::read(dir.path().join("used/c")).unwrap(), [7; 1000]);
    }

    #[tokio::test]
    async fn members_get_the_layers_that_they_can_name_and_no_configuration_which_would_name_them() {
        let (dir, cache) = cache_of(1 << 20).await;
        let (from, configuration) = (dir.path().join("image"), IMAGE.to_string());
        fs::create_dir(&from).unwrap();
        fs::write(from.join(&configuration), "{}").unwrap();
        cache.keep(IMAGE, &from, &manifest_of(&from).await.unwrap()).unwrap();
        let asked = names(&["a", &configuration]);
        assert_eq!(cache.manifest(&asked).files.len(), 2);
        let lent: Vec<_> = cache.layers(&asked).files.iter().map(|file| file.path.to_string()).collect();
        assert_eq!(lent, ["a"]);
    }

    #[tokio::test]
    async fn what_is_forgotten_is_gone_from_disk() {
        let (_dir, cache) = cache_of(1 << 20).await;
        assert!(cache.forget(Some(&names(&["b"]))).unwrap());
        assert_eq!(fs::read_dir(cache.dir()).unwrap().count(), 2);
        assert!(cache.forget(None).unwrap());
        assert!(!cache.forget(None).unwrap());
        assert_eq!(fs::read_dir(cache.dir()).unwrap().count(), 0);
    }
}
