//! Pre-copy frames have the bytes that every release sends.

use super::{Encoder, Entry, Reader, greet};
use crate::precopy::{Final, Valid};

/// The page size of the samples.
const PAGE: u64 = 4096;
const PAGE_BYTES: usize = 4096;

fn valid() -> Valid {
    Valid::from([(7, vec![PAGE..3 * PAGE, 300 * PAGE..301 * PAGE])])
}

/// The greeting, a frame with every kind of entry, then the valid ranges with the transcript.
fn written() -> Vec<u8> {
    let (mut greeting, mut frame, mut encoder) = (Vec::new(), Vec::new(), Encoder::new().expect("memory for a frame"));
    greet(&mut greeting).expect("memory for a greeting");
    encoder.pages(7, PAGE, &[[9; PAGE_BYTES], [0; PAGE_BYTES], [0; PAGE_BYTES]].concat());
    encoder.pages(8, 5 * PAGE, &[9; PAGE_BYTES]);
    encoder.void(8, &(10 * PAGE..13 * PAGE));
    encoder.settled();
    encoder.end();
    encoder.finish(&mut frame, false).expect("memory for a frame");
    [greeting, frame, Final::new(encoder.transcript(), valid()).encode()].concat()
}

#[test]
fn released_frames_are_read_and_written_the_same() {
    assert_eq!(crate::pages::page_size(), PAGE, "this test needs a kernel with 4 KiB pages");
    let released = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/released/v1/wire/precopy.bin"));
    let (stream, mut reader) = (&mut released.as_slice(), Reader::new());
    super::greeted(stream).unwrap();
    reader.read(stream).unwrap();
    let entries = [
        Entry::Raw((7, PAGE), 0..PAGE_BYTES),
        Entry::Zero((7, 2 * PAGE), 2),
        Entry::Repeat((8, 5 * PAGE), 1, (7, PAGE)),
        Entry::Void((8, 10 * PAGE), 3),
    ];
    assert_eq!(reader.entries, entries);
    assert!(reader.settled && reader.ended);
    assert_eq!(Final::decode(stream).unwrap(), Final::new(reader.transcript(), valid()));
    assert_eq!(written(), released);
}
