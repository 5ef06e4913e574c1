//! Public paths of the first release. Each submodule is re-exported by the module that had these names.

pub mod root {
    pub use crate::storage::{genesis, journal, key, rebuild};

    pub mod run {
        pub use crate::clock::now;
        pub use crate::daemon::{is_loss, observer as follow, run};
        pub use crate::storage::layout::{LEDGER, WAL};
    }
}

pub mod api {
    pub use crate::api::request::{ApiRequest, ApiRequest as Ask, Reply};
    pub use crate::api::{ApiProblem as Fault, auth as token};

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
        use godwit_ledger::audit::{Checkpoint, Progress, Stored};

        pub use crate::cli::checks::check::{CheckResult as Check, Verdict};
        pub use crate::cli::checks::engine::{engine_checks, register_runtime};
        pub use crate::cli::commands::audit::{AuditSummary as Verified, Audited, per_second};
        pub use crate::cli::commands::follow::follow_ledger as follow;
        pub use crate::cli::commands::proof::summary;
        pub use crate::cli::commands::run::run_daemon as run;
        pub use crate::cli::ledger_source::archive;

        pub fn judge<B, E>(
            genesis: &godwit_ledger::genesis::Genesis,
            checkpoint: Option<Checkpoint>,
            blocks: impl IntoIterator<Item = Result<B, E>>,
            progress: &mut dyn FnMut(Progress, std::time::Duration),
        ) -> Audited
        where
            B: Into<Stored>,
            E: Into<Box<dyn std::error::Error + Send + Sync>>,
        {
            crate::cli::commands::audit::audit_blocks(&genesis.clone().into(), checkpoint, blocks, progress)
        }
    }
}

pub mod runtime {
    pub use super::runtime_trait::Runtime;
    pub use crate::runtime::engine::docker::daemon_config as register;
    pub use crate::runtime::engine::{docker, runc};
    pub use crate::runtime::image::manifest;
    pub use crate::runtime::migration::helpers as helper;
    pub use crate::runtime::network::tunnel;
    pub use crate::runtime::{ErrorKind as Cause, ListedContainer as Found, NextHop as Way};

    pub mod arrive {
        pub use crate::runtime::migration::restore::{PendingRestore as Arrival, SourceEvent as News};
    }

    pub mod depart {
        use godwit_checkpoint::criu::Tree;
        use godwit_checkpoint::inventory::Databases;
        use godwit_containers::migration::preflight::{await_transient, own_obstacles, refuse};

        use crate::runtime::ErrorKind;
        pub use crate::runtime::migration::dump::{
            PreparedDump as Departure, dismiss, is_held, kill as end, output_pipes as output, pack_prefetch as along,
            resume as let_go, serve_pages as pages, start_precopy as ahead,
        };
        pub use crate::runtime::migration::preflight::await_no_foreign_processes as alone;
        pub use crate::runtime::migration::process::Init;

        pub type Known = std::collections::BTreeSet<(u64, u64)>;

        pub fn can_leave(init: Init, memory: godwit_protocol::Bytes) -> Result<Known, ErrorKind> {
            alone(init)?;
            refuse(await_transient(|| own_obstacles(init, memory, &mut Databases::default()))?).map(|()| Known::new())
        }

        pub fn databases(init: Init, _: &mut Known) -> Result<(), ErrorKind> {
            Ok(Databases::default().find(&Tree::of(init.pid)?)?)
        }
    }

    pub mod files {
        pub use crate::runtime::migration::file_sync::{FinalSync as Still, SyncRoot as Place, *};
    }

    pub mod place {
        pub use crate::runtime::migration::work_dir::WorkDir as Place;
    }

    pub mod replay {
        pub use crate::runtime::logs::output::Output;
        pub use crate::runtime::logs::transfer::{LiveImport as Ahead, *};
    }

    pub mod late {
        pub use crate::runtime::config::EngineKind as Choice;
        pub use crate::runtime::lazy::LazyRuntime as Late;
    }
}

pub mod engine {
    pub use crate::runtime::engine::UsageCounters as Busy;
}

pub mod network {
    pub use crate::runtime::network::NextHop as Way;
}

/// The one trait that held all operations. Programs may still implement it, and call it on any `ContainerRuntime`.
mod runtime_trait {
    use std::os::unix::net::UnixStream;
    use std::path::PathBuf;

    use futures::future::BoxFuture;
    use godwit_protocol::container::Mode;
    use godwit_protocol::{Address, ContainerId, ImageId, Millis};

    use crate::runtime::traits::{ContainerRuntime, ImageOps, LifecycleOps, MigrationOps, NetworkOps, StateOps};
    use crate::runtime::{
        Answer, Check, Deploy, Deployed, Description, Filled, Frozen, Layered, ListedContainer, LogStream, Logs,
        NextHop, Resumed, Spec, State, Usage,
    };

    macro_rules! runtime {
        ($($old:ident($($argument:ident: $kind:ty),*) -> $answer:ty = $new:path;)*) => {
            pub trait Runtime: Send + Sync + std::fmt::Debug {
                $(fn $old(&self, $($argument: $kind),*) -> Answer<'_, $answer>;)*

                fn checks(&self) -> BoxFuture<'_, Vec<Check>>;
            }

            impl<T: ContainerRuntime> Runtime for T {
                $(fn $old(&self, $($argument: $kind),*) -> Answer<'_, $answer> {
                    $new(self, $($argument),*)
                })*

                fn checks(&self) -> BoxFuture<'_, Vec<Check>> {
                    LifecycleOps::checks(self)
                }
            }
        };
    }

    runtime! {
        deploy(deploy: Deploy) -> Deployed = LifecycleOps::deploy;
        list() -> Vec<ListedContainer> = LifecycleOps::list;
        state(container: ContainerId) -> State = StateOps::state;
        start(container: ContainerId) -> () = LifecycleOps::start;
        stop(container: ContainerId) -> () = LifecycleOps::stop;
        remove(container: ContainerId) -> () = LifecycleOps::remove;
        logs(container: ContainerId, logs: Logs) -> LogStream = LifecycleOps::logs;
        usage() -> Vec<Usage> = LifecycleOps::usage;
        describe(container: ContainerId, dir: PathBuf) -> Description = MigrationOps::describe;
        image_present(image: ImageId) -> bool = ImageOps::image_present;
        images() -> Vec<Layered> = ImageOps::images;
        save_image(image: ImageId, dir: PathBuf) -> () = ImageOps::save_image;
        load_image(image: ImageId, dir: PathBuf) -> () = ImageOps::load_image;
        add_image(archive: PathBuf, name: Option<String>) -> (ImageId, Vec<String>) = ImageOps::add_image;
        prepare(container: ContainerId, dir: PathBuf, files: PathBuf) -> Spec = MigrationOps::prepare;
        files(container: ContainerId) -> UnixStream = MigrationOps::files;
        freeze(container: ContainerId, dir: PathBuf) -> Frozen = MigrationOps::freeze;
        ahead(container: ContainerId, mode: Mode) -> UnixStream = MigrationOps::send_precopy;
        left(container: ContainerId) -> Option<Millis> = MigrationOps::precopy_remaining;
        receive(container: ContainerId, source: PathBuf) -> () = MigrationOps::receive_precopy;
        pages(container: ContainerId) -> UnixStream = MigrationOps::pages;
        restore(container: ContainerId, dir: PathBuf, pages: PathBuf) -> () = MigrationOps::restore;
        resume(container: ContainerId, dir: PathBuf, pages: PathBuf) -> Resumed = MigrationOps::resume;
        fill(container: ContainerId, dir: PathBuf, pages: PathBuf) -> Filled = MigrationOps::await_postcopy;
        thaw(container: ContainerId) -> Resumed = MigrationOps::thaw;
        discard(container: ContainerId, elsewhere: bool) -> () = MigrationOps::discard;
        release(container: ContainerId) -> () = MigrationOps::release;
        route(address: Address, way: NextHop) -> () = NetworkOps::route;
    }
}
