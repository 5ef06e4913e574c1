//! An OCI runtime that restores migrating containers, and delegates everything else to runc.
//!
//! Docker takes about 350 ms to create and start a container. So the site starts it before the checkpoint exists: runc
//! creates namespaces, cgroups and mounts, a [hook](endpoint) the network, and this runtime waits inside Docker's call until the
//! site has the images. Only CRIU's restore counts towards the downtime.
//!
//! ```text
//! godwit                      docker, containerd        godwit-runtime              runc, criu
//!   |  start -------------------->|  create -------------->|  create ----------------->| holder: namespaces, cgroups
//!   |                             |<------------- anchor --|                           |
//!   |                             |  start --------------->|                           |
//!   |<------------------------------------- prepared ------|  tmpfs mounts             |
//!   |  expect(standard streams) -------------------------->|  ------------------------>| criu, idle
//!   |<------------------------------------- ready ---------|                           |
//!   |  restore(images) ----------------------------------->|  ------------------------>| restores, holds
//!   |<------------------------------------- held ----------|                           |
//!   |  release (the receipt is committed) ---------------->|  ------------------------>| runs
//!   |<------------------------------------- running -------|  runc's record names it   | the holder ends
//!   |<-- started -----------------|<-- exit 0 -------------|
//! ```
//!
//! Without Docker, conmon requests all of it in one call, `restore`, which needs no [anchor]. For Kubernetes see [`pod`].
//!
//! The container's annotation [`ANNOTATION`] names the directory in which the site listens. If the site dies, the
//! runtime waits for it: before the restore for [`AWAY`], and after it without limit, since only the site knows whether
//! the copy may run. During the restore CRIU may need pages that the site serves, so the site's death cancels the
//! restore, and the site starts it again.
//!
//! Invariant: knows nothing of ledgers and peers. Only the site's `release` lets a restored container run, never its silence.

pub mod anchor;
pub mod arguments;
pub mod baseline;
pub mod cli;
mod clock;
pub mod cni;
mod confinement;
pub mod devices;
pub mod endpoint;
pub mod external;
pub mod fence;
pub mod foreign;
pub mod holder;
mod hook;
pub mod host_programs;
mod jail;
pub mod lan;
mod likeness;
pub mod link;
pub mod masked;
pub mod member;
pub mod mounts;
mod netlink;
pub mod pod;
mod pod_process;
pub mod quota;
pub mod remount;
pub mod restore;
pub mod settings;
pub mod state;
pub mod synced;
pub mod verifier;

use std::time::Duration;

/// The container annotation with the absolute path of the handoff directory, in which the site listens on [`SOCKET`].
pub const ANNOTATION: &str = "org.godwit.handoff";

/// Stands in for [`ANNOTATION`] where Docker is older than 24 and takes no annotations: a symbolic link to the same directory, in
/// the directory of the container's `/etc/hostname`.
pub const HANDOFF_LINK: &str = "godwit-handoff";

/// The site's Unix socket in the handoff directory.
pub const SOCKET: &str = "runtime.sock";

/// A file that exists in the handoff directory while the site awaits the container. Without it, `create` is left to runc.
pub const AWAITED: &str = "entering.json";

/// A file that exists in the handoff directory if the images may never come, as for a sleeper. The engine's `start` then returns at
/// once, so that the engine does not keep the container locked, and [`COMING`] does not apply.
pub const DETACHED: &str = "detached";

/// A file that exists in the handoff directory if the images must pass the [verifier]. The site leaves it empty, and the runtime confirms by
/// writing to it: a runtime of an earlier release would ignore it.
pub const VERIFY: &str = "verify";

/// A file in the handoff directory that the runtime locks with flock(2) until the container runs or the restore has failed.
pub const LOCK: &str = "runtime.lock";

/// The subdirectory of the handoff directory with the mounts prepared for CRIU, one directory each.
pub const MOUNTS: &str = "mounts";

/// The container's namespaces in which CRIU runs at both ends, so that it neither dumps nor restores them: runc creates them, and
/// an unprivileged container cannot change them. The exception is an [`IPC`] namespace with objects, which must be dumped.
pub const NAMESPACES: [&str; 3] = ["net", "uts", IPC];

/// The namespace of System V's shared memory, semaphores and messages.
pub const IPC: &str = "ipc";

/// The cgroup namespace, in which a container sees its own cgroup as the root. CRIU runs in it only at the target: CRIU creates
/// none, so the restored container would otherwise see the host's cgroup paths.
pub const CGROUP: &str = "cgroup";

/// How long the runtime waits for an unreachable site before the restore. The engine keeps the container locked meanwhile.
pub const AWAY: Duration = Duration::from_secs(600);

/// How long the runtime waits for each command before the restore, while a live site may still be pre-copying.
pub const COMING: Duration = Duration::from_secs(3600);
