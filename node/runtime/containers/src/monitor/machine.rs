//! Describes this machine for the comparison with others: its processor as programs see it, and what its kernel and CRIU can do.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use godwit_checkpoint::inventory::Terms;
use godwit_protocol::capacity::Platform;
use godwit_protocol::machine::{CpuFeatures, Machine, MachineTraits, Masking, SocketKinds};
use procfs::process::Process;
use tokio::sync::Mutex;

use super::diag::missing_diag;
use super::platform::{fills_memory, own_terms, platform, pretended, restore_host};

/// What this site announces of its machine.
#[derive(Clone, Debug)]
pub struct ThisMachine {
    pub platform: Platform,
    pub traits: MachineTraits,
    /// The terms of this site with its CRIU.
    pub terms: Terms,
}

impl ThisMachine {
    /// Probes the machine once for each process and program `criu`, so that the announcement and all checkpoints agree.
    pub async fn with(criu: &Path) -> Self {
        static PROBED: LazyLock<Mutex<HashMap<PathBuf, ThisMachine>>> = LazyLock::new(Mutex::default);
        let mut probed = PROBED.lock().await;
        if !probed.contains_key(criu) {
            probed.insert(criu.to_owned(), Self::probe(criu).await);
        }
        probed[criu].clone()
    }

    async fn probe(criu: &Path) -> Self {
        let (platform, terms, fills) = tokio::join!(platform(criu), own_terms(criu), fills_memory(criu));
        let ((mut features, mut registers), missing_diag) = (processor(), missing_diag());
        if let Some(hidden) = pretended("TEST_CPU_WITHOUT") {
            let is_hidden = |name: &str| hidden.split(',').any(|start| name.starts_with(start));
            features = features.without(platform.architecture.as_str(), is_hidden);
            registers &= !(u64::from(is_hidden("avx")) << 2 | (0b111 * u64::from(is_hidden("avx512f"))) << 5);
        }
        let traits = MachineTraits {
            features,
            registers,
            address_bits: address_bits(),
            can_dump: terms.has_machine_patches() || missing_diag == SocketKinds::default(),
            fills_late: fills.is_ok(),
            turns_off_pointer_authentication: terms.has_machine_patches(),
            missing_diag,
            masking: masking(&platform),
        };
        Self { platform, traits, terms }
    }

    /// This machine at a site that runs Pods, which have no baselines, or at another.
    #[must_use]
    pub fn running_pods(mut self, runs_pods: bool) -> Self {
        if runs_pods {
            self.traits.masking = Masking::Unsupported;
        }
        self
    }

    #[must_use]
    pub fn machine(&self) -> Machine {
        Machine::new(&self.platform, Some(restore_host(&self.platform)), Some(self.traits))
    }
}

fn masking(platform: &Platform) -> Masking {
    match pretended("TEST_CPUID_FAULTING").as_deref() {
        _ if !cfg!(target_arch = "x86_64") => Masking::Unsupported,
        Some("imitated") => Masking::Imitated,
        Some("absent") => Masking::NoFaulting,
        _ if platform.cpu_features.iter().any(|flag| flag.as_str() == "cpuid_fault") => Masking::Faulting,
        _ => Masking::NoFaulting,
    }
}

/// The bits of an address in a process. The kernel puts the stack at the top; 0 if that is not found.
fn address_bits() -> u8 {
    let stack = Process::myself().and_then(|own| own.stat()).map_or(0, |stat| stat.startstack);
    u8::try_from(u64::BITS - stack.leading_zeros()).unwrap_or(0)
}

/// The features that CPUID shows and for which the kernel saves the registers, and XCR0.
#[cfg(target_arch = "x86_64")]
fn processor() -> (CpuFeatures, u64) {
    use std::arch::x86_64::{__cpuid_count, _xgetbv, CpuidResult};

    /// The bit of leaf 1 that says that the kernel has enabled XGETBV, and that of leaf 7.1 for AVX10.
    const OSXSAVE: u32 = 1 << 27;
    const AVX10: u32 = 1 << 19;
    /// The components of XCR0, each with the beginnings of the names of the instruction sets that need it.
    const USERS: [(u64, &[&str]); 4] = [
        (1 << 2, &["avx", "fma", "f16c", "vaes", "vpclmulqdq", "xop"]),
        (1 << 7, &["avx512", "avx10"]),
        (1 << 18, &["amx"]),
        (1 << 19, &["apx"]),
    ];

    // SAFETY: every x86-64 processor has CPUID.
    #[allow(unsafe_code, unused_unsafe)]
    let ask = |leaf, subleaf| unsafe { __cpuid_count(leaf, subleaf) };
    // For a leaf above its highest, an Intel processor answers with another one.
    let register = |leaf: u32, subleaf, number: usize| {
        let CpuidResult { eax, ebx, ecx, edx } = ask(leaf, subleaf);
        if leaf <= ask(leaf & 0x8000_0000, 0).eax { [eax, ebx, ecx, edx][number] } else { 0 }
    };
    let mut features = CpuFeatures::default();
    for (word, (leaf, subleaf, number)) in features.0.iter_mut().zip(godwit_protocol::machine::CPUID_WORDS) {
        *word = register(leaf, subleaf, number);
    }
    if register(7, 1, 3) & AVX10 != 0 {
        features.0[11] = (1 << (register(0x24, 0, 1) & 0x1f)) - 1;
    }
    // SAFETY: the kernel has enabled XGETBV, and register 0 always exists.
    #[allow(unsafe_code)]
    let enabled = if register(1, 0, 2) & OSXSAVE == 0 { 0 } else { unsafe { _xgetbv(0) } };
    let is_off = |name: &str| {
        USERS.iter().any(|(bit, users)| enabled & bit == 0 && users.iter().any(|start| name.starts_with(start)))
    };
    (features.without("x86_64", is_off), enabled)
}

/// The features in the auxiliary vector, and the bytes of an SVE vector.
#[cfg(not(target_arch = "x86_64"))]
fn processor() -> (CpuFeatures, u64) {
    /// `AT_HWCAP`, `AT_HWCAP2` and `AT_HWCAP3`.
    const HWCAPS: [u64; 3] = [16, 26, 29];

    let vector = Process::myself().and_then(|own| own.auxv()).unwrap_or_default();
    let halves = HWCAPS.iter().map(|key| vector.get(key).copied().unwrap_or(0)).flat_map(|bits| [bits, bits >> 32]);
    let mut features = CpuFeatures::default();
    for (word, half) in features.0.iter_mut().zip(halves) {
        *word = u32::try_from(half & u64::from(u32::MAX)).unwrap_or(0);
    }
    let length = std::fs::read_to_string("/proc/sys/abi/sve_default_vector_length").unwrap_or_default();
    (features, length.trim().parse().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An old checkpoint of the same machine records only the flags of `/proc/cpuinfo`.
    #[tokio::test]
    async fn the_processor_shows_programs_what_its_kernel_lists() {
        let mut this = ThisMachine::with(Path::new("/nonexistent/criu")).await;
        this.platform.criu = 40_200;
        let (probed, listed) = (this.machine(), Machine::new(&this.platform, None, None));
        assert_eq!(listed.needs().check(&probed), Ok(()));
        assert!((39..=57).contains(&this.traits.address_bits), "{this:?}");
    }
}
