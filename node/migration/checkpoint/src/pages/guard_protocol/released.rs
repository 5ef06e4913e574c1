//! The guard's messages have the bytes that every release sends: after an upgrade, a new service meets an old guard.

use super::{GuardMessage, VERSION};

const MESSAGES: [GuardMessage; 16] = [
    GuardMessage::Hello { version: VERSION, history: 9 },
    GuardMessage::Space { id: 3, pid: 7, parent: Some(1) },
    GuardMessage::Ghost { id: 3, pid: 7, parent: None },
    GuardMessage::Events { id: 3, count: 4 },
    GuardMessage::Fault { id: 3, address: 0x1000 },
    GuardMessage::Remap { id: 3, from: 0x1000, to: 0x8000, bytes: 0x2000 },
    GuardMessage::Remove { id: 3, range: 0x1000..0x2000 },
    GuardMessage::Unmap { id: 3, range: 0x1000..0x2000 },
    GuardMessage::Finished { zombies: 5 },
    GuardMessage::Broken,
    GuardMessage::Read { id: 3 },
    GuardMessage::Gone { id: 3 },
    GuardMessage::Protect,
    GuardMessage::EventPage,
    GuardMessage::Done,
    GuardMessage::Abandon,
];

fn written() -> Vec<u8> {
    MESSAGES.iter().flat_map(GuardMessage::encode).collect()
}

#[test]
#[cfg_attr(target_endian = "big", ignore = "the messages are in the machine's byte order")]
fn released_guard_messages_are_read_and_written_the_same() {
    let released = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/released/v1/wire/guard.bin"));
    let read: Vec<_> = released.as_chunks().0.iter().map(GuardMessage::decode).collect();
    assert_eq!(read, MESSAGES.map(Some));
    assert_eq!(written(), released);
}
