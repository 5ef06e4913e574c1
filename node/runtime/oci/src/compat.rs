//! Public paths of the first release. Each submodule is re-exported by the module that had these names.

pub mod arguments {
    pub use crate::arguments::{CreateArgs as Asked, StartArgs as Made};
}

pub mod external {
    pub use crate::external::ContainerView as Seen;
}

pub mod link {
    pub use crate::link::{RuntimeStatus as Said, SiteCommand as Order};
}
