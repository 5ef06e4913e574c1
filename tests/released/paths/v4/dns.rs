//! The public paths of `godwit_dns` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_dns::{Names, PORT, Server, name_servers};
    () { of_trait(Names: [] admits resolve is_own name_at forwards_for upstream) }
    Server { methods(bind) calls({ fn run(names: impl Names) { T::run(any(), names); } };) }
}
