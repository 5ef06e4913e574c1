//! The public paths of `godwit_pack` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_pack::{Head, Id, Node, Sender, Store, corrupt, read_directory, write_directory};
    Head { fields(root statement) methods(read) }
    Node { fields(label children) }
    Sender { methods(new begin has sent defer data node flush commit) }
    Store { methods(open head data node expanded_size) calls(T::receive(any(), std::io::empty(), std::io::sink(), |_, _|
        any(), |_| ()); T::receive_and_inspect(any(), std::io::empty(), std::io::sink(), |_, _| any(), |_| any());) }
}
