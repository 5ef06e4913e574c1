//! The final record of a pre-copy, made at the freeze: the transcript and the pages that are still valid.
//!
//! | bytes | |
//! | --- | --- |
//! | 1 | version, 1 |
//! | 32 | transcript |
//! | v | tasks |
//! | | for each task, in ascending order: pid (v), number of ranges (v), the ranges |
//! | | each range, in ascending order: pages since the end of the one before (v), its own pages (v) |
//!
//! *v* is an unsigned LEB128 number in its shortest form, so each value has one encoding.

use std::collections::BTreeMap;
use std::ops::Range;

use super::Error;
use crate::pages::page_size;
use crate::pages::wire::ADDRESS_END;

const VERSION: u8 = 1;
/// The most tasks in a record; no supported container has more.
const TASKS_MAX: u64 = 4096;
/// The most ranges of all tasks: 8 GiB in which every other page is dirty. Further ranges are omitted, and fetched again.
const RANGES_MAX: usize = 1 << 20;
/// The size limit of an encoded record. A range far from its predecessor takes up to 11 bytes.
const BYTES_MAX: usize = 16 << 20;

/// Address ranges of each task, by its pid in the images: page-aligned, ascending and not adjacent.
pub type Valid = BTreeMap<i32, Vec<Range<u64>>>;

/// The list of pre-copied pages that are still valid at the freeze. It includes the transcript hash, so a signature on
/// its encoding covers the pages' content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Final {
    /// The transcript hash, which covers every frame sent.
    pub(super) transcript: [u8; 32],
    pub(super) valid: Valid,
}

impl Final {
    pub(super) fn new(transcript: blake3::Hash, mut valid: Valid) -> Self {
        let mut room = RANGES_MAX;
        valid.retain(|pid, ranges| {
            ranges.truncate(room);
            room -= ranges.len();
            *pid >= 0 && !ranges.is_empty()
        });
        while valid.len() as u64 > TASKS_MAX {
            valid.pop_last();
        }
        Self { transcript: *transcript.as_bytes(), valid }
    }

    /// The valid pages, which the target need not fetch again.
    #[must_use]
    pub fn valid(&self) -> &Valid {
        &self.valid
    }

    /// The total size of the valid pages in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.valid.values().map(|ranges| crate::dirty::ranges::bytes(ranges)).sum()
    }

    /// Encodes the record, in some 3 bytes for each range.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut into = vec![VERSION];
        into.extend(self.transcript);
        put(&mut into, self.valid.len() as u64);
        for (pid, ranges) in &self.valid {
            put(&mut into, u64::from(pid.unsigned_abs()));
            put(&mut into, ranges.len() as u64);
            let mut before = 0;
            for range in ranges {
                put(&mut into, (range.start - before) / page_size());
                put(&mut into, (range.end - range.start) / page_size());
                before = range.end;
            }
        }
        into
    }

    /// Decodes the output of [`Final::encode`].
    ///
    /// # Errors
    /// [`Error::Malformed`] if the bytes are not the canonical encoding of a record.
    pub fn decode(bytes: &[u8]) -> Result<Self, Error> {
        let malformed = Error::Malformed;
        if bytes.len() > BYTES_MAX {
            return Err(malformed("it is too large"));
        }
        let (version, rest) = bytes.split_first().ok_or(malformed("it is empty"))?;
        if *version != VERSION {
            return Err(malformed("unsupported version"));
        }
        let (transcript, mut rest) = rest.split_first_chunk::<32>().ok_or(malformed("it is truncated"))?;
        let (mut valid, mut room) = (Valid::new(), RANGES_MAX);
        for _ in 0..take(&mut rest, TASKS_MAX)? {
            let pid = i32::try_from(take(&mut rest, i32::MAX as u64)?).map_err(|_| malformed("invalid pid"))?;
            if valid.last_key_value().is_some_and(|(last, _)| *last >= pid) {
                return Err(malformed("its tasks are out of order"));
            }
            let ranges = take_ranges(&mut rest, room)?;
            room -= ranges.len();
            valid.insert(pid, ranges);
        }
        if rest.is_empty() { Ok(Self { transcript: *transcript, valid }) } else { Err(malformed("trailing bytes")) }
    }
}

fn take_ranges(from: &mut &[u8], most: usize) -> Result<Vec<Range<u64>>, Error> {
    let count = take(from, most as u64)?;
    if count == 0 {
        return Err(Error::Malformed("a task without ranges"));
    }
    let mut ranges: Vec<Range<u64>> = Vec::new();
    for _ in 0..count {
        let before = ranges.last().map_or(0, |range| range.end);
        let (gap, pages) = (take(from, ADDRESS_END / page_size())?, take(from, ADDRESS_END / page_size())?);
        let (start, end) = (before + gap * page_size(), before + (gap + pages) * page_size());
        if end > ADDRESS_END || pages == 0 || (gap == 0 && !ranges.is_empty()) {
            return Err(Error::Malformed("invalid range"));
        }
        ranges.push(start..end);
    }
    Ok(ranges)
}

fn put(into: &mut Vec<u8>, mut number: u64) {
    loop {
        let low = number.to_le_bytes()[0] & 0x7f;
        number >>= 7;
        if number == 0 {
            return into.push(low);
        }
        into.push(low | 0x80);
    }
}

fn take(from: &mut &[u8], most: u64) -> Result<u64, Error> {
    let mut number = 0;
    // Eight LEB128 bytes hold 56 bits, more than any number in the record needs.
    for shift in (0..56).step_by(7) {
        let (byte, rest) = from.split_first().ok_or(Error::Malformed("it is truncated"))?;
        *from = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            let shortest = *byte != 0 || shift == 0;
            return if shortest && number <= most { Ok(number) } else { Err(Error::Malformed("invalid number")) };
        }
    }
    Err(Error::Malformed("invalid number"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn valid() -> impl Strategy<Value = Valid> {
        let range = (1..1_u64 << 30, 1..1_u64 << 20);
        let ranges = proptest::collection::vec(range, 1..20).prop_map(|steps| {
            let mut end = 0;
            let each = |(gap, pages)| {
                let start = end + gap * page_size();
                end = start + pages * page_size();
                start..end
            };
            steps.into_iter().map(each).collect()
        });
        proptest::collection::btree_map(0..i32::MAX, ranges, 0..5)
    }

    proptest! {
        #[test]
        fn it_arrives_as_it_was_sent(valid in valid(), transcript: [u8; 32]) {
            let told = Final::new(transcript.into(), valid);
            prop_assert_eq!(Final::decode(&told.encode()).unwrap(), told);
        }

        #[test]
        fn there_is_one_encoding_and_others_are_refused(valid in valid(), at: prop::sample::Index, with: u8) {
            let mut bytes = Final::new([7; 32].into(), valid).encode();
            let at = at.index(bytes.len());
            bytes[at] = with;
            if let Ok(told) = Final::decode(&bytes) {
                prop_assert_eq!(told.encode(), bytes);
            }
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Final::decode(&bytes);
            let _ = Final::decode(&[&[VERSION][..], &[0; 32], &bytes].concat());
        }
    }

    #[test]
    fn what_it_does_not_have_room_for_is_left_out() {
        let ranges = |pages: u64| {
            (0..pages).map(|index| index * 2 * page_size()..(index * 2 + 1) * page_size()).collect::<Vec<_>>()
        };
        let valid = Valid::from([(1, ranges(RANGES_MAX as u64 - 1)), (2, ranges(3)), (3, ranges(1))]);
        let told = Final::new([0; 32].into(), valid);
        assert_eq!(told.valid().values().map(Vec::len).collect::<Vec<_>>(), [RANGES_MAX - 1, 1]);
        let bytes = told.encode();
        assert!(bytes.len() < 3 << 20, "{}", bytes.len());
        assert_eq!(Final::decode(&bytes).unwrap(), told);
    }
}
