//! Samples the site's capacity and usage once a second.

pub use godwit_containers::monitor::{Error, INTERVAL, Sampler, Scope, SiteLoad, restore_host, watch};
pub use platform::platform;

/// Sums the use of NVIDIA's GPUs, checks whether their state can be checkpointed, and resumes it.
pub mod gpu {
    pub use godwit_containers::monitor::gpu::{Lacking, state};
}

/// Detects the host properties that a restore depends on: architecture, CPU features, kernel and CRIU.
pub mod platform {
    pub use godwit_containers::monitor::platform::said;
    pub use godwit_containers::monitor::platform::{criu_version, fills_memory, platform, restore_host};
}
