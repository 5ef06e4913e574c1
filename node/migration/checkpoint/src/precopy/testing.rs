//! Decoders and samples of the pre-copy formats, for [`crate::testing`].

use super::receiver::apply;
use super::wire::{Encoder, Reader, halves, proof_of};
use super::{Arena, Final, Valid};
use crate::pages::frame::HEAD;
use crate::pages::page_size;
use crate::testing::{Format, PID, check, framed, three_pages};

pub(crate) const FORMATS: [Format; 2] = [
    Format { read: body, sample: a_body },
    Format { read: outcome, sample: || Final::new(blake3::hash(b""), valid()).encode() },
];

/// The arena's limit in pages: so low that a fuzzer's input reaches it.
const ROOM_PAGES: u64 = 3;

fn valid() -> Valid {
    Valid::from([(PID, vec![0..2 * page_size(), 3 * page_size()..1 << 40])])
}

fn body(body: &[u8]) -> bool {
    let Ok((raw, entries)) = halves(body) else { return false };
    let (mut reader, mut pages) = (Reader::new(), Arena::new(ROOM_PAGES * page_size()));
    if reader.read(&mut &framed(body, &proof_of(raw, entries))[..]).is_err() {
        return false;
    }
    reader.entries.iter().for_each(|entry| apply(entry, reader.body(), &mut pages));
    assert!(pages.held() <= ROOM_PAGES * page_size(), "a source takes no more memory than it may");
    pages.keep(&valid(), &[]);
    check(&pages);
    true
}

fn a_body() -> Vec<u8> {
    let (mut encoder, mut frame) = (Encoder::new().expect("memory for a frame"), Vec::new());
    encoder.pages(PID, page_size(), &three_pages());
    encoder.void(PID, &(page_size()..2 * page_size()));
    encoder.settled();
    encoder.end();
    encoder.finish(&mut frame, false).expect("memory for a frame");
    frame.split_off(HEAD)
}

fn outcome(bytes: &[u8]) -> bool {
    let Ok(told) = Final::decode(bytes) else { return false };
    assert_eq!(told.encode(), bytes, "one outcome, one form");
    true
}
