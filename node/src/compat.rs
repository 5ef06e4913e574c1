//! Public paths of the first release. Each submodule is re-exported by the module that had these names.
#![allow(missing_docs)] // hidden from the documentation

pub mod root {
    pub use crate::storage::{genesis, journal, key, rebuild};

    pub mod run {
        pub use crate::clock::now;
        pub use crate::daemon::{is_loss, observer as follow, run};
        pub use crate::storage::layout::{LEDGER, WAL};
    }
}

pub mod api {
    pub use crate::api::{ApiProblem as Fault, ApiRequest as Ask, auth as token};

    pub mod fault {
        pub use crate::api::error::{ApiProblem as Fault, *};
        pub use crate::error::chain;
    }

    pub mod site {
        pub use crate::api::request::{ApiRequest as Ask, *};
    }
}

pub mod chunks_wire {
    pub use crate::chunks::wire::ChunkIndex as Place;
}

pub mod cli {
    pub use crate::cli::CliError as Failure;

    pub mod seam {
        pub use crate::cli::commands::audit::{AuditSummary as Verified, Audited, audit_blocks as judge, per_second};
        pub use crate::cli::commands::doctor::check::{CheckResult as Check, Verdict};
        pub use crate::cli::commands::doctor::engine::{engine_checks, register_runtime};
        pub use crate::cli::commands::follow::follow_ledger as follow;
        pub use crate::cli::commands::proof::summary;
        pub use crate::cli::commands::run::run_daemon as run;
        pub use crate::cli::ledger_source::archive;
    }
}

pub mod runtime {
    pub use crate::runtime::engine::docker::daemon_config as register;
    pub use crate::runtime::engine::{docker, runc};
    pub use crate::runtime::image::manifest;
    pub use crate::runtime::migration::{file_sync as files, helpers as helper, restore as arrive, work_dir as place};
    pub use crate::runtime::network::tunnel;
    pub use crate::runtime::{ErrorKind as Cause, ListedContainer as Found, NextHop as Way};

    pub mod depart {
        pub use crate::runtime::migration::dump::*;
        pub use crate::runtime::migration::preflight::*;
        pub use crate::runtime::migration::process::Init;
    }

    pub mod replay {
        pub use crate::runtime::logs::output::Output;
        pub use crate::runtime::logs::transfer::*;
    }

    pub mod late {
        pub use crate::runtime::config::EngineKind as Choice;
        pub use crate::runtime::lazy::LazyRuntime as Late;
    }
}

pub mod network {
    pub use crate::runtime::network::NextHop as Way;
}
