//! The rule for the archive of a tmpfs.

use std::collections::BTreeMap;

use tar::EntryType;

use super::file_tree::Node;
use super::{is_normalised, is_own_xattr};
use crate::archive::{Archive, Member, XATTR};
use crate::refusal::{Refusal, Rule};

const RULE: Rule = Rule::Archives;

/// The extended headers that hold only a number.
const NUMBERS: [&str; 8] =
    ["uid", "gid", "atime", "ctime", "mtime", "GNU.sparse.major", "GNU.sparse.minor", "GNU.sparse.realsize"];

/// Returns the files of an archive, by their paths in it.
pub(super) fn check(archive: &Archive) -> Result<BTreeMap<Vec<u8>, Node>, Refusal> {
    let mut nodes = BTreeMap::new();
    for member in &archive.members {
        let path = inner_path(&member.path).ok_or_else(|| RULE.broken("leaves its tmpfs").of(&member.path))?;
        let node = check_member(member, &nodes).map_err(|refusal| refusal.of(&member.path))?;
        // So no member is written through a link.
        let parent = &path[..path.iter().rposition(|byte| *byte == b'/').unwrap_or(0)];
        let is_placed =
            if path.is_empty() { node == Node::Directory } else { nodes.get(parent) == Some(&Node::Directory) };
        let is_new = nodes.insert(path.to_vec(), node).is_none();
        RULE.require_of(is_placed && is_new, &member.path, "is listed twice, or in no directory")?;
    }
    Ok(nodes)
}

/// A path such as `./a/b/` as `a/b`.
fn inner_path(path: &[u8]) -> Option<&[u8]> {
    let absolute = path.strip_prefix(b".")?;
    let absolute = absolute.strip_suffix(b"/").filter(|rest| !rest.is_empty()).unwrap_or(absolute);
    is_normalised(absolute).then(|| &absolute[1..])
}

fn check_member(member: &Member, earlier: &BTreeMap<Vec<u8>, Node>) -> Result<Node, Refusal> {
    let is_allowed = |(key, value): (&String, &Vec<u8>)| match key.strip_prefix(XATTR) {
        Some(name) => is_own_xattr(name.as_bytes()),
        None => NUMBERS.contains(&key.as_str()) && value.iter().all(|byte| b"0123456789.-".contains(byte)),
    };
    RULE.require(member.extended.iter().all(is_allowed), "has an attribute that a container cannot set")?;
    // `tar` skips no data after any other kind of member, and would read it as the next header.
    let is_regular = member.kind == EntryType::Regular && !member.path.ends_with(b"/");
    let is_sparse = member.extended.keys().any(|key| key.starts_with("GNU."));
    let is_whole = if is_sparse { is_regular && is_sparse_file(member) } else { is_regular || member.data.is_empty() };
    RULE.require(is_whole && !member.link.contains(&0), "is malformed")?;
    let linked =
        || inner_path(&member.link).and_then(|path| earlier.get(path)).filter(|node| **node != Node::Directory);
    match member.kind {
        EntryType::Directory => Ok(Node::Directory),
        EntryType::Symlink => Ok(Node::Link(member.link.clone())),
        EntryType::Link => linked().cloned().ok_or_else(|| RULE.broken("is a hard link to no earlier file")),
        _ => RULE.require(is_regular || member.kind == EntryType::Fifo, "is a device").map(|()| Node::Other),
    }
}

/// Whether a member is in the sparse format 1.0, and its map accounts for exactly its data. The map has a line with the number of
/// pieces, and two lines for each with its offset and length. The map and each piece but the last fill whole blocks.
fn is_sparse_file(member: &Member) -> bool {
    const BLOCK: u64 = 512;
    let version = ["GNU.sparse.major", "GNU.sparse.minor"].map(|key| member.extended.get(key).map(Vec::as_slice));
    let mut rest = member.data.as_slice();
    let mut number = || {
        let line = rest.split_off(..=rest.iter().position(|byte| *byte == b'\n')?)?;
        str::from_utf8(line).ok()?.trim_end().parse::<u64>().ok()
    };
    let mut pieces = || {
        let mut lengths = (0..number()?).map(|_| number().and(number()));
        lengths.try_fold(0, |sum: u64, length| sum.checked_next_multiple_of(BLOCK)?.checked_add(length?))
    };
    let (pieces, length) = (pieces(), member.data.len() as u64);
    let map = (length - rest.len() as u64).next_multiple_of(BLOCK);
    let blocks = |bytes: u64| bytes.div_ceil(BLOCK);
    version == [Some(&b"1"[..]), Some(b"0")]
        && pieces.and_then(|pieces| pieces.checked_add(map)).map(blocks) == Some(blocks(length))
}
