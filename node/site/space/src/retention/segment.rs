//! The format of blocks in a backup store.
//!
//! A segment is one restic snapshot with consecutive blocks, and its tags name the mesh and the heights. Each of its files is named by its
//! first height, and has the framing of `/v1/blocks/raw`. The archives of one operator share their segments.

use std::path::Path;
use std::{fs, io};

use godwit_api::raw;
use godwit_api::routes::BLOCKS_MAX;
use godwit_ledger::block::{Committed, Height};
use godwit_ledger::store::Archive;
use godwit_protocol::decode;
use serde::Deserialize;

/// The tag of all segments. Backups have another, so no schedule expires a segment.
const TAG: &str = "godwit-blocks";

/// The size at which a segment ends. Its writer and its readers have it on their disks.
pub(crate) const SEGMENT_BYTES: u64 = 32 << 20;

/// Consecutive blocks in a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// The snapshot's id.
    pub id: String,
    pub first: u64,
    pub last: u64,
}

/// The segments of one mesh in one store, by their first heights.
#[derive(Clone, Debug, Default)]
pub struct Segments(Vec<Segment>);

/// The value of `--tag` that finds a mesh's segments.
pub fn filter(mesh: &str) -> String {
    format!("{TAG},mesh={mesh}")
}

/// The value of `--tag` for a new segment.
pub fn tags(mesh: &str, first: u64, last: u64) -> String {
    format!("{},blocks={first}-{last}", filter(mesh))
}

impl Segments {
    /// Reads the output of `restic snapshots --json`.
    pub fn parse(output: &str) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Snapshot {
            id: String,
            tags: Vec<String>,
        }
        let listed: Option<Vec<Snapshot>> = serde_json::from_str(output.lines().last().unwrap_or_default())?;
        let segment = |Snapshot { id, tags }| {
            let (first, last) = tags.iter().find_map(|tag| tag.strip_prefix("blocks=")?.split_once('-'))?;
            Some(Segment { id, first: first.parse().ok()?, last: last.parse().ok()? })
        };
        let mut all: Vec<_> = listed.into_iter().flatten().filter_map(segment).collect();
        all.sort_by_key(|segment| segment.first);
        Ok(Self(all))
    }

    /// The first height from `from` on that no segment has.
    pub fn first_missing(&self, from: u64) -> u64 {
        self.0.iter().fold(from, |next, it| if it.first <= next { next.max(it.last.saturating_add(1)) } else { next })
    }

    /// A segment that has a block.
    pub fn find(&self, height: u64) -> Option<&Segment> {
        self.0.iter().find(|segment| (segment.first..=segment.last).contains(&height))
    }
}

/// Writes blocks from `first` on and below `end` into a directory, until it has `bytes`. Returns the last height.
pub(crate) fn write(store: &Archive, first: u64, end: u64, bytes: u64, directory: &Path) -> io::Result<u64> {
    let (mut next, mut written) = (first, 0);
    while next < end && written < bytes {
        let most = usize::try_from((end - next).min(BLOCKS_MAX.into())).unwrap_or(1);
        let page = store.page(Height(next), most).map_err(io::Error::other)?;
        let height = |block: &[u8]| decode::<Committed>(block).ok().map(|it| it.block.header.height.0);
        if page.is_empty() || !page.iter().zip(next..).all(|(block, due)| height(block) == Some(due)) {
            return Err(io::Error::other(format!("a block from height {next} on is missing or damaged")));
        }
        let body = raw::join(&page);
        fs::write(directory.join(next.to_string()), &body)?;
        (next, written) = (next + page.len() as u64, written + body.len() as u64);
    }
    Ok(next - 1)
}

/// Reads between one and `most` blocks from a restored segment, beginning at `from`.
pub fn read(directory: &Path, from: u64, most: usize) -> io::Result<Vec<Vec<u8>>> {
    let lacks = || io::Error::other(format!("the store's segment lacks block {from}"));
    let names = fs::read_dir(directory)?.flatten().filter_map(|file| file.file_name().to_str()?.parse::<u64>().ok());
    let first = names.filter(|first| *first <= from).max().ok_or_else(lacks)?;
    let page = raw::split(&fs::read(directory.join(first.to_string()))?).ok_or_else(lacks)?;
    let wanted = page.into_iter().zip(first..).filter(|(_, height)| *height >= from).take(most);
    Some(wanted.map(|(block, _)| block).collect::<Vec<_>>()).filter(|blocks| !blocks.is_empty()).ok_or_else(lacks)
}

/// Checks that a restored segment has each block from `from` to `last`. restic has verified the files' contents.
pub(crate) fn check(directory: &Path, mut from: u64, last: u64) -> io::Result<()> {
    while from <= last {
        for block in read(directory, from, usize::MAX)? {
            if decode::<Committed>(&block).ok().map(|it| it.block.header.height.0) != Some(from) {
                return Err(io::Error::other(format!("the store's segment has a damaged block {from}")));
            }
            from += 1;
        }
    }
    Ok(())
}

#[cfg(test)]
pub(crate) fn listed(ranges: &[(u64, u64)]) -> Segments {
    let snapshot = |&(first, last): &(u64, u64)| {
        let tags = tags("m", first, last);
        serde_json::json!({ "id": first.to_string(), "tags": tags.split(',').collect::<Vec<_>>() })
    };
    Segments::parse(&serde_json::Value::from_iter(ranges.iter().map(snapshot)).to_string()).unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_segments_of_several_archives_may_overlap_and_leave_gaps() {
        let segments = listed(&[(90, 200), (1, 100), (1, 40), (300, 400)]);
        assert_eq!([1, 201, 250, 300].map(|from| segments.first_missing(from)), [201, 201, 250, 401]);
        assert_eq!([150, 250].map(|height| segments.find(height).map(|it| it.first)), [Some(90), None]);
        assert_eq!(Segments::parse("null").unwrap().first_missing(1), 1);
    }
}
