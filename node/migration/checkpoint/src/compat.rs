//! Public paths of the first release. Each submodule is re-exported by the module that had these names.

pub mod pages {
    pub use crate::pages::RespawnGuard as Regard;

    pub mod along {
        pub use crate::pages::prefetch::{PrefetchError as AlongError, pack, unpack};
    }
}

pub mod image {
    pub use crate::pages::image::PageLocation as Whereabouts;
}
