//! Names every public item of the releases' library crates by its released path. This module stops compiling when one is
//! lost. Nothing in it runs, and it checks names and struct literals, not signatures.

#![allow(deprecated, unused, unused_qualifications, irrefutable_let_patterns, clippy::all)]

/// Stands for an argument of any type.
fn any<T>() -> T {
    unreachable!("only type-checked")
}

/// Imports the items of one module, and names the members of each type. The members of traits are listed under `()`.
macro_rules! module {
    ($import:item $($type:ty { $($group:ident $names:tt)* })*) => {
        const _: () = {
            use crate::paths::any;
            $import
            $(const _: () = {
                type T = $type;
                fn members() {
                    $($group! $names;)*
                }
            };)*
        };
    };
}

macro_rules! fields {
    ($($field:tt)*) => { let T { $($field: _,)* .. } = any::<&T>(); };
}

/// All fields of a struct that a program must build. A new field would break such a program.
macro_rules! literal {
    ($($field:tt)*) => { let _ = T { $($field: any(),)* }; };
}

macro_rules! variants {
    ($($variant:ident $({ $($field:tt)* })?)*) => { $(if let T::$variant { $($($field: _,)*)? .. } = any::<&T>() {})* };
}

/// Methods and associated constants.
macro_rules! methods {
    ($($method:ident)*) => { $(let _ = T::$method;)* };
}

/// Generic methods, which need arguments to infer their types from.
macro_rules! calls {
    ($($call:expr;)*) => { $(let _ = $call;)* };
}

/// The associated types of a trait, then its methods and constants.
macro_rules! of_trait {
    ($trait:ident: [$($type:ident)*] $($method:ident)*) => {
        fn of_trait<I: $trait>() {
            $(let _: &I::$type = any();)*
            $(let _ = I::$method;)*
        }
    };
}

/// A released constant is the bound in the type of a released field.
fn links(chain: godwit_ledger::lineage::ValidatorChain) {
    let _: godwit_protocol::bounded::List<_, { godwit_ledger::lineage::MAX_LINKS }> = chain.links;
}

mod v1 {
    mod checkpoint;
    mod layer;
    mod ledger;
    mod net;
    mod node;
    mod node_runtime;
    mod oci;
    mod protocol;
    mod sim;
    mod tests;
}

mod v2 {
    mod access;
    mod checkpoint;
    mod client;
    mod deadline;
    mod dns;
    mod forecast;
    mod kube;
    mod layer;
    mod ledger;
    mod net;
    mod node;
    mod node_runtime;
    mod oci;
    mod pack;
    mod protocol;
    mod signals;
    mod sim;
    mod tests;
}

mod v3 {
    mod access;
    mod checkpoint;
    mod client;
    mod deadline;
    mod disk;
    mod dns;
    mod file;
    mod forecast;
    mod kube;
    mod layer;
    mod ledger;
    mod net;
    mod node;
    mod node_runtime;
    mod oci;
    mod pack;
    mod protocol;
    mod signals;
    mod sim;
    mod tests;
}

mod v4 {
    mod access;
    mod checkpoint;
    mod client;
    mod compress;
    mod deadline;
    mod disk;
    mod dns;
    mod file;
    mod forecast;
    mod kube;
    mod layer;
    mod ledger;
    mod net;
    mod node;
    mod node_runtime;
    mod oci;
    mod pack;
    mod protocol;
    mod signals;
    mod sim;
    mod tests;
}
