//! Finds the setting that a misspelt key may mean.

use super::keys::{KEYS, Key};

/// The known key that looks most like an unknown one, if one does.
pub(super) fn nearest(unknown: &str) -> Option<&'static str> {
    let letters = |key: &Key| key.name.len() + unknown.len();
    let alike = |key: &&Key| common_letters(key.name, unknown) * 2000 / letters(key);
    KEYS.iter().max_by_key(alike).filter(|key| alike(key) >= 800).map(|key| key.name)
}

/// How many letters two words have in common, in order: enough to find a slip of the finger.
fn common_letters(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().take(64).collect();
    let mut row = vec![0; b.len() + 1];
    for x in a.chars() {
        let mut diagonal = 0;
        for (index, y) in b.iter().enumerate() {
            let above = row[index + 1];
            row[index + 1] = if x == *y { diagonal + 1 } else { above.max(row[index]) };
            diagonal = above;
        }
    }
    row[b.len()]
}
