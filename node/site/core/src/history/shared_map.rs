//! A copy-on-write map, so that a clone of the history costs a few reference counts.

use std::collections::BTreeMap;
use std::sync::Arc;

use godwit_protocol::{ContainerId, OfferId, SiteId};

/// The number of buckets. The first change after a clone copies the entries of only one bucket, as pointers.
const BUCKETS: usize = 64;

/// An id whose first byte is uniformly distributed, and selects its bucket.
pub trait Key: Copy + Ord {
    fn first_byte(&self) -> u8;
}

macro_rules! keys {
    ($($id:ty),*) => {$(
        impl Key for $id {
            fn first_byte(&self) -> u8 {
                self.0[0]
            }
        }
    )*};
}

keys!(ContainerId, OfferId, SiteId);

type Bucket<K, V> = Arc<BTreeMap<K, Arc<V>>>;

/// A copy-on-write map: clones share all unchanged buckets and values.
#[derive(Clone, Debug)]
pub struct SharedMap<K, V>(Arc<Vec<Bucket<K, V>>>);

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self(Arc::new((0..BUCKETS).map(|_| Arc::default()).collect()))
    }
}

impl<K: Key, V: Clone> SharedMap<K, V> {
    pub fn get(&self, key: &K) -> Option<&V> {
        self.0[usize::from(key.first_byte()) % BUCKETS].get(key).map(Arc::as_ref)
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    pub fn keys(&self) -> impl Iterator<Item = K> {
        self.0.iter().flat_map(|bucket| bucket.keys().copied())
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.bucket_mut(key).get_mut(key).map(Arc::make_mut)
    }

    pub fn insert(&mut self, key: K, value: V) {
        self.bucket_mut(&key).insert(key, Arc::new(value));
    }

    pub fn remove(&mut self, key: &K) {
        self.bucket_mut(key).remove(key);
    }

    /// Iterates mutably over all values, which copies each one that is shared with a clone.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        Arc::make_mut(&mut self.0).iter_mut().flat_map(|bucket| Arc::make_mut(bucket).values_mut().map(Arc::make_mut))
    }

    fn bucket_mut(&mut self, key: &K) -> &mut BTreeMap<K, Arc<V>> {
        Arc::make_mut(&mut Arc::make_mut(&mut self.0)[usize::from(key.first_byte()) % BUCKETS])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_keeps_its_values_and_shares_those_that_did_not_change() {
        let [changed, neighbour, removed] = [1, 65, 2].map(|n| SiteId([n; 32]));
        let mut map = SharedMap::default();
        for key in [changed, neighbour, removed] {
            map.insert(key, 1);
        }
        let clone = map.clone();
        *map.get_mut(&changed).unwrap() = 2;
        map.remove(&removed);
        assert_eq!(
            [&map, &clone].map(|map| (map.get(&changed), map.get(&removed))),
            [(Some(&2), None), (Some(&1), Some(&1))]
        );
        assert!(std::ptr::eq(map.get(&neighbour).unwrap(), clone.get(&neighbour).unwrap()));
    }
}
