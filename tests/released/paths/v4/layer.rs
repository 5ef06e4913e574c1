//! The public paths of `godwit_layer` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_layer::{Allocate, Attributes, Base, CHUNK, ChunkCache, Content, Device, Entry, Extent, Form, Kind,
        LayerError, LayerPath, Limits, Moment, NotInside, Receiver, Round, Scanned, Scanner, Sender, Sent, Session,
        SessionError, Tree, TreeSaver, Xattr, changes, saved_changes, scan, testing};
    () { of_trait(Allocate: [] allocate) }
    Attributes { fields(mode uid gid mtime mtime_ns xattrs) }
    ChunkCache { methods(collect bytes) }
    Content { fields(size extents chunks) }
    Device { fields(major minor) }
    Entry { fields(path kind attributes) }
    Extent { literal(offset length) }
    Form { variants(Overlay Plain) }
    Kind { variants(Directory{opaque} File{0} Symlink{0} Fifo Char{0} Block{0} Whiteout Link{0}) methods(has_attributes)
        }
    LayerError { variants(Io{what path source} Refers{path attribute} Escapes{0} TooLarge{path limit} TooMany{0}
        Malformed{path what} Changed{0} NoRoom{0} Full{0}) }
    LayerPath { methods(ROOT is_root bytes as_path name parent is_in join) }
    Limits { literal(entries content data reserve extents quiet) }
    Moment { variants(Running Stopped) }
    Receiver { methods(open reuse allocate_by mount sync) calls(T::greet::<std::io::Empty, std::io::Sink>(any(), any(),
        any()); T::round::<std::io::Empty, std::io::Sink>(any(), any()); T::apply(any(), std::io::empty());) }
    Round { fields(bytes lacking) }
    Scanned { fields(tree files_read bytes_read) }
    Scanner { methods(open shown_as scan) }
    Sender<std::io::Empty, std::io::Sink> { methods(open round base) }
    Sent { fields(changes chunks bytes lacking) }
    SessionError { variants(Lost{0} Greeting{0} Broken{0} Damaged Wrong{path chunk} Layer{0}) }
    Tree { methods(entries data root check) }
    TreeSaver { methods(open round finish) }
    Xattr { fields(name value) }
}
module! {
    use godwit_layer::testing::{sealed};
}
