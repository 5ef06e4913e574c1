//! Selects the CPU flags that a container can depend on.
//!
//! On x86, `/proc/cpuinfo` also lists kernel-only features and synthetic flags (`hypervisor`, `invpcid_single`),
//! so two equal machines differ by their kernels. Only instruction sets that a user program can depend on count.

/// Families of x86 instruction sets, by the start of their flags.
const X86_FAMILIES: [&str; 12] =
    ["3dnow", "amx", "apx", "avx", "bmi", "clflush", "fma", "mmx", "movdir", "sha", "sse", "xsave"];

/// The other x86 instruction sets.
const X86_FLAGS: [&str; 40] = [
    "abm",
    "adx",
    "aes",
    "clwb",
    "clzero",
    "cmov",
    "cmpccxadd",
    "cx16",
    "cx8",
    "f16c",
    "fpu",
    "fsgsbase",
    "fxsr",
    "gfni",
    "lahf_lm",
    "lwp",
    "movbe",
    "mpx",
    "mwaitx",
    "ospke",
    "pclmulqdq",
    "pni",
    "popcnt",
    "rdpid",
    "rdpru",
    "rdrand",
    "rdseed",
    "rdtscp",
    "rtm",
    "serialize",
    "sm3",
    "sm4",
    "ssse3",
    "tbm",
    "tsxldtrk",
    "vaes",
    "vpclmulqdq",
    "waitpkg",
    "xgetbv1",
    "xop",
];

/// Members of those families that no program needs: an instruction of the kernel's, a behaviour, and a part of SSE.
const X86_USELESS: [&str; 3] = ["xsaves", "xsaveerptr", "mmxext"];

/// The flags of arm64 that depend on the kernel, and name no instruction that a program needs.
const ARM_USELESS: [&str; 2] = ["evtstrm", "ssbs"];

/// Whether a process can depend on this flag, so that a target must have it.
#[must_use]
pub fn is_needed(architecture: &str, flag: &str) -> bool {
    let is_family = || X86_FAMILIES.iter().any(|family| flag.starts_with(family)) && !X86_USELESS.contains(&flag);
    match architecture {
        "x86_64" => is_family() || X86_FLAGS.contains(&flag),
        "aarch64" => !ARM_USELESS.contains(&flag),
        _ => true,
    }
}
