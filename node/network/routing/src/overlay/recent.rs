//! A table of the latest connections, which forgets the oldest ones so that clients cannot fill the memory.

use std::collections::HashMap;

use super::Header;

/// Entries in each of a table's two generations. Those of the return paths together take about 4 MB.
pub(super) const CONNECTIONS_MAX: usize = 32 * 1024;

/// A value for each of the latest connections. When `younger` is full, it replaces `older`.
#[derive(Debug)]
pub(super) struct Recent<V> {
    younger: HashMap<Header, V>,
    older: HashMap<Header, V>,
}

impl<V> Default for Recent<V> {
    fn default() -> Self {
        Self { younger: HashMap::new(), older: HashMap::new() }
    }
}

impl<V: Copy> Recent<V> {
    pub fn get(&self, header: &Header) -> Option<V> {
        self.younger.get(header).or_else(|| self.older.get(header)).copied()
    }

    pub fn insert(&mut self, header: Header, value: V) {
        if self.younger.len() >= CONNECTIONS_MAX {
            self.older = std::mem::take(&mut self.younger);
        }
        self.younger.insert(header, value);
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.younger.values_mut().chain(self.older.values_mut())
    }

    /// Each connection with its latest value.
    pub fn into_map(mut self) -> HashMap<Header, V> {
        self.older.extend(self.younger);
        self.older
    }

    #[cfg(test)]
    pub fn entries(&self) -> usize {
        self.younger.len() + self.older.len()
    }
}
