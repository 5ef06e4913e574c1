//! The public paths of `godwit_dns` at bf16ee0. Generated; do not edit.

module! {
    use godwit_dns::{Names, PORT, Server, name_servers};
    () { of_trait(Names: [] admits resolve upstream) }
    Server { methods(bind) calls({ fn run(names: impl Names) { T::run(any(), names); } };) }
}
