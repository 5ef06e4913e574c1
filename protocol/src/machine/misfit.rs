//! The reasons why a container's processes cannot continue on a machine.

use alloc::format;
use alloc::string::String;

use crate::bounded::Text;
use crate::record::bid::Reason;

/// What a machine lacks. Each text is a predicate, whose subject is the site.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Misfit {
    #[error("has another architecture")]
    Architecture,
    #[error("lacks the instruction set {0}")]
    Feature(String),
    #[error("has {0} register state, for which the container's programs have reserved no room")]
    MoreRegisters(&'static str),
    #[error("lacks the {0} register state, which the container's programs save and restore")]
    FewerRegisters(&'static str),
    #[error("has SVE vectors of {has} bytes, and the container uses {needed}")]
    VectorLength { has: u64, needed: u64 },
    #[error("has pointer authentication, and no CRIU that turns it off for the container")]
    PointerAuthentication,
    #[error("has addresses of {has} bits, and the container may use {needed}")]
    AddressSpace { has: u8, needed: u8 },
    #[error("has cgroup v{has}, and the source has cgroup v{needed}")]
    Cgroup { has: u8, needed: u8 },
    #[error("has pages of {} KiB, and the source has pages of {} KiB", has >> 10, needed >> 10)]
    PageSize { has: u32, needed: u32 },
    #[error("runs Linux {}.{}, and the container needs {}.{}", has.0, has.1, needed.0, needed.1)]
    Kernel { has: (u16, u16), needed: (u16, u16) },
    #[error("has no CRIU that works on its kernel")]
    NoCriu,
    #[error("has CRIU {}.{}, and the checkpoint needs {}.{}", has / 10_000, has / 100 % 100, needed / 10_000, needed / 100 % 100)]
    Criu { has: u32, needed: u32 },
    #[error("runs no container with a baseline, which needs x86-64, Docker or runc, and Godwit 0.4")]
    NoSupervisor,
    #[error("has no CPUID faulting")]
    NoFaulting,
    #[error("cannot dump containers")]
    NoDump,
    #[error("cannot dump the container's {kind} sockets without the kernel module {module}")]
    Diag { kind: &'static str, module: &'static str },
}

impl From<Misfit> for Reason {
    fn from(misfit: Misfit) -> Self {
        match misfit {
            Misfit::Architecture => Self::Architecture,
            Misfit::Feature(name) => Self::CpuFeature(Text::clipped(&name)),
            Misfit::Kernel { .. } => Self::Kernel,
            Misfit::NoCriu | Misfit::Criu { .. } => Self::Criu,
            other => Self::Failed(Text::clipped(&format!("it {other}"))),
        }
    }
}

/// One of the two sites of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The site that the container leaves.
    Source,
    /// The site to which it moves.
    Target,
}

/// How a container can get from one machine to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Passage {
    /// It moves with its memory, and can return so.
    LiveAndBack,
    /// It moves with its memory. The misfit of that side prevents its return.
    LiveOneWay(Side, Misfit),
    /// It cannot move with its memory.
    RestartOnly(Side, Misfit),
}

impl Passage {
    /// The cause as a sentence, with these names for the source and the target.
    #[must_use]
    pub fn cause(&self, source: &str, target: &str) -> Option<String> {
        let name = |side: &Side| if *side == Side::Source { source } else { target };
        match self {
            Self::LiveAndBack => None,
            Self::LiveOneWay(side, misfit) => Some(format!("no way back: {} {misfit}", name(side))),
            Self::RestartOnly(side, misfit) => Some(format!("{} {misfit}", name(side))),
        }
    }
}
