//! A follower's position in a container's log, which can be found again in the copy of that log at another site.
//!
//! A log moves with its container, but its timestamps change, its two streams may interleave differently, and its beginning may
//! have been rotated away. So a position counts the lines of each stream, and remembers the hashes of the last ones. The count
//! alone decides unless the log was rotated.

use std::collections::VecDeque;

use godwit_protocol::bounded::List;
use serde::{Deserialize, Serialize};

use crate::view::{LogLine, Stream};

/// The number of line hashes per stream by which a position is recognised.
const RECENT: usize = 32;

/// A position in the standard output and in the standard error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor([Position; 2]);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The number of lines before the position.
    lines: u64,
    /// The hash of the first line.
    first: Option<u64>,
    /// The hashes of the last lines.
    recent: List<u64, RECENT>,
}

/// A line's stream, as an index, and its hash.
pub type Digest = (usize, u64);

fn digest(line: &LogLine) -> Digest {
    // The engines replace invalid UTF-8 in different ways.
    let hash = blake3::hash(line.line.replace(char::REPLACEMENT_CHARACTER, "").as_bytes());
    let hash = hash.as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
    (usize::from(line.stream == Stream::Stderr), hash)
}

impl Cursor {
    /// Advances the cursor past a line.
    pub fn advance(&mut self, line: &LogLine) {
        self.push(digest(line));
    }

    fn push(&mut self, (stream, hash): Digest) {
        let position = &mut self.0[stream];
        position.lines = position.lines.saturating_add(1);
        position.first.get_or_insert(hash);
        let kept = position.recent.iter().skip(usize::from(position.recent.len() == RECENT));
        position.recent = List::first(kept.copied().chain([hash]));
    }
}

/// Finds the position at which a follower begins, in one pass over a log.
pub enum Search {
    /// Finds the position before the last `most` lines.
    Tail { most: usize, last: VecDeque<Digest>, before: Cursor },
    /// Finds the position after the lines that the follower has read in another copy of the log.
    After { wanted: Cursor, seen: Cursor, found: [Option<Position>; 2] },
}

impl Search {
    pub fn tail(lines: u32) -> Self {
        Self::Tail { most: lines as usize, last: VecDeque::new(), before: Cursor::default() }
    }

    pub fn after(wanted: Cursor) -> Self {
        Self::After { wanted, seen: Cursor::default(), found: [None, None] }
    }

    pub fn see(&mut self, line: &LogLine) {
        let digest @ (stream, _) = digest(line);
        match self {
            Self::Tail { most, last, before } => {
                last.push_back(digest);
                if last.len() > *most
                    && let Some(oldest) = last.pop_front()
                {
                    before.push(oldest);
                }
            }
            // Rotation only shortens a log, so the position is the last match up to the count.
            Self::After { wanted, seen, found } if seen.0[stream].lines < wanted.0[stream].lines => {
                seen.push(digest);
                if wanted.0[stream].recent.ends_with(&seen.0[stream].recent) {
                    found[stream] = Some(seen.0[stream].clone());
                }
            }
            Self::After { .. } => {}
        }
    }

    pub fn finish(self) -> Cursor {
        match self {
            Self::Tail { before, .. } => before,
            // Without a match, a log with the same first line has lost its last lines, so continue at its end. Any
            // other log is new to the follower, and is read from its start.
            Self::After { wanted, seen, mut found } => Cursor([0, 1].map(|stream| {
                let is_same = seen.0[stream].first == wanted.0[stream].first;
                found[stream].take().or_else(|| is_same.then(|| seen.0[stream].clone())).unwrap_or_default()
            })),
        }
    }
}

/// Skips to a position in a second pass over the same log.
pub struct Skip {
    to: Cursor,
    skipped: [u64; 2],
}

impl Skip {
    pub const fn new(to: Cursor) -> Self {
        Self { to, skipped: [0; 2] }
    }

    /// Whether the next line lies after the position; none if the log was rotated since the search.
    pub fn passes(&mut self, line: &LogLine) -> Option<bool> {
        let stream = usize::from(line.stream == Stream::Stderr);
        let (to, skipped) = (&self.to.0[stream], &mut self.skipped[stream]);
        if *skipped == to.lines {
            return Some(true);
        }
        *skipped += 1;
        (*skipped > 1 || to.first == Some(digest(line).1)).then_some(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds log lines. Those that begin with `!` go to stderr.
    fn lines<T: ToString>(texts: impl IntoIterator<Item = T>) -> Vec<LogLine> {
        let line = |line: String| LogLine {
            stream: if line.starts_with('!') { Stream::Stderr } else { Stream::Stdout },
            line,
        };
        texts.into_iter().map(|text| line(text.to_string())).collect()
    }

    fn delivered(mut search: Search, log: &[LogLine]) -> Vec<LogLine> {
        log.iter().for_each(|line| search.see(line));
        let mut skip = Skip::new(search.finish());
        log.iter().filter(|line| skip.passes(line).unwrap()).cloned().collect()
    }

    fn after(read: &[LogLine], log: &[LogLine]) -> Vec<LogLine> {
        let mut cursor = Cursor::default();
        read.iter().for_each(|line| cursor.advance(line));
        delivered(Search::after(cursor), log)
    }

    #[test]
    fn a_follower_gets_exactly_the_lines_that_it_has_not_read() {
        assert_eq!(after(&lines(0..100), &lines(0..103)), lines(100..103));
        assert_eq!(after(&lines(["ok"; 100]), &lines(["ok"; 103])), lines(["ok"; 3]));
        assert_eq!(after(&lines(["a", "!b", "c"]), &lines(["a", "c", "d", "!b", "!e"])), lines(["d", "!e"]));
        assert_eq!(after(&[], &lines(0..3)), lines(0..3));
        assert_eq!(after(&lines(["a", "b\u{fffd}"]), &lines(["a", "b\u{fffd}\u{fffd}", "b"])), lines(["b"]));
    }

    #[test]
    fn a_position_is_found_in_a_log_that_was_rotated_or_lacks_lines() {
        for kept in [40, 90, 100] {
            assert_eq!(after(&lines(0..100), &lines(kept..300)), lines(100..300), "from {kept}");
        }
        assert_eq!(after(&lines(0..100), &lines(0..98)), []);
    }

    #[test]
    fn a_tail_counts_the_lines_of_both_streams() {
        let log = lines(["a", "!b", "c", "!d"]);
        for tail in 0..6 {
            assert_eq!(delivered(Search::tail(tail), &log), log[4_usize.saturating_sub(tail as usize)..]);
        }
    }

    #[test]
    fn a_rotation_between_search_and_skip_is_noticed() {
        let mut search = Search::tail(1);
        lines(0..10).iter().for_each(|line| search.see(line));
        assert_eq!(Skip::new(search.finish()).passes(&lines([5])[0]), None);
    }
}
