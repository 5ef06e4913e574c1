//! An OCI runtime that restores migrating containers, and delegates everything else to runc.
//!
//! Docker takes about 350 ms to create and start a container. So the site starts it before the checkpoint exists: runc
//! creates namespaces, cgroups and mounts, Docker the network, and this runtime waits inside Docker's call until the
//! site has the images. Only CRIU's restore counts towards the downtime.
//!
//! ```text
//! godwit                      docker, containerd        godwit-runtime              runc, criu
//!   |  start -------------------->|  create -------------->|  create ----------------->| holder: namespaces, cgroups
//!   |                             |<------------- anchor --|                           |
//!   |                             |  network, start ------>|                           |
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
//! Invariant: knows nothing of ledgers and peers. The site decides whether a container runs, and `cancel` always wins
//! over silence.

pub mod anchor;
pub mod arguments;
pub mod cli;
mod clock;
pub mod cni;
mod compat;
mod confinement;
pub mod external;
pub mod fence;
pub mod foreign;
pub mod holder;
pub mod link;
pub mod masked;
pub mod mounts;
pub mod pod;
pub mod quota;
pub mod restore;
pub mod settings;
pub mod state;

use std::time::Duration;

/// Of a container: the absolute path of the directory in which the site listens, by [`SOCKET`].
pub const ANNOTATION: &str = "org.godwit.handoff";

/// Stands in for [`ANNOTATION`] where Docker is older than 24 and takes no annotations: a symbolic link to the same directory, in
/// Docker's directory for the container.
pub const HANDOFF_LINK: &str = "godwit-handoff";

/// In the directory that the annotation names.
pub const SOCKET: &str = "runtime.sock";

/// In the same directory: there for as long as the site awaits this container. Without it `create` is runc's.
pub const AWAITED: &str = "entering.json";

/// In the same directory: a file that the runtime has locked (flock(2)) until the container runs or never will.
pub const LOCK: &str = "runtime.lock";

/// In the same directory: what is mounted until CRIU has it, one directory each.
pub const MOUNTS: &str = "mounts";

/// The container's namespaces that CRIU is run in at both ends, for what it shares with the container it leaves as it is: runc has
/// made them, and a container without privileges cannot change them. But it may have objects in [`IPC`]: then that has to travel.
pub const NAMESPACES: [&str; 3] = ["net", "uts", IPC];

/// The namespace of System V's shared memory, semaphores and messages.
pub const IPC: &str = "ipc";

/// The namespace in which a container's own cgroup is the root of all, if its engine makes one. CRIU is run in it at
/// the target alone, for it makes none: the container would find the paths of the host.
pub const CGROUP: &str = "cgroup";

/// For how long a prepared container waits for a site that is away: until then the engine has locked the container.
pub const AWAY: Duration = Duration::from_secs(600);

/// For how long it waits for its images, of which a site that is there still fetches what comes ahead.
pub const COMING: Duration = Duration::from_secs(3600);
