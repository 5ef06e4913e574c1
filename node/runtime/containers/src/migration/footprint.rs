//! Reads what a recovery needs from a [saved checkpoint](super::saved), without unpacking it. All calls block.

use std::io;

use godwit_pack::{Id, Store, corrupt};

use super::saved::member_nodes;
use crate::spec::MAX_FILE;
use crate::{ErrorKind, Spec};

/// The specifications in a store's last checkpoint, and the room that its recovery takes.
#[derive(Clone, Debug, Default)]
pub struct Footprint {
    /// One for each member of a group. The sizes are sums.
    pub specs: Vec<Spec>,
    /// The writable layer and the volumes, on the engine's disk.
    pub files_bytes: u64,
    /// CRIU's images, in the run directory.
    pub images_bytes: u64,
    /// The pages of the processes.
    pub memory_bytes: u64,
}

impl Footprint {
    /// None if the store has no checkpoint.
    pub fn read(store: &Store) -> Result<Option<Self>, ErrorKind> {
        if store.head().root == Id::default() {
            return Ok(None);
        }
        let read = |member: &Id| {
            let children = store.node(member)?.children;
            let [files, trees, processes @ ..] = &children[..] else { return Err(corrupt("an unknown layout")) };
            let [images, memory] = [0, 1].map(|at| processes.get(at).map_or(Ok(0), |part| store.expanded_size(part)));
            Ok((read_spec(store, files)?, store.expanded_size(trees)?, images?, memory?))
        };
        let mut sum = Self::default();
        for member in member_nodes(store).map_err(ErrorKind::Pack)? {
            let (json, files_bytes, images_bytes, memory_bytes) = read(&member).map_err(ErrorKind::Pack)?;
            let spec = Spec::from_json(&String::from_utf8_lossy(&json))?;
            spec.deploy.check()?;
            sum.specs.push(spec);
            sum.files_bytes = sum.files_bytes.saturating_add(files_bytes);
            sum.images_bytes = sum.images_bytes.saturating_add(images_bytes);
            sum.memory_bytes = sum.memory_bytes.saturating_add(memory_bytes);
        }
        Ok(Some(sum))
    }
}

fn read_spec(store: &Store, files: &Id) -> io::Result<Vec<u8>> {
    for file in store.node(files)?.children {
        let file = store.node(&file)?;
        if file.label != b"spec.json" {
            continue;
        }
        let mut json = Vec::new();
        for piece in &file.children {
            json.extend(store.data(piece)?);
            if json.len() as u64 > MAX_FILE {
                return Err(corrupt("its specification is too large"));
            }
        }
        return Ok(json);
    }
    Err(corrupt("it has no specification"))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use godwit_layer::{Form, Moment, TreeSaver};
    use godwit_pack::Sender;

    use super::*;
    use crate::spec::tests::spec;

    #[test]
    fn files_with_the_same_content_are_stored_once_and_counted_each() {
        let root = tempfile::tempdir().unwrap();
        let [small, tree, stream, stored] = ["small", "tree", "stream", "store"].map(|name| root.path().join(name));
        [&small, &tree].iter().for_each(|directory| fs::create_dir(directory).unwrap());
        fs::write(small.join("spec.json"), spec().to_json().unwrap()).unwrap();
        (0..3).for_each(|name| fs::write(tree.join(name.to_string()), vec![7; 1 << 20]).unwrap());
        let mut sender = Sender::new(Box::new(File::create(&stream).unwrap()), None).unwrap();
        let mut saver = TreeSaver::open(&tree, Form::Plain).unwrap();
        saver.round(&mut sender, Moment::Stopped).unwrap();
        let trees = saver.finish(&mut sender).and_then(|tree| sender.node(&[], vec![tree])).unwrap();
        let files = godwit_pack::write_directory(&mut sender, &small).unwrap();
        sender.node(&[], vec![files, trees]).and_then(|root| sender.commit(Some(root), &[])).unwrap();

        let mut store = Store::open(&stored).unwrap();
        assert!(Footprint::read(&store).unwrap().is_none());
        store.receive(File::open(stream).unwrap(), io::sink(), |_, _| Ok(()), |_| ()).unwrap();
        let footprint = Footprint::read(&store).unwrap().unwrap();
        assert_eq!((footprint.specs, footprint.images_bytes), (vec![spec()], 0));
        assert!((3 << 20..4 << 20).contains(&footprint.files_bytes), "{}", footprint.files_bytes);
    }
}
