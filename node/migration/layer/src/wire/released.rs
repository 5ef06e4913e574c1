//! The frames of a layer transfer have the bytes that every release sends.

use godwit_protocol::Hash;

use super::{ChunkIndex, FromSource, FromTarget, GREETING, SourceFrame};
use crate::pages::Pages;
use crate::{Attributes, Content, Device, Entry, Extent, Kind, LayerPath, Tree, Xattr};

const PLACE: ChunkIndex = ChunkIndex { entry: 1, chunk: 2 };

fn path(name: &str) -> LayerPath {
    name.as_bytes().to_vec().try_into().expect("a plain name")
}

fn entries() -> Vec<Entry> {
    let content =
        Content { size: 9000, extents: vec![Extent { offset: 4096, length: 3 }], chunks: vec![Hash([1; 32])] };
    let kinds = [
        ("", Kind::Directory { opaque: false }),
        ("a", Kind::Directory { opaque: true }),
        ("b", Kind::File(content)),
        ("c", Kind::Symlink(b"../b".to_vec())),
        ("d", Kind::Fifo),
        ("e", Kind::Char(Device { major: 1, minor: 3 })),
        ("f", Kind::Block(Device { major: 7, minor: 2 })),
        ("g", Kind::Whiteout),
        ("h", Kind::Link(path("b"))),
    ];
    let xattrs = vec![Xattr { name: b"user.name".to_vec(), value: b"value".to_vec() }];
    let attributes = Attributes { mode: 0o640, uid: 10, gid: 20, mtime: -30, mtime_ns: 40, xattrs };
    kinds.into_iter().map(|(name, kind)| Entry { path: path(name), kind, attributes: attributes.clone() }).collect()
}

fn from_source() -> [SourceFrame; 5] {
    let root = Tree::from_iter(entries()).root();
    [
        SourceFrame::Says(FromSource::Round { on_yours: true }),
        SourceFrame::Says(FromSource::Changes { gone: vec![path("old/file")], new: entries() }),
        SourceFrame::Says(FromSource::End(root)),
        SourceFrame::Chunk(PLACE, Pages::ALL, b"abc".to_vec()),
        SourceFrame::Unreadable(PLACE),
    ]
}

fn from_target() -> [FromTarget; 3] {
    [FromTarget::Have(Hash([2; 32])), FromTarget::Want(vec![PLACE]), FromTarget::Staged { lacking: 300 }]
}

/// The greeting, the source's frames, then the target's.
fn written() -> Vec<u8> {
    let mut bytes = GREETING.to_vec();
    for frame in from_source() {
        let wrote = match frame {
            SourceFrame::Says(message) => message.write(&mut bytes),
            SourceFrame::Chunk(place, pages, data) => place.answer(&mut bytes, pages, &data).map(drop),
            SourceFrame::Unreadable(place) => place.refuse(&mut bytes),
        };
        wrote.expect("memory for a frame");
    }
    from_target().iter().for_each(|message| message.write(&mut bytes).expect("memory for a frame"));
    bytes
}

#[test]
fn released_frames_are_read_and_written_the_same() {
    let released = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/released/v1/wire/layer.bin"));
    let stream = &mut released.as_slice();
    super::greeted(stream).unwrap();
    for frame in from_source() {
        assert_eq!(SourceFrame::read(stream).unwrap(), frame);
    }
    for message in from_target() {
        assert_eq!(FromTarget::read(stream).unwrap(), message);
    }
    assert_eq!(written(), released);
}
