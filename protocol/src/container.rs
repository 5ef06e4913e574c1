//! A container's kind, migration mode, resource profile, image and platform requirements.

use alloc::format;
use alloc::string::ToString;

use serde::{Deserialize, Serialize};

use crate::bounded::{List, Text};
use crate::id::ImageId;
use crate::units::{Bytes, MilliCpu, Millis};

/// Layers of an image: engines stack no more, as overlayfs takes 128 directories.
pub const MAX_LAYERS: usize = 128;

/// Appends `-suffix` to a container's name, and shortens the name if necessary.
#[must_use]
pub fn with_suffix(name: &Text<63>, suffix: &str) -> Text<63> {
    let mut name = name.to_string();
    while name.len() + 1 + suffix.len() > 63 && name.pop().is_some() {}
    Text::clipped(&format!("{name}-{suffix}"))
}

/// A container's kind: stateful, if its state must migrate with it, or stateless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// Only its volumes need to survive: it is stopped here and started there.
    Stateless,
    /// Memory and writable layer move.
    Stateful,
}

/// The migration mode, which decides when a container's memory is transferred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// Stopped at the source, started anew at the target.
    Restart,
    /// Its memory is copied while it stands, and it resumes when all of it is there.
    StopAndCopy,
    /// Memory is copied while it runs, what has changed since while it stands: it resumes when all of it is there.
    #[default]
    PreCopy,
    /// It resumes at once and its memory follows.
    PostCopy,
    /// As pre-copy, and what changed last follows as in post-copy.
    Hybrid,
}

impl Mode {
    /// Whether memory travels while the container runs at its source.
    #[must_use]
    pub const fn uses_precopy(self) -> bool {
        matches!(self, Self::PreCopy | Self::Hybrid)
    }

    /// Whether the container lacks nothing when it changes its owner: from then on nothing depends on its source.
    #[must_use]
    pub const fn completes_before_resume(self) -> bool {
        matches!(self, Self::StopAndCopy | Self::PreCopy)
    }

    /// Whether the container runs at its new site before all of its memory is there.
    #[must_use]
    pub const fn uses_postcopy(self) -> bool {
        matches!(self, Self::PostCopy | Self::Hybrid)
    }

    /// As people and configurations write it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Restart => "restart",
            Self::StopAndCopy => "stop-and-copy",
            Self::PreCopy => "pre-copy",
            Self::PostCopy => "post-copy",
            Self::Hybrid => "hybrid",
        }
    }
}

impl core::fmt::Display for Mode {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(self.name())
    }
}

/// A container's resource demands and migration limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Profile {
    /// Processor time it may use; 0 for no limit.
    pub cpu: MilliCpu,
    /// Memory it may use; 0 for no limit.
    pub memory: Bytes,
    /// GPUs it needs.
    pub gpu: u16,
    /// Whether its state moves.
    pub kind: Kind,
    /// How its state moves.
    pub mode: Mode,
    /// The longest delay its users tolerate; of the containers on a full site the most tolerant leaves first.
    pub max_delay_ms: Millis,
    /// The longest standstill in a move; a site that predicts a longer one does not take it. 0: any.
    pub max_downtime_ms: Millis,
    /// For how long after a move it may depend on its source; an operator is told when it is longer. 0: any.
    pub max_dependency_ms: Millis,
}

/// An image's digest, and the reference by which it was requested.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Image {
    /// SHA-256 of its configuration.
    pub id: ImageId,
    /// The reference it was deployed by, for people.
    pub reference: Text<255>,
}

/// The platform requirements for restoring a container's checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Needs {
    /// The machine architecture, as `uname -m` says it.
    pub architecture: Text<16>,
    /// CPU features (flags of `/proc/cpuinfo`) that the container may have come to rely on.
    pub cpu_features: List<Text<24>, MAX_CPU_FEATURES>,
    /// Lowest kernel as (major, minor).
    pub kernel: (u16, u16),
    /// Lowest CRIU version as major * 10,000 + minor * 100 + patch; 0 if no checkpoint is restored.
    pub criu: u32,
    /// The image.
    pub image: ImageId,
}

impl Needs {
    /// These needs for a move without a checkpoint, which asks only for an architecture.
    pub(crate) fn for_files(self) -> Self {
        Self { cpu_features: List::default(), kernel: (0, 0), criu: 0, ..self }
    }

    pub(crate) fn is_for_files(&self) -> bool {
        self.kernel == (0, 0) && self.criu == 0
    }
}

/// Linux names some 250 x86 flags today.
pub const MAX_CPU_FEATURES: usize = 512;
