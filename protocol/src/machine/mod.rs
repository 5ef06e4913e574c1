//! What a container's processes need of a machine, and whether a machine has it.
//!
//! The [`ProcessNeeds`] begin when the processes start, grow with each machine that they run on, and travel with each checkpoint.
//! [`ProcessNeeds::check`] is the one test for bids, standbys, waking and restores, and [`Passage::of`] adds the way back.

mod baseline;
mod features;
mod misfit;
mod sockets;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::attributes::{Attributes, Tag};
use crate::bounded::Text;
use crate::capacity::Platform;
use crate::version::RestoreHost;
use baseline::Exposure;
pub use baseline::{Baseline, Masking, SupervisorPlan};
use features::{AARCH64, REGISTER_STATE, X86_64, registers_of};
pub use features::{CPUID_WORDS, CpuFeatures};
pub use misfit::{Misfit, Passage, Side};
pub use sockets::SocketKinds;

/// The attribute by which a site announces its processor, and what its kernel and CRIU can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineTraits {
    /// The processor's instruction sets.
    pub features: CpuFeatures,
    /// XCR0 on x86-64. On arm64, the bytes of an SVE vector; 0 without SVE.
    pub registers: u64,
    /// The bits of an address in a process.
    pub address_bits: u8,
    /// Whether it can dump a container. It can restore one if its platform has a CRIU.
    pub can_dump: bool,
    /// Whether it can fill pages after the resume, for which its kernel needs userfaultfd.
    pub fills_late: bool,
    /// Whether its CRIU turns pointer authentication off in processes that have run without it.
    pub turns_off_pointer_authentication: bool,
    /// The kinds of socket whose diag modules its kernel lacks.
    pub missing_diag: SocketKinds,
    /// Its support for baselines.
    pub masking: Masking,
}

// Asserted by any site, about itself.
// Checked by nobody: a lie only excludes that site from moves, or gets it processes that then fail there.
impl Tag for MachineTraits {
    const TAG: u16 = 100;
    const CRITICAL: bool = false;
}

/// All that is known of a site's machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machine {
    architecture: Text<16>,
    kernel: (u16, u16),
    criu: u32,
    /// The cgroup version and the page size; none before the site's announcement has arrived.
    host: Option<(u8, u32)>,
    traits: MachineTraits,
}

impl Machine {
    /// The machine of a site with this platform, which has announced these attributes.
    #[must_use]
    pub fn of(platform: &Platform, announced: &Attributes) -> Self {
        Self::new(platform, announced.get(), announced.get())
    }

    /// As [`Self::of`], with the attributes decoded. Absent traits are derived from the platform's flags, which is all that an old
    /// checkpoint records.
    #[must_use]
    pub fn new(platform: &Platform, host: Option<RestoreHost>, traits: Option<MachineTraits>) -> Self {
        let Platform { architecture, cpu_features, kernel, criu } = platform;
        let derived = || MachineTraits {
            features: CpuFeatures::of_flags(architecture.as_str(), cpu_features),
            registers: registers_of(cpu_features),
            address_bits: 0,
            can_dump: true,
            fills_late: true,
            turns_off_pointer_authentication: false,
            missing_diag: SocketKinds::default(),
            masking: Masking::Unsupported,
        };
        Self {
            architecture: architecture.clone(),
            kernel: *kernel,
            criu: *criu,
            host: host.map(|host| (host.cgroup, host.page_size)),
            traits: traits.unwrap_or_else(derived),
        }
    }

    /// The needs of processes that start on this machine.
    #[must_use]
    pub fn needs(&self) -> ProcessNeeds {
        let MachineTraits { features, registers, address_bits, .. } = self.traits;
        ProcessNeeds {
            architecture: self.architecture.clone(),
            features,
            registers,
            address_bits,
            kernel: self.kernel,
            criu: criu_series(self.criu),
            host: self.host,
            sockets: SocketKinds::default(),
            supervised: None,
        }
    }

    /// Its architecture, as `uname -m` names it.
    #[must_use]
    pub fn architecture(&self) -> &str {
        self.architecture.as_str()
    }

    /// The major and minor version of its kernel.
    #[must_use]
    pub const fn kernel(&self) -> (u16, u16) {
        self.kernel
    }

    /// What it has announced, or what its flags imply.
    #[must_use]
    pub const fn traits(&self) -> &MachineTraits {
        &self.traits
    }

    /// Checks that it can dump processes with these needs.
    ///
    /// # Errors
    /// What it lacks for that.
    pub fn check_dump(&self, needs: &ProcessNeeds) -> Result<(), Misfit> {
        match self.traits.missing_diag.first_common(needs.sockets) {
            _ if self.criu == 0 => Err(Misfit::NoCriu),
            _ if !self.traits.can_dump => Err(Misfit::NoDump),
            Some((kind, module)) => Err(Misfit::Diag { kind, module }),
            None => Ok(()),
        }
    }
}

/// The oldest version of CRIU that restores the images of this one. Its format changes only with the minor version.
pub(crate) const fn criu_series(version: u32) -> u32 {
    version / 100 * 100
}

/// What a container's processes need of the machine on which they continue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessNeeds {
    architecture: Text<16>,
    /// All instruction sets that they have been shown. A process may start, or load a library, on any of its hosts.
    features: CpuFeatures,
    /// The [`MachineTraits::registers`] of their last host.
    registers: u64,
    /// 0 if that is unknown.
    address_bits: u8,
    /// The kernel on which they started, or an older one to which an operator has forced them.
    kernel: (u16, u16),
    criu: u32,
    /// The cgroup version and the page size.
    host: Option<(u8, u32)>,
    /// The kinds of socket that they had at the last count. They matter for the next dump.
    sockets: SocketKinds,
    /// The baseline of their supervisor, if they have one.
    supervised: Option<(Baseline, Exposure)>,
}

impl ProcessNeeds {
    /// Checks that the processes can continue on a machine.
    ///
    /// # Errors
    /// The first need that it misses. The kernel and CRIU come last.
    pub fn check(&self, machine: &Machine) -> Result<(), Misfit> {
        if self.architecture != machine.architecture {
            return Err(Misfit::Architecture);
        }
        check_host(self.host, machine.host)?;
        self.check_processor(machine)?;
        match machine {
            Machine { kernel, .. } if *kernel < self.kernel => {
                Err(Misfit::Kernel { has: *kernel, needed: self.kernel })
            }
            Machine { criu: 0, .. } => Err(Misfit::NoCriu),
            Machine { criu, .. } if *criu < self.criu => Err(Misfit::Criu { has: *criu, needed: self.criu }),
            _ => Ok(()),
        }
    }

    fn check_processor(&self, Machine { traits: has, .. }: &Machine) -> Result<(), Misfit> {
        let architecture = self.architecture.as_str();
        if self.supervised.is_some() && has.masking == Masking::Unsupported {
            return Err(Misfit::NoSupervisor);
        }
        if let Some(name) = self.features.first_missing(architecture, has.features) {
            return Err(Misfit::Feature(name));
        }
        if (1..self.address_bits).contains(&has.address_bits) {
            return Err(Misfit::AddressSpace { has: has.address_bits, needed: self.address_bits });
        }
        let signs = |features: CpuFeatures| features.has(AARCH64, "paca");
        match architecture {
            // A baseline announces room for any processor's state, and its signal frames hold only its own.
            X86_64 if self.is_masked() => Ok(()),
            // On a processor with more state, XSAVE writes past the room on the stack. One with less refuses a frame that is there.
            X86_64 => match REGISTER_STATE.iter().find(|(bits, ..)| (self.registers ^ has.registers) & bits != 0) {
                Some((bits, name, _)) if has.registers & bits != 0 => Err(Misfit::MoreRegisters(name)),
                Some((_, name, _)) => Err(Misfit::FewerRegisters(name)),
                None => Ok(()),
            },
            // The return addresses on the stacks are not signed, and the target would check them.
            AARCH64 if signs(has.features) && !signs(self.features) && !has.turns_off_pointer_authentication => {
                Err(Misfit::PointerAuthentication)
            }
            AARCH64 if self.registers != has.registers && self.registers.min(has.registers) > 0 => {
                Err(Misfit::VectorLength { has: has.registers, needed: self.registers })
            }
            _ => Ok(()),
        }
    }

    /// The needs of these processes once they have run on a machine.
    #[must_use]
    pub fn after(&self, machine: &Machine) -> Self {
        let kernel = self.kernel.min(machine.kernel);
        let there =
            Self { kernel, features: self.features, supervised: self.supervised, ..machine.needs().union(self) };
        let is_covered = self.supervised.is_some_and(|(_, exposure)| exposure != Exposure::Mixed);
        if is_covered && machine.traits.masking.hides_host() { there } else { there.exposed_to(machine) }
    }

    /// The needs of these processes together with others, which run on the same machine.
    #[must_use]
    pub fn union(self, other: &Self) -> Self {
        let supervised = match (self.supervised, other.supervised) {
            (Some((baseline, own)), Some((_, others))) => Some((baseline, own.max(others))),
            (own, others) => own.or(others).map(|(baseline, _)| (baseline, Exposure::Mixed)),
        };
        Self {
            supervised,
            features: self.features.union(other.features),
            address_bits: self.address_bits.max(other.address_bits),
            kernel: self.kernel.max(other.kernel),
            sockets: self.sockets.union(other.sockets),
            ..self
        }
    }

    /// These needs with another kernel.
    #[must_use]
    pub(crate) fn on_kernel(self, kernel: (u16, u16)) -> Self {
        Self { kernel, ..self }
    }

    /// These needs for processes that have sockets of these kinds.
    #[must_use]
    pub(crate) fn with_sockets(self, sockets: SocketKinds) -> Self {
        Self { sockets, ..self }
    }

    /// The oldest kernel that will do.
    #[must_use]
    pub const fn kernel(&self) -> (u16, u16) {
        self.kernel
    }

    /// The oldest CRIU that will do.
    pub(crate) const fn criu(&self) -> u32 {
        self.criu
    }

    /// Whether they may depend on a flag of `/proc/cpuinfo` that their host has.
    pub(crate) fn includes(&self, flag: &str) -> bool {
        let architecture = self.architecture.as_str();
        self.features.has(architecture, flag) || !(self.is_masked() || CpuFeatures::knows(architecture, flag))
    }
}

/// Compares the cgroup version and the page size of two hosts, if both are known.
pub(crate) fn check_host(needed: Option<(u8, u32)>, has: Option<(u8, u32)>) -> Result<(), Misfit> {
    match needed.zip(has) {
        Some(((needed, _), (has, _))) if needed != has => Err(Misfit::Cgroup { has, needed }),
        Some(((_, needed), (_, has))) if needed != has => Err(Misfit::PageSize { has, needed }),
        _ => Ok(()),
    }
}

impl Passage {
    /// How running processes can get from one machine to another, and back.
    #[must_use]
    pub fn of(needs: &ProcessNeeds, source: &Machine, target: &Machine) -> Self {
        match source.check_dump(needs) {
            Ok(()) => Self::of_checkpoint(needs, source, target),
            Err(misfit) => Self::RestartOnly(Side::Source, misfit),
        }
    }

    /// As [`Self::of`], for processes that are dumped already.
    #[must_use]
    pub fn of_checkpoint(needs: &ProcessNeeds, source: &Machine, target: &Machine) -> Self {
        let there = needs.after(target);
        match (needs.check(target), target.check_dump(&there), there.check(source)) {
            (Err(misfit), ..) => Self::RestartOnly(Side::Target, misfit),
            (_, Err(misfit), _) => Self::LiveOneWay(Side::Target, misfit),
            (.., Err(misfit)) => Self::LiveOneWay(Side::Source, misfit),
            _ => Self::LiveAndBack,
        }
    }
}
