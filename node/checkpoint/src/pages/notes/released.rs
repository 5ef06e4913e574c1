//! The guard's messages have the bytes that the first release sent: after an upgrade, a new service meets an old guard.

use super::{Note, VERSION};

const NOTES: [Note; 16] = [
    Note::Hello { version: VERSION, history: 9 },
    Note::Space { id: 3, pid: 7, parent: Some(1) },
    Note::Ghost { id: 3, pid: 7, parent: None },
    Note::Events { id: 3, count: 4 },
    Note::Fault { id: 3, address: 0x1000 },
    Note::Remap { id: 3, from: 0x1000, to: 0x8000, bytes: 0x2000 },
    Note::Remove { id: 3, range: 0x1000..0x2000 },
    Note::Unmap { id: 3, range: 0x1000..0x2000 },
    Note::Finished { zombies: 5 },
    Note::Broken,
    Note::Read { id: 3 },
    Note::Gone { id: 3 },
    Note::Protect,
    Note::Desk,
    Note::Done,
    Note::Abandon,
];

fn written() -> Vec<u8> {
    NOTES.iter().flat_map(Note::encode).collect()
}

#[test]
#[cfg_attr(target_endian = "big", ignore = "the messages are in the machine's byte order")]
fn released_guard_messages_are_read_and_written_the_same() {
    let released = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/released/v1/wire/guard.bin"));
    let read: Vec<_> = released.as_chunks().0.iter().map(Note::decode).collect();
    assert_eq!(read, NOTES.map(Some));
    assert_eq!(written(), released);
}
