//! The agreement of two sites on what a checkpoint may hold.

use serde::{Deserialize, Serialize};

/// The formats that both sites of a move support, and whether the move may damage the container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The version of the state that Godwit carries beside CRIU's images. A site of 0.4.0 refuses some moves without it.
    pub repairs: u16,
    /// The level of Godwit's patches to CRIU; 0 for an unpatched one.
    pub criu_patches: u16,
    /// Whether the container moves in spite of its [losses](super::losses).
    pub is_forced: bool,
    /// Whether the state of the container's GPUs moves by the driver's checkpoint.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_gpu_state: bool,
    /// Whether the target verifies the checkpoint, so that the source must not send one that it would refuse.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_verified: bool,
    /// Whether the target takes the images of TCP connections as [one file](crate::criu::socket_bundle).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bundles_sockets: bool,
}

impl Terms {
    /// The terms of this release with its own CRIU.
    pub const NEWEST: Self = Self::new(2, 4);

    /// The terms of this release with an unpatched CRIU.
    pub const UNPATCHED: Self = Self::new(Self::NEWEST.repairs, 0);

    /// The terms of a site, for a move that is not forced.
    #[must_use]
    pub const fn new(repairs: u16, criu_patches: u16) -> Self {
        Self {
            repairs,
            criu_patches,
            is_forced: false,
            has_gpu_state: false,
            is_verified: false,
            bundles_sockets: false,
        }
    }

    /// These terms, as far as another site supports them.
    #[must_use]
    pub fn common(self, other: Self) -> Self {
        Self {
            repairs: self.repairs.min(other.repairs),
            criu_patches: self.criu_patches.min(other.criu_patches),
            ..self
        }
    }

    /// These terms for a move that is forced, or is not.
    #[must_use]
    pub const fn forced(self, is_forced: bool) -> Self {
        Self { is_forced, ..self }
    }

    /// Whether CRIU copes with other machines: it restores without userfaultfd, dumps without the diag modules that a container does
    /// not need, and turns pointer authentication off.
    #[must_use]
    pub const fn has_machine_patches(self) -> bool {
        self.criu_patches >= 4
    }

    /// Whether both sites have Godwit's CRIU.
    #[must_use]
    pub const fn has_patches(self) -> bool {
        self.criu_patches >= 1
    }

    /// Whether the images may name a task's pages as its parent's.
    pub(crate) const fn has_forked_pages(self) -> bool {
        self.criu_patches >= 2
    }

    /// Whether CRIU dumps and restores a task that has reached its resource limits.
    pub(crate) const fn has_lowered_limits(self) -> bool {
        self.criu_patches >= 3
    }
}
