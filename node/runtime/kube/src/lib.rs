//! Godwit's side of Kubernetes' API: the `MobilePod` resource, the Pod templates that can move, and a site's requests.
//!
//! Invariant: knows nothing of ledgers, peers or processes. A site holds the credentials of its own cluster only.

pub mod claims;
mod cluster;
mod credentials;
pub mod data;
mod guest_labels;
mod kubelet;
pub mod lifecycle;
mod log_filter;
mod mobile_pod;
mod network_policy;
mod node;
mod open_ports;
mod pod;
mod quantity;
mod scheduling;
mod services;
mod site_mounts;
mod stand_in;
pub mod template;
mod virtual_node;

pub use cluster::{Cluster, Error};
pub use credentials::{cluster_name, site_kubeconfig};
pub use log_filter::LogFilter;
pub use mobile_pod::{HooksSpec, MobilePod, MobilePodSpec, MobilePodStatus, SharingSpec, Step};
pub use node::{NodeState, Resources};
pub use pod::{PodName, PodPlan, PodState};
pub use scheduling::Taints;
pub use site_mounts::{MountSource, SiteMount};
pub use stand_in::{StandIn, StandInStatus};
pub use template::{Member, PodTemplate, Template};
pub use virtual_node::KeeperLease;

/// The name of the RuntimeClass and of containerd's handler.
pub const RUNTIME: &str = "godwit";

/// The name of the RuntimeClass that makes a Pod a stand-in.
pub const MOBILE_RUNTIME: &str = "godwit-mobile";

/// The name of the Node of all stand-ins, and of its Lease.
pub const VIRTUAL_NODE: &str = "godwit";

/// The label of a Pod and of a guest `MobilePod` with the container's id in the mesh.
pub const CONTAINER_LABEL: &str = "godwit.io/container";

/// The label of a guest `MobilePod` with the node that keeps its status.
pub const GUEST_LABEL: &str = "godwit.io/guest-of";
