//! Public paths of the first release. Each submodule is re-exported by the module that had these names.

pub mod root {
    pub use crate::light::bundle;
    pub use crate::merkle as proof;

    pub mod attested {
        pub use crate::light::certified_record::{CertifiedRecord as Attested, *};
    }

    pub mod lineage {
        pub use crate::light::validator_chain::{ValidatorChain as Lineage, *};
    }
}

pub mod block {
    pub use godwit_protocol::version::FIRST_RULES as RULES;
}
