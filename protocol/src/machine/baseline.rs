//! Baselines: the fixed x86-64 processor and kernel that a supervisor shows to a container in place of its host's.

use alloc::format;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::features::X86_64;
use super::{CpuFeatures, Machine, Misfit, Passage, ProcessNeeds};

/// The instruction sets of the level x86-64-v2 (System V psABI for x86-64, table 3.1).
#[rustfmt::skip]
const V2: [&str; 15] = [
    "fpu", "cx8", "cmov", "clflush", "mmx", "fxsr", "sse", "sse2", "cx16", "lahf_lm", "popcnt", "pni", "sse4_1", "sse4_2", "ssse3",
];

/// The instruction sets that x86-64-v3 adds, with AES and PCLMUL, without which TLS is several times slower.
const V3: [&str; 11] = ["avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "abm", "movbe", "xsave", "aes", "pclmulqdq"];

/// The kernel of both levels.
const LEVEL_KERNEL: (u16, u16) = (6, 1);

/// The beginnings of the names that no baseline has. Their register state has another layout on each vendor's processors, or they
/// tell a program the host's layout, or CPUID alone does not announce them.
const NEVER_SHOWN: [&str; 10] =
    ["avx512", "avx10", "amx", "apx", "ospke", "lwp", "xsaveopt", "xsavec", "xgetbv1", "fsgsbase"];

/// The instruction sets and the kernel that a supervised container is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Baseline {
    features: CpuFeatures,
    kernel: (u16, u16),
}

/// A site's support for baselines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Masking {
    /// It runs no supervisor.
    Unsupported,
    /// It keeps the supervisor of a container that arrives, but CPUID shows its own processor.
    NoFaulting,
    /// Its processor traps CPUID.
    Faulting,
    /// For tests: only a CPUID that follows `hlt` traps.
    Imitated,
}

impl Masking {
    /// Whether the site hides its processor from a supervised container.
    pub(super) const fn hides_host(self) -> bool {
        matches!(self, Self::Faulting | Self::Imitated)
    }
}

/// How much of their hosts supervised processes can have seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Exposure {
    /// Only the baseline.
    Masked,
    /// A host's processor, for lack of CPUID faulting or through a 32-bit program.
    Exposed,
    /// Every host's processor, because some members of their group have no baseline.
    Mixed,
}

/// A site's instructions for a container's supervisor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SupervisorPlan {
    /// The needs with which the processes start or arrive. They name the baseline.
    pub needs: ProcessNeeds,
    /// The site's support.
    pub masking: Masking,
}

impl Baseline {
    /// The level x86-64-v2, with Linux 6.1.
    #[must_use]
    pub fn v2() -> Self {
        Self { features: CpuFeatures::select(X86_64, |name| V2.contains(&name)), kernel: LEVEL_KERNEL }
    }

    /// The level x86-64-v3 with AES and PCLMUL, and Linux 6.1.
    #[must_use]
    pub fn v3() -> Self {
        Self {
            features: Self::v2().features.union(CpuFeatures::select(X86_64, |name| V3.contains(&name))),
            ..Self::v2()
        }
    }

    /// The richest baseline that a machine shares with those `others` that can take a supervised container.
    #[must_use]
    pub fn shared_by<'a>(own: &'a Machine, others: impl IntoIterator<Item = &'a Machine>) -> Self {
        let features = CpuFeatures::select(X86_64, |name| !NEVER_SHOWN.iter().any(|start| name.starts_with(start)));
        let others = others.into_iter().filter(|other| other.traits.masking != Masking::Unsupported && other.criu != 0);
        let all = others.chain([own]).map(|one| Self { features: one.traits.features, kernel: one.kernel });
        all.fold(Self { features, kernel: own.kernel }, Self::common)
    }

    /// The part of this baseline that another has too.
    #[must_use]
    pub fn common(self, other: Self) -> Self {
        Self { features: self.features.common(other.features), kernel: self.kernel.min(other.kernel) }
    }

    /// Its bits of CPUID.
    #[must_use]
    pub const fn features(&self) -> CpuFeatures {
        self.features
    }

    /// The names of its instruction sets, as in `/proc/cpuinfo`.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> {
        self.features.names(X86_64)
    }

    /// The kernel whose system calls it has.
    #[must_use]
    pub const fn kernel(&self) -> (u16, u16) {
        self.kernel
    }

    /// The value of `--baseline` that gives it.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self.features {
            features if features == Self::v2().features => "x86-64-v2",
            features if features == Self::v3().features => "x86-64-v3",
            _ => "mesh",
        }
    }

    /// The baseline under which a container that starts at `source` gets further than by its present passages to these targets.
    /// Among equally good ones a level is preferred, because it also fits sites that join later.
    #[must_use]
    pub fn advised(source: &Machine, present: &[(&Machine, Passage)]) -> Option<Self> {
        let rank = |passage: &Passage| match passage {
            Passage::RestartOnly(..) => 0_usize,
            Passage::LiveOneWay(..) => 1,
            Passage::LiveAndBack => 2,
        };
        let reach = |baseline: Self| {
            let needs = source.needs_under(baseline).ok()?;
            Some((present.iter().map(|(target, _)| rank(&Passage::of(&needs, source, target))).sum(), baseline))
        };
        let candidates = [Self::shared_by(source, present.iter().map(|(target, _)| *target)), Self::v2(), Self::v3()];
        let (best, baseline): (usize, _) = candidates.into_iter().filter_map(reach).max_by_key(|(reach, _)| *reach)?;
        (best > present.iter().map(|(_, passage)| rank(passage)).sum()).then_some(baseline)
    }
}

impl Machine {
    /// The needs of processes that start on this machine with a baseline.
    ///
    /// # Errors
    /// What keeps the machine from applying it.
    pub fn needs_under(&self, baseline: Baseline) -> Result<ProcessNeeds, Misfit> {
        let baseline = Baseline { kernel: baseline.kernel.min(self.kernel), ..baseline };
        let Baseline { features, kernel } = baseline;
        let needs = ProcessNeeds { features, kernel, supervised: Some((baseline, Exposure::Masked)), ..self.needs() };
        needs.check_processor(self)?;
        if self.traits.masking.hides_host() { Ok(needs) } else { Err(Misfit::NoFaulting) }
    }
}

impl ProcessNeeds {
    /// The baseline of their supervisor, if they have one.
    #[must_use]
    pub fn baseline(&self) -> Option<Baseline> {
        self.supervised.map(|(baseline, _)| baseline)
    }

    /// Whether they have been shown no processor but their baseline's.
    pub(super) const fn is_masked(&self) -> bool {
        matches!(self.supervised, Some((_, Exposure::Masked)))
    }

    /// The name of their baseline, with the reason why they need more than that, if they do.
    pub(crate) fn describe_baseline(&self) -> Option<String> {
        let (baseline, exposure) = self.supervised?;
        let caveat = match exposure {
            Exposure::Masked => "",
            Exposure::Exposed => {
                ", but a site without CPUID faulting or a 32-bit program has shown it a real processor"
            }
            Exposure::Mixed => ", but not all members of its group run with it yet",
        };
        Some(format!("{}{caveat}", baseline.name()))
    }

    /// The needs of these processes once one of them has seen a machine's own processor.
    #[must_use]
    pub fn exposed_to(self, machine: &Machine) -> Self {
        let supervised = self.supervised.map(|(baseline, exposure)| (baseline, exposure.max(Exposure::Exposed)));
        Self { features: self.features.union(machine.traits.features), supervised, ..self }
    }
}
