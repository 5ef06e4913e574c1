//! A persistent ordered map: a crit-bit tree whose nodes keep their Merkle hashes.
//!
//! A clone shares all nodes. A change copies the path to its key, and clears the hashes on that path alone.
//!
//! Invariant: the shape, and so the hash, depends only on the entries.

use std::cmp::Ordering;
use std::sync::{Arc, OnceLock};

use godwit_protocol::{Address, ClientId, ContainerId, FleetId, Hash, OfferId, ProfileId, SiteId, encode};
use serde::Serialize;

use super::work;

/// A key of fixed length. Its bytes sort as the key does.
pub trait Key: Copy + Ord {
    const BYTES: usize;

    fn byte(&self, index: usize) -> u8;

    /// The child of a branch at this bit in which the key belongs. Bit 0 is the most significant.
    fn side(&self, bit: usize) -> usize {
        usize::from(self.byte(bit / 8) >> (7 - bit % 8) & 1)
    }

    /// The first bit in which two keys differ.
    fn critical_bit(&self, other: &Self) -> Option<usize> {
        let mut differences = (0..Self::BYTES).map(|index| (index, self.byte(index) ^ other.byte(index)));
        differences.find(|(_, bits)| *bits != 0).map(|(index, bits)| index * 8 + bits.leading_zeros() as usize)
    }
}

macro_rules! array_keys {
    ($($key:ty),*) => {$(
        impl Key for $key {
            const BYTES: usize = size_of::<Self>();

            fn byte(&self, index: usize) -> u8 {
                self.0[index]
            }
        }
    )*};
}

array_keys!(SiteId, ContainerId, ClientId, OfferId, Hash, ProfileId, FleetId);

impl Key for Address {
    const BYTES: usize = 4;

    fn byte(&self, index: usize) -> u8 {
        self.0.octets()[index]
    }
}

impl<A: Key, B: Key> Key for (A, B) {
    const BYTES: usize = A::BYTES + B::BYTES;

    fn byte(&self, index: usize) -> u8 {
        if index < A::BYTES { self.0.byte(index) } else { self.1.byte(index - A::BYTES) }
    }
}

#[derive(Clone, Debug)]
pub struct Leaf<K, V> {
    pub key: K,
    pub value: V,
    hash: OnceLock<Hash>,
}

#[derive(Clone, Debug)]
struct Branch<K, V> {
    /// The first bit in which the keys below differ.
    bit: usize,
    children: [Node<K, V>; 2],
    hash: OnceLock<Hash>,
}

#[derive(Clone, Debug)]
enum Node<K, V> {
    Leaf(Arc<Leaf<K, V>>),
    Branch(Arc<Branch<K, V>>),
}

/// The map.
#[derive(Clone, Debug)]
pub struct Trie<K, V> {
    root: Option<Node<K, V>>,
    len: usize,
}

/// A key with its value in an earlier and in a later map.
pub type Difference<'a, K, V> = (K, Option<&'a V>, Option<&'a V>);

pub fn entry_hash<K: Serialize, V: Serialize>(key: &K, value: &V) -> Hash {
    // A made-up entry that is too large gets a hash that no state has.
    Hash::of_parts("godwit/entry", &[&encode(&(key, value)).unwrap_or_default()])
}

pub fn branch_hash(left: Hash, right: Hash) -> Hash {
    Hash::of_parts("godwit/branch", &[&left.0, &right.0])
}

impl<K: Serialize, V: Serialize> Leaf<K, V> {
    pub fn hash(&self) -> Hash {
        *self.hash.get_or_init(|| entry_hash(&self.key, &self.value))
    }
}

impl<K: Key, V: Clone> Node<K, V> {
    /// A leaf counts as a branch behind the last bit.
    fn bit(&self) -> usize {
        match self {
            Self::Leaf(_) => usize::MAX,
            Self::Branch(branch) => branch.bit,
        }
    }

    fn is_shared_with(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Leaf(one), Self::Leaf(other)) => Arc::ptr_eq(one, other),
            (Self::Branch(one), Self::Branch(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }

    /// The first node on a key's path that does not branch before `bit`.
    fn descend(&self, key: &K, bit: usize) -> &Self {
        let mut node = self;
        while let Self::Branch(branch) = node
            && branch.bit < bit
        {
            node = &branch.children[key.side(branch.bit)];
        }
        node
    }

    /// As [`Self::descend`], for a change below: it copies the shared branches above, and clears their hashes.
    fn open(&mut self, key: &K, bit: usize) -> &mut Self {
        let (mut node, mut depth) = (self, 1);
        while node.bit() < bit {
            let Self::Branch(branch) = node else { unreachable!("a leaf is behind every bit") };
            let branch = Arc::make_mut(branch);
            branch.hash.take();
            node = &mut branch.children[key.side(branch.bit)];
            depth += 1;
        }
        work::count(depth);
        node
    }

    /// The leaf at the end of a key's path. No other has a longer prefix in common with the key.
    fn nearest(&self, key: &K) -> &Leaf<K, V> {
        let Self::Leaf(leaf) = self.descend(key, usize::MAX) else { unreachable!("every branch has an earlier bit") };
        leaf
    }
}

impl<K: Serialize, V: Serialize> Node<K, V> {
    fn hash(&self) -> Hash {
        match self {
            Self::Leaf(leaf) => leaf.hash(),
            Self::Branch(branch) => *branch.hash.get_or_init(|| {
                work::count(1);
                branch_hash(branch.children[0].hash(), branch.children[1].hash())
            }),
        }
    }
}

impl<K: Key, V: Clone> Trie<K, V> {
    pub const fn new() -> Self {
        Self { root: None, len: 0 }
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        let leaf = self.root.as_ref()?.nearest(key);
        (leaf.key == *key).then_some(&leaf.value)
    }

    /// Puts a value, in place of the one before.
    pub fn insert(&mut self, key: K, value: V) {
        let leaf = Node::Leaf(Arc::new(Leaf { key, value, hash: OnceLock::new() }));
        let Some(root) = &mut self.root else {
            (self.root, self.len) = (Some(leaf), 1);
            return;
        };
        let Some(bit) = key.critical_bit(&root.nearest(&key).key) else {
            *root.open(&key, usize::MAX) = leaf;
            return;
        };
        let node = root.open(&key, bit);
        let children = if key.side(bit) == 0 { [leaf, node.clone()] } else { [node.clone(), leaf] };
        *node = Node::Branch(Arc::new(Branch { bit, children, hash: OnceLock::new() }));
        self.len += 1;
    }

    /// The value, to be changed.
    pub fn modify(&mut self, key: &K) -> Option<&mut V> {
        self.get(key)?;
        let Node::Leaf(leaf) = self.root.as_mut()?.open(key, usize::MAX) else { return None };
        let leaf = Arc::make_mut(leaf);
        leaf.hash.take();
        Some(&mut leaf.value)
    }

    pub fn remove(&mut self, key: &K) {
        let Some(root) = self.root.as_mut().filter(|root| root.nearest(key).key == *key) else { return };
        let (mut node, mut parent) = (&*root, None);
        while let Node::Branch(branch) = node {
            let side = key.side(branch.bit);
            (node, parent) = (&branch.children[side], Some((branch.bit, &branch.children[1 - side])));
        }
        match parent.map(|(bit, sibling)| (bit, sibling.clone())) {
            Some((bit, sibling)) => *root.open(key, bit) = sibling,
            None => self.root = None,
        }
        self.len -= 1;
    }

    /// In key order.
    pub fn leaves(&self) -> Leaves<'_, K, V> {
        Leaves::below(self.root.as_ref(), usize::MAX)
    }

    /// The leaves whose keys share their first `bits` with this one.
    pub fn leaves_like(&self, key: &K, bits: usize) -> Leaves<'_, K, V> {
        let node = self.root.as_ref().map(|root| root.descend(key, bits));
        let is_like = |node: &&Node<K, V>| key.critical_bit(&node.nearest(key).key).is_none_or(|bit| bit >= bits);
        Leaves::below(node.filter(is_like), usize::MAX)
    }

    /// The first leaf of each prefix of this many bits.
    pub fn first_leaves(&self, bits: usize) -> Leaves<'_, K, V> {
        Leaves::below(self.root.as_ref(), bits)
    }

    /// Whether nothing was written to either map since one was cloned from the other.
    pub fn is_shared_with(&self, other: &Self) -> bool {
        match (&self.root, &other.root) {
            (Some(one), Some(other)) => one.is_shared_with(other),
            (one, other) => one.is_none() && other.is_none(),
        }
    }

    /// The keys that were written since this map was cloned from `before`, in order. The cost grows with their number. Of unrelated
    /// maps it gives all keys.
    pub fn changes_since<'a>(&'a self, before: &'a Self) -> Vec<Difference<'a, K, V>> {
        let (mut old, mut new) = (Vec::from_iter(&before.root), Vec::from_iter(&self.root));
        let (mut changes, mut steps) = (Vec::new(), 0);
        while !(old.is_empty() && new.is_empty()) {
            steps += 1;
            let order = match (old.last(), new.last()) {
                (Some(one), Some(other)) if one.is_shared_with(other) => {
                    old.pop();
                    new.pop();
                    continue;
                }
                (Some(Node::Leaf(one)), Some(Node::Leaf(other))) => one.key.cmp(&other.key),
                (Some(one), Some(other)) => one.bit().cmp(&other.bit()),
                (Some(_), None) => Ordering::Less,
                (None, _) => Ordering::Greater,
            };
            let one = order.is_le().then(|| unfold(&mut old)).flatten();
            let other = order.is_ge().then(|| unfold(&mut new)).flatten();
            if let Some(leaf) = one.or(other) {
                changes.push((leaf.key, one.map(|leaf| &leaf.value), other.map(|leaf| &leaf.value)));
            }
        }
        work::count(steps);
        changes
    }
}

/// Takes the next node from a stack of subtrees: returns it if it is a leaf, and otherwise puts its children there.
fn unfold<'a, K, V>(stack: &mut Vec<&'a Node<K, V>>) -> Option<&'a Leaf<K, V>> {
    match stack.pop()? {
        Node::Leaf(leaf) => Some(leaf),
        Node::Branch(branch) => {
            stack.extend(branch.children.iter().rev());
            None
        }
    }
}

impl<K: Key + Serialize, V: Clone + Serialize> Trie<K, V> {
    /// The Merkle root; [`Hash::ZERO`] without entries.
    pub fn hash(&self) -> Hash {
        self.root.as_ref().map_or(Hash::ZERO, Node::hash)
    }

    /// The hashes beside a key's path from the leaf up, each with whether it is on the left.
    pub fn path(&self, key: &K) -> Vec<(bool, Hash)> {
        let (mut node, mut path) = (self.root.as_ref(), Vec::new());
        while let Some(Node::Branch(branch)) = node {
            let side = key.side(branch.bit);
            path.push((side == 1, branch.children[1 - side].hash()));
            node = Some(&branch.children[side]);
        }
        path.reverse();
        path
    }
}

/// An iterator over leaves in key order.
pub struct Leaves<'a, K, V> {
    stack: Vec<&'a Node<K, V>>,
    /// Below a branch at this bit or a later one, only the first leaf counts.
    distinct_bits: usize,
    yielded: u64,
}

impl<'a, K, V> Leaves<'a, K, V> {
    fn below(node: Option<&'a Node<K, V>>, distinct_bits: usize) -> Self {
        Self { stack: Vec::from_iter(node), distinct_bits, yielded: 0 }
    }
}

impl<'a, K, V> Iterator for Leaves<'a, K, V> {
    type Item = &'a Leaf<K, V>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut node = self.stack.pop()?;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    self.yielded += 1;
                    return Some(leaf);
                }
                Node::Branch(branch) => {
                    self.stack.extend((branch.bit < self.distinct_bits).then_some(&branch.children[1]));
                    node = &branch.children[0];
                }
            }
        }
    }
}

impl<K, V> Drop for Leaves<'_, K, V> {
    fn drop(&mut self) {
        if self.yielded > 0 {
            work::count(self.yielded);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    type Pair = (Address, Address);

    fn key(first: u8, second: u8) -> Pair {
        (Address([10, 0, first, 0].into()), Address([second, 0, 0, second].into()))
    }

    fn of(model: &BTreeMap<Pair, u8>) -> Trie<Pair, u8> {
        let mut trie = Trie::new();
        model.iter().rev().for_each(|(key, value)| trie.insert(*key, *value));
        trie
    }

    proptest! {
        #[test]
        fn it_behaves_as_an_ordered_map_and_its_clones_keep_what_they_held(
            batches in prop::collection::vec(prop::collection::vec((0_u8..6, 0_u8..24, prop::option::of(any::<u8>())), 0..12), 0..12),
        ) {
            let (mut trie, mut model) = (Trie::new(), BTreeMap::new());
            for batch in batches {
                let (before, model_before, hash_before) = (trie.clone(), model.clone(), trie.hash());
                let written: BTreeSet<Pair> = batch.iter().map(|(first, second, _)| key(*first, *second)).collect();
                for (first, second, value) in batch {
                    let key = key(first, second);
                    match (value, trie.modify(&key).filter(|_| second % 2 == 0)) {
                        (Some(value), Some(slot)) => *slot = value,
                        (Some(value), None) => trie.insert(key, value),
                        (None, _) => trie.remove(&key),
                    }
                    match value {
                        Some(value) => model.insert(key, value),
                        None => model.remove(&key),
                    };
                    prop_assert_eq!(trie.get(&key), model.get(&key));
                }
                prop_assert!(trie.leaves().map(|leaf| (&leaf.key, &leaf.value)).eq(&model));
                prop_assert!(before.leaves().map(|leaf| (&leaf.key, &leaf.value)).eq(&model_before));
                prop_assert_eq!((trie.len(), trie.hash(), before.hash()), (model.len(), of(&model).hash(), hash_before));

                let changes: Vec<_> = written.iter().map(|key| (*key, model_before.get(key), model.get(key))).collect();
                let changes: Vec<_> = changes.into_iter().filter(|(_, old, new)| old.or(*new).is_some()).collect();
                prop_assert_eq!(trie.changes_since(&before), changes);

                for first in 0..7 {
                    let like = model.keys().filter(|pair| pair.0 == key(first, 0).0);
                    prop_assert!(trie.leaves_like(&key(first, 0), 32).map(|leaf| &leaf.key).eq(like));
                }
                let firsts: BTreeSet<Address> = model.keys().map(|pair| pair.0).collect();
                prop_assert!(trie.first_leaves(32).map(|leaf| leaf.key.0).eq(firsts));
            }
        }
    }
}
