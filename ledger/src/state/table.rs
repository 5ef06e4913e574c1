//! A table of the state: a [`Trie`] with the Merkle root that the rules prescribe, and proofs of its entries.
//!
//! Under rules 3 the root is the trie's own. Under earlier rules keys fall into fixed buckets: a bucket's hash covers all of its
//! entries' hashes, so a change costs a 64th of the table.

use std::sync::{Arc, LazyLock};

use godwit_protocol::Hash;
use godwit_protocol::bounded::List;
use godwit_protocol::version::SCALE_RULES;
use serde::{Deserialize, Serialize};

use super::trie::{Difference, Key, Trie, branch_hash, entry_hash};
use crate::apply::MAX_CONTAINERS;
use crate::merkle::{self, Inclusion};

/// The leading bits of a key that choose its bucket.
const BUCKET_BITS: usize = 6;
const BUCKETS: usize = 1 << BUCKET_BITS;

/// A trie has a level for each bit of its keys at most.
const DEPTH_MAX: usize = 256;

/// A copy-on-write map with a Merkle root.
#[derive(Clone, Debug)]
pub struct Table<K, V> {
    entries: Trie<K, V>,
    /// For each bucket that has changed since `buckets` was computed, one of its keys. Empty under rules 3.
    dirty: Vec<K>,
    /// The tree over the buckets' hashes; none under rules 3.
    buckets: Option<Arc<merkle::Tree>>,
}

/// The hashes that lead from an entry to its table's root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryPath {
    /// The hashes of all entries in its bucket, and the bucket's place in the tree.
    Bucket(List<Hash, MAX_CONTAINERS>, Inclusion),
    /// The hashes beside its path from the leaf up, each with whether it is on the left.
    Trie(List<(bool, Hash), DEPTH_MAX>),
}

fn bucket_of<K: Key>(key: &K) -> usize {
    usize::from(key.byte(0) >> (8 - BUCKET_BITS))
}

fn bucket_hash(entries: &[Hash]) -> Hash {
    let parts: Vec<&[u8]> = entries.iter().map(|hash| &hash.0[..]).collect();
    if parts.is_empty() { Hash::ZERO } else { Hash::of_parts("godwit/bucket", &parts) }
}

fn empty_buckets() -> Arc<merkle::Tree> {
    static EMPTY: LazyLock<Arc<merkle::Tree>> = LazyLock::new(|| Arc::new(merkle::Tree::of(BUCKETS, &Hash::ZERO.0)));
    Arc::clone(&EMPTY)
}

impl<K: Key + Serialize, V: Clone + Serialize> Table<K, V> {
    pub fn new() -> Self {
        Self { entries: Trie::new(), dirty: Vec::new(), buckets: None }
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key)
    }

    pub fn contains(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// In key order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.entries.leaves().map(|leaf| (&leaf.key, &leaf.value))
    }

    /// The values whose keys share their first `bits` with this one.
    pub fn like<'a>(&'a self, key: &K, bits: usize) -> impl Iterator<Item = &'a V> + use<'a, K, V> {
        self.entries.leaves_like(key, bits).map(|leaf| &leaf.value)
    }

    /// Puts a value, in place of the one before.
    pub fn insert(&mut self, key: K, value: V) {
        self.touch(&key);
        self.entries.insert(key, value);
    }

    /// The value, to be changed.
    pub fn modify(&mut self, key: &K) -> Option<&mut V> {
        self.touch(key);
        self.entries.modify(key)
    }

    pub fn remove(&mut self, key: &K) {
        self.touch(key);
        self.entries.remove(key);
    }

    /// See [`Trie::is_shared_with`].
    pub fn is_shared_with(&self, other: &Self) -> bool {
        self.entries.is_shared_with(&other.entries)
    }

    /// See [`Trie::changes_since`].
    pub fn changes_since<'a>(&'a self, before: &'a Self) -> Vec<Difference<'a, K, V>> {
        self.entries.changes_since(&before.entries)
    }

    fn touch(&mut self, key: &K) {
        if self.buckets.is_some() && !self.dirty.iter().any(|dirty| bucket_of(dirty) == bucket_of(key)) {
            self.dirty.push(*key);
        }
    }

    fn hashes_beside(&self, key: &K) -> Vec<Hash> {
        self.entries.leaves_like(key, BUCKET_BITS).map(|leaf| leaf.hash()).collect()
    }

    /// Brings the root up to date with what changed since the last time.
    pub fn seal(&mut self, rules: u16) {
        let mut dirty = std::mem::take(&mut self.dirty);
        if rules >= SCALE_RULES {
            self.buckets = None;
            return;
        }
        let mut buckets = self.buckets.take().unwrap_or_else(|| {
            dirty = self.entries.first_leaves(BUCKET_BITS).map(|leaf| leaf.key).collect();
            empty_buckets()
        });
        if !dirty.is_empty() {
            dirty.sort_unstable();
            let changed = dirty.iter().map(|key| (bucket_of(key), bucket_hash(&self.hashes_beside(key)).0));
            Arc::make_mut(&mut buckets).put(changed);
        }
        self.buckets = Some(buckets);
    }

    /// The root of a sealed table.
    pub fn root(&self) -> Hash {
        debug_assert!(self.dirty.is_empty(), "the root of a table is read after it is sealed");
        self.buckets.as_ref().map_or_else(|| self.entries.hash(), |buckets| buckets.root())
    }

    /// Folds a sealed table into another root, unless it is empty. The list of roots is fixed, because released clients decode it.
    pub fn fold_into(&self, domain: &'static str, root: Hash) -> Hash {
        if self.len() == 0 { root } else { Hash::of_parts(domain, &[&root.0, &self.root().0]) }
    }

    /// An entry of a sealed table, with its proof.
    pub fn prove(&self, key: &K) -> Option<(V, EntryPath)> {
        let value = self.get(key)?.clone();
        let path = match &self.buckets {
            Some(buckets) => EntryPath::Bucket(List::first(self.hashes_beside(key)), buckets.prove(bucket_of(key))),
            None => EntryPath::Trie(List::first(self.entries.path(key))),
        };
        Some((value, path))
    }
}

impl EntryPath {
    /// Whether the table with this root has the entry.
    pub fn proves<K: Serialize, V: Serialize>(&self, root: Hash, key: &K, value: &V) -> bool {
        let entry = entry_hash(key, value);
        match self {
            Self::Bucket(entries, place) => {
                entries.contains(&entry) && merkle::includes(root, &bucket_hash(entries).0, place)
            }
            Self::Trie(path) => {
                let up = |hash, (is_left, beside): &(bool, Hash)| match is_left {
                    true => branch_hash(*beside, hash),
                    false => branch_hash(hash, *beside),
                };
                path.iter().fold(entry, up) == root
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use godwit_protocol::ContainerId;
    use proptest::prelude::*;

    use super::*;

    fn id(n: u8) -> ContainerId {
        ContainerId([n; 16])
    }

    fn fresh(entries: &BTreeMap<u8, u32>, rules: u16) -> Table<ContainerId, u32> {
        let mut table = Table::new();
        for (key, value) in entries {
            table.insert(id(*key), *value);
        }
        table.seal(rules);
        table
    }

    proptest! {
        #[test]
        fn the_root_depends_on_the_entries_and_the_rules_alone(
            steps in prop::collection::vec((any::<u8>(), prop::option::of(0_u32..4), prop::option::of(2_u16..=3)), 0..60),
            rules in 2_u16..=3,
        ) {
            let (mut table, mut model) = (Table::new(), BTreeMap::new());
            for (key, value, seal) in steps {
                match value {
                    Some(value) => {
                        match table.modify(&id(key)) {
                            Some(slot) => *slot = value,
                            None => table.insert(id(key), value),
                        }
                        model.insert(key, value);
                    }
                    None => {
                        table.remove(&id(key));
                        model.remove(&key);
                    }
                }
                seal.into_iter().for_each(|rules| table.seal(rules));
            }
            table.seal(rules);
            prop_assert_eq!(table.root(), fresh(&model, rules).root());
        }

        #[test]
        fn a_proof_holds_for_its_entry_and_no_other(
            entries in prop::collection::btree_map(any::<u8>(), 0_u32..4, 1..60),
            rules in 2_u16..=3,
        ) {
            let table = fresh(&entries, rules);
            for (key, value) in &entries {
                let (proved, path) = table.prove(&id(*key)).expect("it is there");
                prop_assert!(proved == *value && path.proves(table.root(), &id(*key), value));
                prop_assert!(!path.proves(table.root(), &id(*key), &(value + 1)));
                prop_assert!(!path.proves(table.root(), &ContainerId([*key, 1, 2, 3, 4, 5, 6, 7, 8, 9, 0, 0, 0, 0, 0, 0]), value));
                prop_assert!(!path.proves(Hash::of(b"another root"), &id(*key), value));
            }
        }
    }
}
