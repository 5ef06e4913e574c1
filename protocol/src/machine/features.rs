//! A processor's instruction sets as programs learn them: the bits of CPUID on x86-64, and of `AT_HWCAP` on arm64.
//!
//! `/proc/cpuinfo` is no substitute: it has no name for some instruction sets, and `clearcpuid=` hides others that CPUID still shows.
//! A site announces the raw words, and the reader decides which bits count, so a later release can count more of them.

use alloc::format;
use alloc::string::{String, ToString};

use serde::{Deserialize, Serialize};

use crate::bounded::Text;
use crate::policy::cpu_features::is_needed;

/// The architectures, as `uname -m` names them.
pub(super) const X86_64: &str = "x86_64";
pub(super) const AARCH64: &str = "aarch64";

/// The leaf, subleaf and register (0 for EAX to 3 for EDX) of each word on x86-64. The word after them has a bit for each version
/// of AVX10.
pub const CPUID_WORDS: [(u32, u32, usize); 11] = [
    (1, 0, 2),
    (1, 0, 3),
    (7, 0, 1),
    (7, 0, 2),
    (7, 0, 3),
    (7, 1, 0),
    (7, 1, 3),
    (0xd, 1, 0),
    (0x8000_0001, 0, 2),
    (0x8000_0001, 0, 3),
    (0x8000_0008, 0, 1),
];

/// For each word, the bits that name instructions of user programs, with Linux's names (Intel SDM, volume 2, CPUID; AMD APM,
/// volume 3, appendix E).
#[rustfmt::skip]
const X86: [&[(u8, &str)]; 12] = [
    &[(0, "pni"), (1, "pclmulqdq"), (9, "ssse3"), (12, "fma"), (13, "cx16"), (19, "sse4_1"), (20, "sse4_2"), (22, "movbe"),
      (23, "popcnt"), (25, "aes"), (26, "xsave"), (28, "avx"), (29, "f16c"), (30, "rdrand")],
    &[(0, "fpu"), (8, "cx8"), (15, "cmov"), (19, "clflush"), (23, "mmx"), (24, "fxsr"), (25, "sse"), (26, "sse2")],
    &[(0, "fsgsbase"), (3, "bmi1"), (5, "avx2"), (8, "bmi2"), (11, "rtm"), (16, "avx512f"), (17, "avx512dq"), (18, "rdseed"),
      (19, "adx"), (21, "avx512ifma"), (23, "clflushopt"), (24, "clwb"), (26, "avx512pf"), (27, "avx512er"), (28, "avx512cd"),
      (29, "sha_ni"), (30, "avx512bw"), (31, "avx512vl")],
    &[(1, "avx512vbmi"), (4, "ospke"), (5, "waitpkg"), (6, "avx512_vbmi2"), (8, "gfni"), (9, "vaes"), (10, "vpclmulqdq"),
      (11, "avx512_vnni"), (12, "avx512_bitalg"), (14, "avx512_vpopcntdq"), (22, "rdpid"), (27, "movdiri"), (28, "movdir64b")],
    &[(2, "avx512_4vnniw"), (3, "avx512_4fmaps"), (8, "avx512_vp2intersect"), (14, "serialize"), (16, "tsxldtrk"),
      (22, "amx_bf16"), (23, "avx512_fp16"), (24, "amx_tile"), (25, "amx_int8")],
    &[(0, "sha512"), (1, "sm3"), (2, "sm4"), (3, "rao_int"), (4, "avx_vnni"), (5, "avx512_bf16"), (7, "cmpccxadd"),
      (21, "amx_fp16"), (23, "avx_ifma"), (31, "movrs")],
    &[(4, "avx_vnni_int8"), (5, "avx_ne_convert"), (8, "amx_complex"), (10, "avx_vnni_int16"), (21, "apx")],
    &[(0, "xsaveopt"), (1, "xsavec"), (2, "xgetbv1")],
    &[(0, "lahf_lm"), (5, "abm"), (6, "sse4a"), (8, "3dnowprefetch"), (11, "xop"), (15, "lwp"), (16, "fma4"), (21, "tbm"),
      (29, "mwaitx")],
    &[(27, "rdtscp"), (30, "3dnowext"), (31, "3dnow")],
    &[(0, "clzero"), (4, "rdpru")],
    &[(0, "avx10_1"), (1, "avx10_2"), (2, "avx10_3")],
];

/// The first bits of `AT_HWCAP` and of `AT_HWCAP2` (Linux, `arch/arm64/include/uapi/asm/hwcap.h`).
#[rustfmt::skip]
const ARM: [&[&str]; 2] = [
    &["fp", "asimd", "evtstrm", "aes", "pmull", "sha1", "sha2", "crc32", "atomics", "fphp", "asimdhp", "cpuid", "asimdrdm",
      "jscvt", "fcma", "lrcpc", "dcpop", "sha3", "sm3", "sm4", "asimddp", "sha512", "sve", "asimdfhm", "dit", "uscat", "ilrcpc",
      "flagm", "ssbs", "sb", "paca", "pacg"],
    &["dcpodp", "sve2", "sveaes", "svepmull", "svebitperm", "svesha3", "svesm4", "flagm2", "frint", "svei8mm", "svef32mm",
      "svef64mm", "svebf16", "i8mm", "bf16", "dgh", "rng", "bti", "mte", "ecv", "afp", "rpres", "mte3", "sme", "smei16i64",
      "smef64f64", "smei8i32", "smef16f32", "smeb16f32", "smef32f32", "smefa64", "wfxt", "ebf16", "sveebf16", "cssc", "rprfm",
      "sve2p1", "sme2", "sme2p1", "smei16i32", "smebi32i32", "smeb16b16", "smef16f16", "mops", "hbc"],
];

/// The feature bits of a processor: [`CPUID_WORDS`] on x86-64, and on arm64 the halves of `AT_HWCAP`, `AT_HWCAP2` and `AT_HWCAP3`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuFeatures(pub [u32; 12]);

/// The bits of an architecture that have a name, counted from the lowest of the first word.
fn named(architecture: &str) -> impl Iterator<Item = (usize, &'static str)> + use<> {
    let (x86, arm): (&[_], &[_]) = match architecture {
        X86_64 => (&X86, &[]),
        AARCH64 => (&[], &ARM),
        _ => (&[], &[]),
    };
    let x86 = (0..).step_by(32).zip(x86);
    let x86 = x86.flat_map(|(first, bits)| bits.iter().map(move |(bit, name)| (first + usize::from(*bit), *name)));
    x86.chain((0..).step_by(64).zip(arm).flat_map(|(first, names)| (first..).zip(names.iter().copied())))
}

impl CpuFeatures {
    /// The bits that the sorted flags of `/proc/cpuinfo` stand for.
    #[must_use]
    pub fn of_flags(architecture: &str, flags: &[Text<24>]) -> Self {
        Self::select(architecture, |name| flags.binary_search_by(|flag| flag.as_str().cmp(name)).is_ok())
    }

    /// Whether a flag of `/proc/cpuinfo` has a bit here.
    pub(crate) fn knows(architecture: &str, flag: &str) -> bool {
        named(architecture).any(|(_, name)| name == flag)
    }

    /// Whether the instruction set of this name is among them.
    #[must_use]
    pub fn has(self, architecture: &str, name: &str) -> bool {
        self.names(architecture).any(|its| its == name)
    }

    /// These features without the ones whose names `is_dropped` accepts.
    #[must_use]
    pub fn without(self, architecture: &str, is_dropped: impl Fn(&str) -> bool) -> Self {
        self.combined(Self::select(architecture, is_dropped), |own, dropped| own & !dropped)
    }

    pub(super) fn union(self, other: Self) -> Self {
        self.combined(other, |one, other| one | other)
    }

    pub(super) fn common(self, other: Self) -> Self {
        self.combined(other, |one, other| one & other)
    }

    pub(super) fn names(self, architecture: &str) -> impl Iterator<Item = &'static str> + use<> {
        named(architecture).filter(move |(bit, _)| self.is_set(*bit)).map(|(_, name)| name)
    }

    /// The name of the first of these features that a program can depend on, and that a processor lacks. On arm64 all bits name
    /// features of user programs, also those that this release does not know.
    pub(super) fn first_missing(self, architecture: &str, has: Self) -> Option<String> {
        let missing = self.combined(has, |needed, has| needed & !has);
        (0..missing.0.len() * 32).filter(|bit| missing.is_set(*bit)).find_map(|bit| {
            match named(architecture).find(|(its, _)| *its == bit) {
                Some((_, name)) => (architecture == X86_64 || is_needed(architecture, name)).then(|| name.to_string()),
                None => (architecture == AARCH64).then(|| format!("hwcap bit {bit}")),
            }
        })
    }

    pub(super) fn select(architecture: &str, is_selected: impl Fn(&str) -> bool) -> Self {
        let mut words = Self::default();
        for (bit, _) in named(architecture).filter(|(_, name)| is_selected(name)) {
            words.0[bit / 32] |= 1 << (bit % 32);
        }
        words
    }

    const fn is_set(self, bit: usize) -> bool {
        self.0[bit / 32] & (1 << (bit % 32)) != 0
    }

    fn combined(self, other: Self, combine: impl Fn(u32, u32) -> u32) -> Self {
        Self(core::array::from_fn(|word| combine(self.0[word], other.0[word])))
    }
}

/// The components of XCR0 for which glibc reserves room once, when a program starts, each with an instruction set that implies it.
pub(super) const REGISTER_STATE: [(u64, &str, &str); 4] =
    [(1 << 2, "AVX", "avx"), (0b11 << 3, "MPX", "mpx"), (0b111 << 5, "AVX-512", "avx512f"), (1 << 19, "APX", "apx")];

/// The components of XCR0 that the sorted flags of an x86 processor imply.
pub(super) fn registers_of(flags: &[Text<24>]) -> u64 {
    let is_listed = |name: &str| flags.binary_search_by(|flag| flag.as_str().cmp(name)).is_ok();
    REGISTER_STATE.iter().filter(|(.., flag)| is_listed(flag)).map(|(bits, ..)| bits).sum()
}
