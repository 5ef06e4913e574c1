//! The entries of the write-ahead log have the bytes that the first release wrote.

use godwit_protocol::bounded::List;
use godwit_protocol::vote::{Height, Proposal, Vote, VoteKind};
use godwit_protocol::{Hash, Signature, Signed, SiteId};

use super::{Entry, Judged, Polka, Step};
use crate::frames::Framing;
use crate::wal::KIND;

fn entries() -> Vec<Entry> {
    let (height, round, hash) = (Height(7), 2, Hash([1; 32]));
    let (author, signature) = (SiteId([3; 32]), Signature([4; 64]));
    let vote = Vote { kind: VoteKind::Precommit, height, round, block: Some(hash), validator: author };
    let proposal = Proposal { height, round, block: hash, polka: Some(1), proposer: author };
    let mut entries = vec![
        Entry::Vote(Signed { body: vote, author, signature }),
        Entry::Proposal(Signed { body: proposal, author, signature }),
        Entry::Value(Judged { height, round, polka: Some(1), proposer: author, hash, valid: true, block: None }),
        Entry::Polka(Polka { height, round, block: hash, signatures: List::first([(author, signature)]) }),
    ];
    entries.extend([Step::Propose, Step::Prevote, Step::Precommit].map(|kind| Entry::Timeout { height, kind, round }));
    entries
}

fn written() -> Vec<u8> {
    let framing = Framing::new(KIND, [5; 16]);
    let frames = entries().into_iter().flat_map(|entry| framing.frame(&entry.encode()).expect("a short entry"));
    framing.header().into_iter().chain(frames).collect()
}

#[test]
fn a_released_log_is_read_and_written_the_same() {
    let released = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/released/v1/wire/wal.bin"));
    let frames = crate::frames::read(KIND, released).unwrap();
    let log: Vec<Vec<u8>> = frames.entries.into_iter().map(|range| released[range].to_vec()).collect();
    assert_eq!(Entry::decode_all(&log, Height(6)), Ok(entries()));
    assert_eq!(written(), released);
}
