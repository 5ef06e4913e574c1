//! Public paths of the first release. Each submodule is re-exported by the module that had these names.

pub mod root {
    pub use crate::storage::{genesis, journal, key, rebuild};

    /// The event loop: see [`crate::daemon`].
    pub mod run {
        pub use crate::clock::now;
        pub use crate::daemon::{is_loss, observer as follow, run};
        pub use crate::storage::layout::{LEDGER, WAL};
    }
}

pub mod api {
    pub use crate::api::{auth as token, request as site};

    /// The API's errors: see [`crate::api::error`].
    pub mod fault {
        pub use crate::api::error::*;
        pub use crate::error::chain;
    }
}

pub mod runtime {
    pub use crate::runtime::engine::docker::daemon_config as register;
    pub use crate::runtime::engine::{docker, runc};
    pub use crate::runtime::image::manifest;
    pub use crate::runtime::lazy as late;
    pub use crate::runtime::logs::transfer as replay;
    pub use crate::runtime::migration::{
        dump as depart, file_sync as files, helpers as helper, restore as arrive, work_dir as place,
    };
    pub use crate::runtime::network::tunnel;
}
