//! The decoders accept valid samples, and keep their invariants on mutated samples and on the fuzzer's findings.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use godwit_decoders::TARGETS;
use proptest::prelude::*;

/// Lists a directory, which must not be empty.
fn entries(directory: &Path) -> Result<Vec<PathBuf>> {
    let listed = fs::read_dir(directory).with_context(|| format!("list {}", directory.display()))?;
    let paths = listed.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    ensure!(!paths.is_empty(), "{} is empty", directory.display());
    Ok(paths)
}

#[test]
fn what_sites_say_sign_and_keep_is_taken() {
    for target in TARGETS {
        let samples = (target.samples)();
        assert!(!samples.is_empty(), "{}", target.name);
        for (number, sample) in samples.iter().enumerate() {
            assert!((target.decoder)(sample), "{}: sample {number}", target.name);
        }
    }
}

/// `corpus/TARGET/` holds malformed inputs and any that fuzzing finds. Files named `refused-*` must be refused.
#[test]
fn no_input_of_the_corpus_breaks_a_promise() -> Result<()> {
    for directory in entries(&Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus"))? {
        let target = TARGETS.into_iter().find(|target| directory.ends_with(target.name));
        let target = target.with_context(|| format!("{} names no target", directory.display()))?;
        for file in entries(&directory)? {
            let taken = (target.decoder)(&fs::read(&file).with_context(|| format!("read {}", file.display()))?);
            let must_refuse = file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"refused-"));
            ensure!(!(taken && must_refuse), "{} is taken", file.display());
        }
    }
    Ok(())
}

/// A change to bytes: at a place, by its share of the length, another byte, one less or one more.
#[derive(Clone, Copy, Debug)]
enum Change {
    Put(u16, u8),
    Cut(u16),
    Add(u16, u8),
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        4 => (any::<u16>(), any::<u8>()).prop_map(|(at, byte)| Change::Put(at, byte)),
        1 => any::<u16>().prop_map(Change::Cut),
        1 => (any::<u16>(), any::<u8>()).prop_map(|(at, byte)| Change::Add(at, byte)),
    ]
}

fn apply(bytes: &mut Vec<u8>, change: Change) {
    let place = |at: u16| usize::from(at) * bytes.len() / (usize::from(u16::MAX) + 1);
    match change {
        Change::Put(at, byte) => {
            let at = place(at);
            if let Some(old) = bytes.get_mut(at) {
                *old = byte;
            }
        }
        Change::Cut(at) if !bytes.is_empty() => drop(bytes.remove(place(at))),
        Change::Cut(_) => {}
        Change::Add(at, byte) => bytes.insert(place(at), byte),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn what_is_nearly_valid_breaks_no_promise(
        target in 0..TARGETS.len(),
        sample: prop::sample::Index,
        changes in prop::collection::vec(change(), 1..4),
    ) {
        let samples = (TARGETS[target].samples)();
        let mut bytes = sample.get(&samples).clone();
        changes.into_iter().for_each(|change| apply(&mut bytes, change));
        (TARGETS[target].decoder)(&bytes);
    }
}
