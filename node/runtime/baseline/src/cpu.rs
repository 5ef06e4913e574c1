//! The processor that a baseline shows, through CPUID and `/proc/cpuinfo`.
//!
//! Invariant: an answer of CPUID depends on the baseline alone, so every host gives the same.

use godwit_protocol::machine::{Baseline, CPUID_WORDS};

/// glibc reads no features from a vendor that it does not know.
const VENDOR: &str = "GenuineIntel";
const BRAND: &str = "Godwit baseline CPU";

/// The XSAVE area of a processor with AMX, which is the largest. A program that reserves this much can run XSAVE on any host.
const XSAVE_BYTES: u32 = 11_008;

/// The bytes of an XSAVE area with x87 and SSE state, and those that AVX adds.
pub(crate) const LEGACY_BYTES: u32 = 576;
pub(crate) const AVX_BYTES: u32 = 256;

/// Bits of CPUID that name no instruction set in [`Baseline::features`] (Intel SDM, volume 2, CPUID).
const TSC: u32 = 1 << 4;
const OSXSAVE: u32 = 1 << 27;
/// Only a hint that `rep movsb` is fast.
const ERMS: u32 = 1 << 9;
const SYSCALL_NX_LM: u32 = 1 << 11 | 1 << 20 | 1 << 29;

/// The type and level, the ways and the KiB of each cache, with its descriptor for leaf 2. Lines have 64 bytes.
const CACHES: [(u32, u32, u32, u8); 4] =
    [(0x21, 8, 32, 0x2c), (0x22, 8, 32, 0x30), (0x43, 8, 512, 0x80), (0x63, 16, 8192, 0xe4)];

pub(crate) struct Cpu {
    pub baseline: Baseline,
    pub has_avx: bool,
    has_xsave: bool,
    /// Haswell's or Nehalem's, because OpenBLAS and others choose their code by the model.
    model: u32,
}

impl Cpu {
    pub fn of(baseline: Baseline) -> Self {
        let has = |name| baseline.flags().any(|flag| flag == name);
        Self { baseline, has_avx: has("avx"), has_xsave: has("xsave"), model: if has("avx2") { 0x3c } else { 0x1a } }
    }

    /// The components of XCR0 that it has.
    pub const fn components(&self) -> u32 {
        if self.has_avx { 0b111 } else { 0b11 }
    }

    /// EAX, EBX, ECX and EDX after CPUID.
    pub fn cpuid(&self, leaf: u32, subleaf: u32) -> [u32; 4] {
        let subleaf = if matches!(leaf, 4 | 7 | 0xd) { subleaf } else { 0 };
        let mut answer = self.description(leaf, subleaf);
        for ((its_leaf, its_subleaf, register), bits) in CPUID_WORDS.into_iter().zip(self.baseline.features().0) {
            if (its_leaf, its_subleaf) == (leaf, subleaf) {
                answer[register] |= bits;
            }
        }
        answer
    }

    /// An answer without the bits of the instruction sets.
    fn description(&self, leaf: u32, subleaf: u32) -> [u32; 4] {
        match (leaf, subleaf) {
            (0, _) => [if self.has_xsave { 0xd } else { 7 }, word(VENDOR, 0), word(VENDOR, 2), word(VENDOR, 1)],
            (1, _) => {
                let signature = (self.model >> 4) << 16 | 6 << 8 | (self.model & 0xf) << 4 | 3;
                [signature, 1 << 16 | 8 << 8, if self.has_xsave { OSXSAVE } else { 0 }, TSC]
            }
            // With descriptors here, glibc is spared dozens of faults in leaf 4.
            (2, _) => {
                let [data, code, second, third] = CACHES.map(|(.., descriptor)| descriptor);
                [u32::from_le_bytes([1, data, code, 0]), 0, 0, u32::from_le_bytes([second, third, 0, 0])]
            }
            (4, 0..4) => {
                let (kind, ways, kib, _) = CACHES[subleaf as usize];
                [1 << 8 | kind, (ways - 1) << 22 | 63, kib * 16 / ways - 1, 0]
            }
            (7, 0) => [u32::from(self.cpuid(7, 1) != [0; 4]), ERMS, 0, 0],
            (0xd, 0) if self.has_xsave => [self.components(), XSAVE_BYTES, XSAVE_BYTES, 0],
            (0xd, 2) if self.has_avx => [AVX_BYTES, LEGACY_BYTES, 0, 0],
            (0x8000_0000, _) => [0x8000_0008, 0, 0, 0],
            (0x8000_0001, _) => [0, 0, 0, SYSCALL_NX_LM],
            (0x8000_0002..=0x8000_0004, _) => [0, 1, 2, 3].map(|index| word(BRAND, (leaf - 0x8000_0002) * 4 + index)),
            (0x8000_0006, _) => [0, 0, 512 << 16 | 6 << 12 | 64, 0],
            (0x8000_0008, _) => [48 << 8 | 36, 0, 0, 0],
            _ => [0; 4],
        }
    }

    /// The host's `/proc/cpuinfo` with this processor's identity. The number of processors and their topology stay the host's.
    pub fn cpuinfo(&self, hosts: &str) -> String {
        let flags = Vec::from_iter(self.baseline.flags().chain(["tsc", "syscall", "nx", "lm", "erms"])).join(" ");
        let line = |line: &str| {
            let (key, hosts) = line.split_once(':').unwrap_or_default();
            let value = match key.trim() {
                "vendor_id" => VENDOR,
                "cpu family" => "6",
                "model" => &self.model.to_string(),
                "model name" => BRAND,
                "stepping" => "3",
                // CRIU refuses an open file whose length has changed.
                "cpu MHz" => &format!("{:>8}", hosts.trim()),
                "cache size" => "8192 KB",
                "cpuid level" => &self.cpuid(0, 0)[0].to_string(),
                "flags" => &flags,
                "address sizes" => "36 bits physical, 48 bits virtual",
                "microcode" | "vmx flags" | "bugs" | "TLB size" => return None,
                _ => return Some(format!("{line}\n")),
            };
            Some(format!("{key}: {value}\n"))
        };
        hosts.lines().filter_map(line).collect()
    }
}

/// Four letters of a text as a register holds them, with zeros beyond its end.
fn word(text: &str, index: u32) -> u32 {
    u32::from_le_bytes(std::array::from_fn(|at| text.as_bytes().get(index as usize * 4 + at).copied().unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_levels_show_their_instruction_sets_whatever_ecx_holds() {
        let (v2, v3) = (Cpu::of(Baseline::v2()), Cpu::of(Baseline::v3()));
        assert_eq!(v2.cpuid(1, 0xdead), [0x106a3, 0x10800, 0x0098_2201, 0x0788_8111]);
        assert_eq!(v3.cpuid(1, 0xdead), [0x306c3, 0x10800, 0x3ed8_3203, 0x0788_8111]);
        assert_eq!([v2.cpuid(7, 0)[1], v3.cpuid(7, 0)[1]], [ERMS, ERMS | 0x128]);
        assert_eq!([v2.cpuid(0xd, 0), v3.cpuid(0xd, 1), v3.cpuid(0x4000_0000, 0)], [[0; 4]; 3]);
    }

    #[test]
    fn cpuinfo_keeps_the_processors_and_nothing_of_their_model() {
        let one = "processor\t: 7\nvendor_id\t: AuthenticAMD\nflags\t\t: sse2 avx512f\nbugs\t\t: srso\n\n";
        let shown = Cpu::of(Baseline::v3()).cpuinfo(&one.repeat(2));
        assert_eq!(shown.matches("processor\t: 7\nvendor_id\t: GenuineIntel\nflags\t\t: ").count(), 2, "{shown}");
        assert!(shown.contains(" avx2 ") && !shown.contains("avx512f") && shown.ends_with("erms\n\n"), "{shown}");
    }
}
