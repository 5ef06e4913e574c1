//! The public paths of `godwit_dns` at 78b6a515. Generated; do not edit.

module! {
    use godwit_dns::{Names, PORT, Server, name_servers};
    () { of_trait(Names: [] admits resolve is_own name_at upstream) }
    Server { methods(bind) calls({ fn run(names: impl Names) { T::run(any(), names); } };) }
}
