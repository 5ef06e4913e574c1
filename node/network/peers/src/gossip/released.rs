//! The gossip topics have the names that every release subscribes to.

use godwit_protocol::MeshId;

use super::{Kind, Topics};

fn written() -> Vec<u8> {
    let topics = Topics::of(&MeshId([0xee; 32]));
    format!("{}\n{}\n", topics.topic(Kind::Record).hash(), topics.topic(Kind::Capacity).hash()).into_bytes()
}

#[test]
fn the_released_topics_keep_their_names() {
    let released = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/released/v1/wire/topics.txt"));
    assert_eq!(String::from_utf8_lossy(&written()), released);
}
