//! Runs and migrates containers on this site, with Docker, runc or the kubelet of a Kubernetes node.

pub use godwit_containers::{
    Answer, BadSpec, Check, Deploy, Deployed, Description, Error, ErrorKind, Filled, Frozen, Layered, ListedContainer,
    LogLine, LogStream, Logs, Movability, NamedImage, NextHop, Port, Protocol, Range, Resumed, Spec, State, Usage,
    is_volume,
};

pub use crate::compat::runtime::*;

/// Settings of the runtime: which engine, its directories, and the mesh's network.
pub mod config {
    pub use godwit_containers::config::{Config, EngineKind, KubernetesSettings};
}

/// Manages the mesh's containers on this site, over any `Engine`: their lifecycle, both sides of a migration, and
/// their routes.
pub mod containers {
    pub use godwit_containers::containers::{Config, Containers};
}

/// The checks of `godwit doctor`: what a host needs to migrate containers, with a remedy for each failure.
pub mod doctor {
    pub use godwit_containers::doctor::{Check, checks, lacks_live_restore};
}

/// The `Engine` trait: the operations that differ between Docker, runc and Kubernetes.
pub mod engine {
    pub use godwit_containers::engine::{Container, Engine, Starting, UsageCounters, without_mptcp};

    pub use crate::compat::engine::*;

    /// The Docker engine, driven through its HTTP API.
    pub mod docker {
        pub use godwit_containers::engine::docker::{
            DockerRuntime, LABEL_CONTAINER, LABEL_MESH, LABEL_SPEC, RUNTIME, Store,
        };

        /// Edits Docker's `daemon.json` to register our OCI runtime and enable `live-restore`, and makes Docker reload it.
        pub mod daemon_config {
            pub use godwit_containers::engine::docker::daemon_config::{
                DAEMON_FILE, PROGRAM, Registered, program, register,
            };
        }
    }

    /// The engine of a Kubernetes node: the kubelet and containerd run each container in a bare Pod.
    pub mod kubernetes {
        pub use godwit_containers::engine::kubernetes::Kubernetes;

        /// Finds a node's containerd, and adds Godwit's runtime handler and CNI plugin to it, or removes them.
        pub mod containerd {
            pub use godwit_containers::engine::kubernetes::containerd::{Changed, Containerd, is_node};
        }
    }

    /// The engine without a daemon: runc runs each container, and one conmon process monitors it.
    pub mod runc {
        pub use godwit_containers::engine::runc::Runc;

        /// Networking of the runc engine: the mesh's bridge, a veth pair for each container, and DNAT for its published
        /// ports.
        pub mod network {
            pub use godwit_containers::engine::runc::network::{open, plug, unplug};
        }
    }
}

/// Runs a process in a container with `runc exec`, which works below both engines.
pub mod exec {
    pub use godwit_containers::exec::{ExecProcess, ExecSession, ExecSpec, Terminal};
}

/// The format in which images are transferred between engines: a directory of files, each named by its SHA-256
/// digest.
pub mod image {
    pub use godwit_containers::image::{check, lacking, layer_id, layers, pack, plain, unpack};

    /// Parses OCI image manifests and indexes, and Docker's equivalents.
    pub mod manifest {
        pub use godwit_containers::image::manifest::{BYTES_MAX, Blob, Listed, Manifest, follow};
    }
}

/// Connects to the container engine on first use, because it may start after the site, or be restarted.
pub mod lazy {
    pub use godwit_containers::lazy::LazyRuntime;
}

/// Parses and follows containers' log files in both engines' formats, so that a log can migrate between them.
pub mod logs {
    pub use godwit_containers::logs::{Follower, Logged, remove};

    /// Writes log lines from another site into the local engine's log, and waits until the engine has stored them.
    pub mod output {
        pub use godwit_containers::logs::output::Output;
    }

    /// Transfers a container's log to its target.
    pub mod transfer {
        pub use godwit_containers::logs::transfer::{
            LiveImport, Replay, Settling, begin_again, is_begun, is_settled, keep, send,
        };
    }
}

/// Dump and restore with CRIU, file synchronisation, and warm copies.
pub mod migration {

    /// Dumps a container's processes with CRIU and keeps them frozen, serves their memory in place, and finally resumes
    /// or kills them.
    pub mod dump {
        pub use godwit_containers::migration::dump::{
            BriefDump, PreparedDump, dismiss, is_held, kill, output_pipes, pack_prefetch, resume, serve_pages,
            start_precopy,
        };
    }

    /// Synchronises a container's writable layer and volumes, each as a tree of its own.
    pub mod file_sync {
        pub use godwit_containers::migration::file_sync::{
            FinalSync, Incoming, Outgoing, Settling, SyncRoot, Syncing, apply, follow_log,
        };
    }

    /// Commands for the helper processes: the holder of a dump and the guard of missing pages, which outlive the site's
    /// process, and the allocator of tmpfs pages.
    pub mod helpers {
        pub use godwit_containers::migration::helpers::{GUARD, HOLD, guard, hold};
    }

    /// Finds the reasons why a container would lose something in a migration, before it is frozen: kernel objects that
    /// cannot be restored, processes from `docker exec`, copy-on-write memory that would exceed the limit, and changes
    /// to its own network.
    pub mod preflight {
        pub use godwit_containers::migration::preflight::{
            await_no_foreign_processes, await_obstacles, refuse_obstacles,
        };
    }

    /// Identifies a container's init process, and reads the open descriptors of its process tree from `/proc`.
    pub mod process {
        pub use godwit_containers::migration::process::Init;
    }

    /// Drives a restore through our OCI runtime: the prepared container waits for its checkpoint, is restored and held,
    /// is released, and receives its missing pages by post-copy.
    pub mod restore {
        pub use godwit_containers::migration::restore::{PendingRestore, SourceEvent};
    }

    /// A container's checkpoint in a pack: for a standby, or for a backup.
    pub mod saved {
        pub use godwit_containers::migration::saved::{Saved, Saver, Unpacked};
    }

    /// Stores the site's warm copies, each under its container's id.
    pub mod warm {
        pub use godwit_containers::migration::warm::{WarmStore, WarmUsage};
    }

    /// The work directory of one container's handoff, on tmpfs: its sockets, CRIU's logs and marker files.
    pub mod work_dir {
        pub use godwit_containers::migration::work_dir::WorkDir;
    }
}

/// Routes packets for the mesh's containers.
pub mod network {
    pub use godwit_containers::network::{BRIDGE, NextHop, Range, Routes, is_neighbour, mac};

    pub use crate::compat::network::*;

    /// A TUN device for packets to and from sites that are not on a directly connected network.
    pub mod tunnel {
        pub use godwit_containers::network::tunnel::{Entrance, Tunnel};
    }
}

/// The operations that a site needs from its container engine, one trait for each subject.
pub mod traits {
    pub use godwit_containers::traits::{
        ContainerRuntime, ImageOps, LifecycleOps, MigrationOps, NetworkOps, ProtectionOps, StateOps,
    };
    pub use godwit_containers::traits::{ExitDetails, ExitOrigin, GroupStep, MemberPaths};
}
